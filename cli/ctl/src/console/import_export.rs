//! Exports and imports keys as a JSON or YAML list of entries.
//!
//! ```yaml
//! - key: "/app/name"
//!   value: "shop"
//! - key: "/app/logo"
//!   valueBase64: "iVBORw=="
//! - key: "/app/session"
//!   value: "ann"
//!   lease: "694d7a3c5e0f1b02"
//! ```
//!
//! Keys and values that are not valid UTF-8 are base64-encoded. An import also accepts a plain map
//! from keys to values.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::API_TIMEOUT;
use super::import_file::parse;
use super::keys::{Change, ChangeResponse, apply_changes, format_lease_id};
use super::response::{ApiError, Body, BodySender, StreamClosed, stream};
use super::restore::{self, Action, Consent, PlannedKey};
use crate::leased::Leases;
use crate::range::{continue_after, key_request, prefix_request, read_batch};

/// Number of keys per range request during an export.
const EXPORT_PAGE_KEYS: i64 = 500;
/// The maximum number of operations, and of bytes, in one import transaction. Both values fit
/// within etcd's default limits. The byte limit also leaves headroom for the rest of the request.
const TXN_OPERATIONS_MAX: usize = 128;
const TXN_BYTES_MAX: usize = 1 << 20;

/// The format of an exported file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileFormat {
    Json,
    Yaml,
}

/// Exports all keys under `prefix` as a file download, and returns the streaming HTTP body. All
/// keys are read at the same revision.
pub(crate) fn export(
    client: Arc<Client>,
    prefix: Vec<u8>,
    revision: i64,
    format: FileFormat,
) -> Body {
    let (sender, body) = stream();
    tokio::spawn(async move {
        // An error means that the response was aborted or the browser disconnected, so there is
        // nobody left to report it to.
        let _ = write_export(&client, &prefix, revision, format, &sender).await;
    });
    body
}

async fn write_export(
    client: &Client,
    prefix: &[u8],
    revision: i64,
    format: FileFormat,
    sender: &BodySender,
) -> Result<(), StreamClosed> {
    let mut request = pb::RangeRequest {
        limit: EXPORT_PAGE_KEYS,
        revision,
        ..prefix_request(prefix)
    };
    let mut is_first = true;
    loop {
        let page = match client.range(request.clone()).await {
            Ok(page) => page,
            Err(error) => {
                sender.abort(error).await;
                return Err(StreamClosed);
            }
        };
        continue_after(&page, &mut request);
        let mut text = String::new();
        for kv in &page.kvs {
            text += &entry_text(kv, format, is_first);
            is_first = false;
        }
        if !page.more {
            text += match (format, is_first) {
                (FileFormat::Json, false) => "\n]\n",
                (_, true) => "[]\n",
                (FileFormat::Yaml, false) => "",
            };
            return sender.send(text.into()).await;
        }
        sender.send(text.into()).await?;
    }
}

fn entry_text(kv: &KeyValue, format: FileFormat, is_first: bool) -> String {
    let field = |name: &str, bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.to_owned()),
        Err(_) => (format!("{name}Base64"), STANDARD.encode(bytes)),
    };
    let (key_name, key) = field("key", &kv.key);
    let (value_name, value) = field("value", &kv.value);
    let lease = (kv.lease != 0).then(|| quoted(&format_lease_id(kv.lease)));
    match format {
        FileFormat::Json => {
            let opening = if is_first { "[\n" } else { ",\n" };
            let (key, value) = (quoted(&key), quoted(&value));
            let lease = lease.map_or(String::new(), |id| format!(", \"lease\": {id}"));
            format!("{opening}  {{\"{key_name}\": {key}, \"{value_name}\": {value}{lease}}}")
        }
        FileFormat::Yaml => {
            let key = quoted(&key);
            let value = literal_block(&value).unwrap_or_else(|| quoted(&value));
            let lease = lease.map_or(String::new(), |id| format!("  lease: {id}\n"));
            format!("- {key_name}: {key}\n  {value_name}: {value}\n{lease}")
        }
    }
}

/// Returns `text` as a double-quoted string that is valid in both JSON and YAML, with invisible
/// characters escaped.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' => quoted += "\\\"",
            '\\' => quoted += "\\\\",
            '\n' => quoted += "\\n",
            '\t' => quoted += "\\t",
            '\r' => quoted += "\\r",
            character if is_printable(character) => quoted.push(character),
            character => quoted += &format!("\\u{:04x}", u32::from(character)),
        }
    }
    quoted + "\""
}

/// Returns whether a character can be written unescaped. All characters for which this returns
/// `false` are below U+10000, so the caller can write each of them as a single `\uXXXX` escape.
fn is_printable(character: char) -> bool {
    !(character.is_control()
        || matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff0}'..='\u{ffff}'))
}

/// Formats multi-line text as a YAML literal block, or returns `None` if that form would not
/// preserve it exactly.
fn literal_block(text: &str) -> Option<String> {
    let (lines, indicator) = match text.strip_suffix('\n') {
        Some(lines) => (lines, "|"),
        None => (text, "|-"),
    };
    let is_simple = lines.contains('\n')
        && !lines.starts_with([' ', '\n'])
        && !lines.ends_with('\n')
        && lines
            .chars()
            .all(|character| character == '\n' || is_printable(character));
    let line = |line| match line {
        "" => "\n".to_owned(),
        line => format!("\n    {line}"),
    };
    is_simple.then(|| {
        lines
            .split('\n')
            .map(line)
            .fold(indicator.to_owned(), |text, line| text + &line)
    })
}

/// A request to preview an import. `text` is the contents of the JSON or YAML file.
#[derive(Debug, Deserialize)]
pub(crate) struct PreviewRequest {
    text: String,
    consent: Consent,
}

/// The changes that an import would make.
#[derive(Debug, Serialize)]
pub(crate) struct Preview {
    changes: Vec<PlannedKey>,
    /// Number of transactions that the import needs.
    transactions: usize,
}

/// Parses the file to import, and looks up the cluster's current value of each key in the file.
/// Writes nothing.
pub(crate) async fn preview(client: &Client, file: &PreviewRequest) -> Result<Preview, ApiError> {
    let entries = parse(&file.text).map_err(ApiError::bad_request)?;
    let mut changes = Vec::with_capacity(entries.len());
    let mut leases = Leases::default();
    for batch in entries.chunks(TXN_OPERATIONS_MAX) {
        let reads = batch.iter().map(|entry| key_request(entry.key.clone()));
        for (entry, response) in batch.iter().zip(read_batch(client, reads).await?) {
            let current = response.kvs.into_iter().next();
            changes.push(restore::plan(client, &mut leases, entry, current, file.consent).await?);
        }
    }
    let sizes = changes
        .iter()
        .filter(|change| change.action == Action::Write)
        .map(|change| change.key.0.len() + change.value.0.len());
    Ok(Preview {
        transactions: batch_lengths(sizes).len(),
        changes,
    })
}

/// Writes the changes that [`preview`] returned, in batches. Each batch is a transaction that fails
/// if one of its keys has changed since the preview.
pub(crate) async fn import(
    client: &Client,
    changes: &[Change],
) -> Result<ChangeResponse, ApiError> {
    let size = |change: &Change| {
        change.key.0.len() + change.value.as_ref().map_or(0, |value| value.0.len())
    };
    let mut written_count = 0;
    let mut response = ChangeResponse { revision: 0 };
    for length in batch_lengths(changes.iter().map(size)) {
        let writing = apply_changes(client, &changes[written_count..written_count + length]);
        let written = timeout(API_TIMEOUT, writing).await.unwrap_or_else(|_| {
            let message = "a transaction timed out, and may still have been applied";
            Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, message))
        });
        response = written.map_err(|error| ApiError {
            message: match written_count {
                0 => error.message,
                _ => format!(
                    "the import failed after writing the first {written_count} keys: {}",
                    error.message
                ),
            },
            ..error
        })?;
        written_count += length;
    }
    Ok(response)
}

/// Groups a sequence of changes into transactions. `sizes` yields the size of each change in bytes.
/// Returns the number of changes in each transaction.
fn batch_lengths(sizes: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut lengths: Vec<usize> = Vec::new();
    let mut bytes = 0;
    for size in sizes {
        match lengths.last_mut() {
            Some(count) if *count < TXN_OPERATIONS_MAX && bytes + size <= TXN_BYTES_MAX => {
                *count += 1
            }
            _ => {
                lengths.push(1);
                bytes = 0;
            }
        }
        bytes += size;
    }
    lengths
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::restore::Entry;

    #[test]
    fn export_and_import_round_trip() {
        let texts: [&[u8]; 12] = [
            b"",
            b"plain",
            b"a: b\nc: d\n",
            b"a\n\n  b",
            b"  a\nb",
            b"a\nb\n\n",
            b"a\r\nb\ttab",
            b"\0\x01\x7f",
            b"\xff\xfe",
            "\u{202e}abc\u{feff}\u{85}".as_bytes(),
            "\u{1f980} # - \"x\" \\".as_bytes(),
            b"<script>alert(1)</script>\n# no comment\n---\n",
        ];
        for format in [FileFormat::Json, FileFormat::Yaml] {
            let mut file = String::new();
            let mut expected = Vec::new();
            for (number, text) in texts.iter().enumerate() {
                let key = [&[b'a' + number as u8], *text].concat();
                let lease = [None, Some(16), Some(-2)][number % 3];
                let kv = KeyValue {
                    key: key.clone().into(),
                    value: text.to_vec().into(),
                    lease: lease.unwrap_or(0),
                    ..KeyValue::default()
                };
                file += &entry_text(&kv, format, number == 0);
                let value = text.to_vec();
                expected.push(Entry { key, value, lease });
            }
            if format == FileFormat::Json {
                file += "\n]\n";
            }
            assert_eq!(parse(&file).as_ref(), Ok(&expected), "{file}");
        }
    }

    #[test]
    fn batches_respect_operation_and_size_limits() {
        assert_eq!(batch_lengths([10; 128].into_iter()), [128]);
        assert_eq!(batch_lengths([10; 129].into_iter()), [128, 1]);
        assert_eq!(batch_lengths([TXN_BYTES_MAX, 1, 2].into_iter()), [1, 2]);
        assert!(batch_lengths(std::iter::empty()).is_empty());
    }
}
