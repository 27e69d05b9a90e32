//! The web console: an HTTP server for a single-page app that browses keys and manages the cluster.
//!
//! Every URL path starts with a secret access token:
//!
//! - `GET /<token>/...` serves static files embedded in the binary, and downloads.
//! - `POST /<token>/api/<name>` takes a JSON request, and responds with JSON or with a stream of
//!   newline-delimited JSON.
//!
//! The server contacts the cluster with quoratectl's own credentials. It keeps connections open but
//! caches no data, so every API response comes from the cluster.

mod access;
mod assets;
mod cluster;
mod delete_prefix;
pub(crate) mod directory;
mod downloads;
mod guard;
mod import_export;
mod import_file;
pub(crate) mod keys;
mod leases;
mod locks;
mod members;
#[cfg(test)]
mod mock_kv;
mod octets;
mod overview;
mod recording;
mod response;
mod restore;
mod search;
mod watch;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_net::client::Client;
use quorate_net::half_close::HalfClose;
use quorate_net::tls::ServerTls;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use crate::globals::CertificateFile;
use cluster::Maintenance;
use downloads::Downloads;
use guard::Guard;
use members::MemberClients;
use octets::Octets;
use response::{ApiError, Body, error_response, json, with_content_type};

/// Maximum size of a request body, large enough for an import of many keys.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// Time limit for an API call, after which the browser receives 504 Gateway Timeout.
const API_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay after a failed `accept`, so that a persistent error does not cause a busy loop.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The response of the `about` API: the version and settings of this console process.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct About {
    pub(crate) version: &'static str,
    pub(crate) endpoints: Vec<String>,
    /// The user that the console authenticates as; empty if there is none.
    pub(crate) user: String,
    pub(crate) is_read_only: bool,
    pub(crate) separator: String,
}

/// The console's HTTP server for one cluster.
#[derive(Debug)]
pub(crate) struct Console {
    client: Arc<Client>,
    certificates: Vec<CertificateFile>,
    members: MemberClients,
    downloads: Downloads,
    guard: Guard,
    about: About,
}

/// The listener's TLS configuration and the host names that it accepts.
#[derive(Debug, Default)]
pub(crate) struct ListenOptions {
    pub(crate) tls: Option<ServerTls>,
    /// Whether the listener is bound to a loopback address.
    pub(crate) is_loopback: bool,
    /// Host names accepted in the `Host` header, in addition to IP addresses and `localhost`.
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListDirectoryRequest {
    prefix: Octets,
    separator: Octets,
    after: Option<Octets>,
    revision: i64,
    first: Option<Octets>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ListDirectoryResponse {
    revision: i64,
    entries: Vec<Octets>,
    has_more: bool,
    first: Option<Octets>,
}

#[derive(Debug, Deserialize)]
struct CountsRequest {
    prefixes: Vec<Octets>,
    revision: i64,
}

impl Console {
    /// Creates a console with a new random access token. Call [`Console::serve`] to start it.
    pub(crate) fn new(
        client: Client,
        certificates: Vec<CertificateFile>,
        about: About,
        options: &ListenOptions,
    ) -> Self {
        let guard = Guard::new(
            options.tls.is_some(),
            options.is_loopback,
            options.names.clone(),
        );
        Self {
            client: Arc::new(client),
            certificates,
            members: MemberClients::default(),
            downloads: Downloads::default(),
            guard,
            about,
        }
    }

    /// Returns the secret access token, which is the first path segment of every console URL.
    pub(crate) fn token(&self) -> &str {
        self.guard.token()
    }

    /// Accepts and serves connections until the future is dropped.
    pub(crate) async fn serve(self, listener: TcpListener, tls: Option<ServerTls>) {
        let console = Arc::new(self);
        loop {
            let Ok((stream, remote)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let (console, tls) = (Arc::clone(&console), tls.clone());
            tokio::spawn(async move {
                match tls {
                    None => console.serve_connection(stream).await,
                    Some(tls) => {
                        // A failed handshake needs no handling here, because the browser has
                        // already received a TLS alert.
                        if let Ok(accepted) = tls.accept(stream, Some(remote.ip())).await {
                            console.serve_connection(accepted.stream).await;
                        }
                    }
                }
            });
        }
    }

    async fn serve_connection<IO>(self: Arc<Self>, io: IO)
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
        // Ignore connection errors: a browser may disconnect at any time.
        let _ = server.serve_connection(TokioIo::new(io), service).await;
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let result = match self
            .guard
            .authorize(request.uri().path(), request.headers())
        {
            Ok(path) => {
                let path = path.to_owned();
                self.route(&path, request).await
            }
            Err(error) => Err(error),
        };
        let mut response = result.unwrap_or_else(|error| error_response(&error));
        guard::add_security_headers(&mut response);
        response
    }

    async fn route(
        self: Arc<Self>,
        path: &str,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        if request.method() == Method::GET {
            return match path.split_once('/') {
                Some(("file", file)) => {
                    let id = request.uri().query().unwrap_or_default();
                    let download = self.downloads.serve(&self.client, &self.members, file, id);
                    download.await
                }
                _ => assets::find(path).ok_or_else(not_found),
            };
        }
        let name = path.strip_prefix("api/").ok_or_else(not_found)?;
        let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect();
        let body = body
            .await
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        let body = body.to_bytes();
        // These calls take longer with more data. An import limits each of its transactions instead.
        if matches!(name, "maintain" | "downloadError" | "import") {
            return self.call_api(name, &body).await;
        }
        let result = tokio::time::timeout(API_TIMEOUT, Arc::clone(&self).call_api(name, &body));
        match result.await {
            Ok(result) => result,
            Err(_) => Err(self.timeout_error().await),
        }
    }

    /// Returns the error for an API call that timed out. If the cluster is unreachable, the message
    /// is the connection error and not a generic timeout message.
    async fn timeout_error(&self) -> ApiError {
        let message = match self.client.channel().await {
            Err(error) => error.to_string(),
            Ok(_) => {
                "the request to the cluster timed out; if it was a write, it may still have been \
                 applied"
                    .to_owned()
            }
        };
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, message)
    }

    async fn call_api(
        self: Arc<Self>,
        name: &str,
        body: &[u8],
    ) -> Result<Response<Body>, ApiError> {
        let client = &self.client;
        let is_write = matches!(
            name,
            "change" | "import" | "deletePrefix" | "revoke" | "maintain"
        );
        if is_write && self.about.is_read_only {
            let message = "the console was started with --read-only";
            return Err(ApiError::new(StatusCode::FORBIDDEN, message));
        }
        let lines = |body| with_content_type("application/x-ndjson", body);
        Ok(match name {
            "about" => json(&self.about),
            "folder" => json(&self.list_directory(parse_json(body)?).await?),
            "counts" => {
                let request: CountsRequest = parse_json(body)?;
                let prefixes: Vec<_> = request
                    .prefixes
                    .into_iter()
                    .map(|prefix| prefix.0)
                    .collect();
                json(&directory::counts(client, &prefixes, request.revision).await?)
            }
            "key" => json(&keys::get(client, parse_json(body)?).await?),
            "history" => json(&keys::history(client, parse_json(body)?).await?),
            "change" => json(&keys::apply_changes(client, &[parse_json(body)?]).await?),
            "search" => lines(search::search(Arc::clone(client), parse_json(body)?)),
            "watch" => lines(watch::watch(Arc::clone(client), parse_json(body)?)),
            "previewRestore" => json(&restore::preview_key(client, parse_json(body)?).await?),
            "previewImport" => json(&import_export::preview(client, &parse_json(body)?).await?),
            "import" => json(&import_export::import(client, &parse_json::<Vec<_>>(body)?).await?),
            "previewDelete" => json(&delete_prefix::preview(client, parse_json(body)?).await?),
            "deletePrefix" => json(&delete_prefix::delete(client, parse_json(body)?).await?),
            "downloadError" => json(&self.downloads.wait(parse_json(body)?).await),
            "lease" => json(&leases::time_left(client, &parse_json(body)?).await?),
            "leases" => json(&leases::leases(client, &parse_json(body)?).await?),
            "revoke" => json(&leases::revoke(client, &parse_json(body)?).await?),
            "access" => {
                let user = Some(self.about.user.as_str()).filter(|user| !user.is_empty());
                json(&access::auth_overview(client, user).await?)
            }
            "lacksRoot" => json(&access::lacks_root(client).await?),
            "cluster" => json(&cluster::status(client, &self.members, &self.certificates).await?),
            "recordings" => {
                json(&recording::fetch_all(client, &self.members, &parse_json(body)?).await)
            }
            "space" => json(&cluster::space(&self.members, parse_json(body)?).await?),
            "maintain" => {
                let operation: Maintenance = parse_json(body)?;
                let client = self.members.leader_or(client);
                json(&cluster::maintain(&client, &self.members, operation).await?)
            }
            _ => return Err(not_found()),
        })
    }

    async fn list_directory(
        &self,
        request: ListDirectoryRequest,
    ) -> Result<ListDirectoryResponse, ApiError> {
        if request.separator.0.is_empty() {
            return Err(ApiError::bad_request("the separator must not be empty"));
        }
        let list_request = directory::ListRequest {
            prefix: request.prefix.0,
            separator: request.separator.0,
            after: request.after.map(|after| after.0),
            revision: request.revision,
            first: request.first.map(|first| first.0),
        };
        let listing = directory::list(&self.client, &list_request).await?;
        Ok(ListDirectoryResponse {
            revision: listing.revision,
            entries: listing.entries.into_iter().map(Octets).collect(),
            has_more: listing.has_more,
            first: listing.first.map(Octets),
        })
    }
}

fn not_found() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "not found")
}

fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|error| ApiError::bad_request(error.to_string()))
}
