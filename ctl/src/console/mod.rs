//! The console: a page about the keys and the cluster, served by this process to a browser on this machine.
//!
//! ```text
//!   browser ──GET /TOKEN/...──────► assets   the page, built into the binary
//!           ──POST /TOKEN/api/NAME► answer   a JSON object in, one out, or lines of JSON that go on
//!                                     └─► net::client ─► the cluster, as the user whom quoratectl was given
//! ```
//!
//! Nothing is kept here but connections: what the page shows, the cluster has said just now.

mod access;
mod assets;
mod cluster;
mod exchange;
pub(crate) mod folder;
mod guard;
mod keys;
mod leases;
mod octets;
mod reply;
mod streams;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_net::client::Client;
use quorate_net::half_close::HalfClose;
use quorate_net::tls::ServerTls;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use cluster::{Maintenance, Members};
use exchange::Form;
use guard::Guard;
use octets::Octets;
use reply::{Body, Refusal, json, refused, typed};

/// What a page may send at most: an import of many keys.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// After this long without an answer of the cluster, the page is told so.
const PATIENCE: Duration = Duration::from_secs(15);
/// A connection to this process that fails to come about is not tried again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the page is told of the process that serves it.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct About {
    pub(crate) version: &'static str,
    pub(crate) endpoints: Vec<String>,
    /// Empty if there is none.
    pub(crate) user: String,
    pub(crate) is_read_only: bool,
    pub(crate) separator: String,
}

/// A console for one cluster.
#[derive(Debug)]
pub(crate) struct Console {
    client: Arc<Client>,
    members: Members,
    guard: Guard,
    about: About,
}

/// Where the console listens, and by which rules.
#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) tls: Option<ServerTls>,
    /// It listens on a loopback address.
    pub(crate) is_loopback: bool,
    /// Names of this machine, beside its addresses.
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Folder {
    prefix: Octets,
    separator: Octets,
    after: Option<Octets>,
    revision: i64,
    first: Option<Octets>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Entries {
    revision: i64,
    entries: Vec<Octets>,
    has_more: bool,
    first: Option<Octets>,
}

#[derive(Debug, Deserialize)]
struct Prefixes {
    prefixes: Vec<Octets>,
    revision: i64,
}

impl Console {
    /// A console that serves nothing yet.
    pub(crate) fn new(client: Client, about: About, access: &Access) -> Self {
        let guard = Guard::new(
            access.tls.is_some(),
            access.is_loopback,
            access.names.clone(),
        );
        Self {
            client: Arc::new(client),
            members: Members::default(),
            guard,
            about,
        }
    }

    /// The secret part of the address.
    pub(crate) fn token(&self) -> &str {
        self.guard.token()
    }

    /// Serves browsers for ever.
    pub(crate) async fn serve(self, listener: TcpListener, tls: Option<ServerTls>) {
        let console = Arc::new(self);
        loop {
            let Ok((stream, remote)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let (console, tls) = (Arc::clone(&console), tls.clone());
            tokio::spawn(async move {
                match tls {
                    None => console.converse(stream).await,
                    Some(tls) => {
                        // A client that cannot shake hands has been told why.
                        if let Ok(accepted) = tls.accept(stream, Some(remote.ip())).await {
                            console.converse(accepted.stream).await;
                        }
                    }
                }
            });
        }
    }

    async fn converse<IO>(self: Arc<Self>, io: IO)
    where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let half_close = HalfClose::default();
        let io = half_close.wrap(io);
        let service = service_fn(|request| {
            let (console, guard) = (Arc::clone(&self), half_close.guard(&request));
            async move {
                let _guard = guard;
                Ok::<_, Infallible>(console.respond(request).await)
            }
        });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new());
        // A browser may go at any time.
        let _ = server.serve_connection(TokioIo::new(io), service).await;
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let answer = match self.guard.admit(request.uri().path(), request.headers()) {
            Ok(path) => {
                let path = path.to_owned();
                self.route(&path, request).await
            }
            Err(refusal) => Err(refusal),
        };
        let mut response = answer.unwrap_or_else(|refusal| refused(&refusal));
        guard::protect(&mut response);
        response
    }

    async fn route(
        self: Arc<Self>,
        path: &str,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Refusal> {
        if request.method() == Method::GET {
            return match path.split_once('/') {
                Some(("file", file)) => self.file(file).await,
                _ => assets::find(path).ok_or_else(nothing),
            };
        }
        let name = path.strip_prefix("api/").ok_or_else(nothing)?;
        let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect();
        let body = body
            .await
            .map_err(|error| Refusal::request(error.to_string()))?;
        let body = body.to_bytes();
        // Maintenance takes as long as it takes.
        if name == "maintain" {
            return self.answer(name, &body).await;
        }
        let answer = tokio::time::timeout(PATIENCE, Arc::clone(&self).answer(name, &body));
        match answer.await {
            Ok(answer) => answer,
            Err(_) => Err(self.silence().await),
        }
    }

    /// Why the cluster does not answer.
    async fn silence(&self) -> Refusal {
        let words = match self.client.channel().await {
            Err(error) => error.to_string(),
            Ok(_) => {
                "the request to the cluster timed out; if it was a write, it may still have been \
                 applied"
                    .to_owned()
            }
        };
        Refusal::new(StatusCode::GATEWAY_TIMEOUT, words)
    }

    async fn answer(self: Arc<Self>, name: &str, body: &[u8]) -> Result<Response<Body>, Refusal> {
        let client = &self.client;
        let is_change = matches!(name, "change" | "import" | "revoke" | "maintain");
        if is_change && self.about.is_read_only {
            let words = "the console was started with --read-only";
            return Err(Refusal::new(StatusCode::FORBIDDEN, words));
        }
        let lines = |body| typed("application/x-ndjson", body);
        Ok(match name {
            "about" => json(&self.about),
            "folder" => json(&self.folder(read(body)?).await?),
            "counts" => {
                let asked: Prefixes = read(body)?;
                let prefixes: Vec<_> = asked.prefixes.into_iter().map(|prefix| prefix.0).collect();
                json(&folder::counts(client, &prefixes, asked.revision).await?)
            }
            "key" => json(&keys::get(client, read(body)?).await?),
            "history" => json(&keys::history(client, read(body)?).await?),
            "change" => json(&keys::change(client, &[read(body)?]).await?),
            "search" => lines(streams::search(Arc::clone(client), read(body)?)),
            "watch" => lines(streams::watch(Arc::clone(client), read(body)?)),
            "preview" => json(&exchange::preview(client, &read(body)?).await?),
            "import" => json(&exchange::import(client, &read::<Vec<_>>(body)?).await?),
            "leases" => json(&leases::leases(client, &read(body)?).await?),
            "revoke" => json(&leases::revoke(client, &read(body)?).await?),
            "access" => {
                let user = Some(self.about.user.as_str()).filter(|user| !user.is_empty());
                json(&access::access(client, user).await?)
            }
            "cluster" => json(&self.members.look(client).await?),
            "maintain" => {
                let work: Maintenance = read(body)?;
                json(&cluster::maintain(client, &self.members, work).await?)
            }
            _ => return Err(nothing()),
        })
    }

    async fn folder(&self, folder: Folder) -> Result<Entries, Refusal> {
        if folder.separator.0.is_empty() {
            return Err(Refusal::request("the separator must not be empty"));
        }
        let wanted = folder::Wanted {
            prefix: folder.prefix.0,
            separator: folder.separator.0,
            after: folder.after.map(|after| after.0),
            revision: folder.revision,
            first: folder.first.map(|first| first.0),
        };
        let listed = folder::list(&self.client, &wanted).await?;
        Ok(Entries {
            revision: listed.revision,
            entries: listed.entries.into_iter().map(Octets).collect(),
            has_more: listed.has_more,
            first: listed.first.map(Octets),
        })
    }

    /// What the browser stores itself: `snapshot/MEMBER.db`, `export/REVISION/PREFIX.yaml` with the prefix in
    /// hexadecimal digits.
    async fn file(&self, path: &str) -> Result<Response<Body>, Refusal> {
        let parts: Vec<&str> = path.split('/').collect();
        let (name, body) = match parts[..] {
            ["snapshot", file] => {
                let member = file.strip_suffix(".db").ok_or_else(nothing)?;
                let client = self.members.client(member)?;
                (
                    format!("snapshot-{member}.db"),
                    cluster::snapshot(client).await?,
                )
            }
            ["export", revision, file] => {
                let revision = revision.parse().map_err(|_| nothing())?;
                let (prefix, ending) = file.split_once('.').ok_or_else(nothing)?;
                let form = match ending {
                    "json" => Form::Json,
                    "yaml" => Form::Yaml,
                    _ => return Err(nothing()),
                };
                let prefix = from_hex(prefix).ok_or_else(nothing)?;
                let client = Arc::clone(&self.client);
                let body = exchange::export(client, prefix, revision, form);
                (format!("keys.{ending}"), body)
            }
            _ => return Err(nothing()),
        };
        let mut response = typed("application/octet-stream", body);
        let name = format!("attachment; filename=\"{name}\"");
        let name = name.parse().map_err(|_| nothing())?;
        response
            .headers_mut()
            .insert(header::CONTENT_DISPOSITION, name);
        Ok(response)
    }
}

fn nothing() -> Refusal {
    Refusal::new(StatusCode::NOT_FOUND, "not found")
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    serde_json::from_slice(body).map_err(|error| Refusal::request(error.to_string()))
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |pair: &[u8]| match pair {
        [high, low] => u8::try_from(digit(*high)? * 16 + digit(*low)?).ok(),
        _ => None,
    };
    text.as_bytes().chunks(2).map(byte).collect()
}
