//! File downloads, and their outcomes.
//!
//! The browser saves a download without involving the page, so a file of any size streams to disk,
//! but the page cannot see an error. The page therefore adds an ID to the URL, and requests the
//! outcome of that ID.

use std::collections::VecDeque;
use std::sync::Arc;

use http_body_util::BodyExt as _;
use hyper::{Response, header};
use quorate_net::client::Client;
use serde::Deserialize;
use tokio::sync::watch;

use super::import_export::{self, FileFormat};
use super::members::MemberClients;
use super::response::{ApiError, Body, with_content_type};
use super::{cluster, not_found};
use crate::range::read_header;

/// The page requests an outcome as soon as it starts the download, so few need to be kept.
const OUTCOMES_MAX: usize = 64;
/// Keeps a file name within the 255 bytes that file systems allow.
const NAME_CHARACTERS_MAX: usize = 48;

/// The outcomes of the latest downloads, newest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Downloads(watch::Sender<VecDeque<Outcome>>);

#[derive(Debug, Default)]
struct Outcome {
    id: String,
    error: Option<String>,
}

/// A download in progress. Dropping it publishes the outcome.
struct Running {
    downloads: Downloads,
    outcome: Outcome,
}

/// A request to wait for the end of a download.
#[derive(Debug, Deserialize)]
pub(crate) struct OutcomeRequest {
    id: String,
}

impl Downloads {
    /// Serves `snapshot/MEMBER.db`, or `export/REVISION/PREFIX.yaml` (or `.json`) with a
    /// hex-encoded prefix.
    pub(crate) async fn serve(
        &self,
        client: &Arc<Client>,
        members: &MemberClients,
        path: &str,
        id: &str,
    ) -> Result<Response<Body>, ApiError> {
        let mut running = Running {
            downloads: self.clone(),
            outcome: Outcome {
                id: id.to_owned(),
                error: None,
            },
        };
        let file = open(client, members, path).await;
        let (name, body) = file.inspect_err(|error| running.fail(&error.message))?;
        let body = body.map_err(move |error| {
            running.fail(&error.to_string());
            error
        });
        let mut response = with_content_type("application/octet-stream", body.boxed());
        let encoded: String = name.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let disposition = format!("attachment; filename*=UTF-8''{encoded}");
        let disposition = disposition.parse().expect("the header is ASCII");
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_DISPOSITION, disposition);
        Ok(response)
    }

    /// Waits until a download ends, and returns its error if it failed.
    pub(crate) async fn wait(&self, request: OutcomeRequest) -> Option<String> {
        let mut outcomes = self.0.subscribe();
        loop {
            let is_wanted = |outcome: &&Outcome| outcome.id == request.id;
            if let Some(outcome) = outcomes.borrow_and_update().iter().find(is_wanted) {
                return outcome.error.clone();
            }
            outcomes.changed().await.expect("`self` holds the sender");
        }
    }
}

impl Running {
    fn fail(&mut self, message: &str) {
        self.outcome.error = Some(message.to_owned());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.downloads.0.send_modify(|outcomes| {
            outcomes.push_front(std::mem::take(&mut self.outcome));
            outcomes.truncate(OUTCOMES_MAX);
        });
    }
}

/// Returns the name and the contents of the file at `path`.
async fn open(
    client: &Arc<Client>,
    members: &MemberClients,
    path: &str,
) -> Result<(String, Body), ApiError> {
    let parts: Vec<&str> = path.split('/').collect();
    match parts[..] {
        ["snapshot", file] => {
            let member = file.strip_suffix(".db").ok_or_else(not_found)?;
            let body = cluster::snapshot(members.client(member)?).await?;
            Ok((format!("snapshot-{member}.db"), body))
        }
        ["export", revision, file] => {
            let (prefix, extension) = file.split_once('.').ok_or_else(not_found)?;
            let prefix = from_hex(prefix).ok_or_else(not_found)?;
            let format = match extension {
                "json" => FileFormat::Json,
                "yaml" => FileFormat::Yaml,
                _ => return Err(not_found()),
            };
            let revision = match revision.parse().map_err(|_| not_found())? {
                0 => read_header(client, &prefix).await?.revision,
                revision => revision,
            };
            let name = format!("{}-rev{revision}.{extension}", file_stem(&prefix));
            let body = import_export::export(Arc::clone(client), prefix, revision, format);
            Ok((name, body))
        }
        _ => Err(not_found()),
    }
}

/// Returns the words of `prefix`, joined with hyphens.
fn file_stem(prefix: &[u8]) -> String {
    let text = String::from_utf8_lossy(prefix);
    let words = text.split(|character: char| !character.is_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        return "keys".to_owned();
    }
    words.join("-").chars().take(NAME_CHARACTERS_MAX).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |pair: &[u8]| match pair {
        [high, low] => u8::try_from(digit(*high)? * 16 + digit(*low)?).ok(),
        _ => None,
    };
    text.as_bytes().chunks(2).map(byte).collect()
}
