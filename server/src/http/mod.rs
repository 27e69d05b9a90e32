//! Routes non-gRPC HTTP requests to the health, version, metrics and debug endpoints and to the
//! JSON gateway.
//!
//! Access checks, bodies, status codes and headers match etcd's. This module does not open sockets
//! or call the Raft state machine. It accesses the member's state only through [`Member`].
//!
//! A request goes through these steps:
//!
//! - If its `Host` header is not whitelisted, the response is 421.
//! - If its method is `OPTIONS`, the response is an empty 200.
//! - Otherwise it is routed by path. An unknown path gets 404, and an unsupported method gets 405.
//! - Unless the host was rejected, CORS headers are added to the response.
//!
//! As in etcd, a listener from `--listen-metrics-urls` skips every step except routing.

mod compression;
pub(crate) mod gateway;
mod health;
pub(crate) mod starting;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use quorate_core::machine::node::Status;
pub(crate) use quorate_daemon::http_endpoints::HttpResponse;
#[cfg(not(madsim))]
use quorate_daemon::http_endpoints::profiles;
use quorate_daemon::http_endpoints::{error, plain, query};
use quorate_net::peer::Transport;
use quorate_net::rt::JoinSet;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tracing::warn;

use self::gateway::{Gateway, Services};
use crate::admission::accounting::charge_to_current_client;
use crate::config::secrets::public_arguments;
use crate::config::{Config, ETCD_VERSION};
use crate::telemetry::history::History;
use crate::telemetry::metrics::{CONTENT_TYPE, Gauges, Metrics};

/// The member state and operations that the HTTP endpoints need.
pub(crate) trait Member {
    /// Returns the current values of the member's gauges.
    fn gauges(&self) -> Gauges;

    /// Returns whether the member knows that it is a voter. A new member does not know its role
    /// until it has applied its own addition.
    fn is_voter(&self) -> bool {
        !self.gauges().is_learner
    }

    /// Whether disk space or memory limits the member's writes.
    fn has_shortage(&self) -> bool {
        false
    }

    /// Fails if a hung or full disk keeps the member from helping to commit a write.
    fn can_write_durably(&self) -> Result<(), String> {
        Ok(())
    }

    /// Waits until a local read would see everything committed before this call (ReadIndex). On
    /// failure, returns the error message to show to the client.
    fn linearizable_read(&self) -> impl Future<Output = Result<(), String>>;
}

/// The kind of listener that received a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// A plaintext listener from `--listen-client-urls` or `--listen-client-http-urls`.
    Client,
    /// A client listener with TLS. The host whitelist does not apply to it.
    SecureClient,
    /// A listener from `--listen-metrics-urls`.
    Metrics,
}

/// The HTTP endpoints of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct HttpEndpoints {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The allowed CORS origins. An empty list or `*` allows all origins.
    cors: Vec<String>,
    /// The allowed `Host` header values. An empty list or `*` allows all hosts.
    host_whitelist: Vec<String>,
    /// The JSON gateway, if it is enabled. Decoding its descriptors would delay every start.
    gateway: Option<LazyLock<Gateway>>,
    metrics: Arc<Metrics>,
    history: Arc<History>,
    /// Limits rendering of `/metrics` and `/debug/history` to one request at a time.
    render_permit: Arc<Semaphore>,
    /// The process's command line, reported by `/debug/vars`.
    arguments: Vec<String>,
    /// Whether `/debug/pprof/` is served.
    pprof_enabled: bool,
}

const WILDCARD: &str = "*";

impl HttpEndpoints {
    /// Creates the endpoints. `arguments` is the command line that the debug endpoints report.
    pub(crate) fn new(config: &Config, metrics: Arc<Metrics>, arguments: Vec<String>) -> Self {
        let (cors, host_whitelist) = (config.cors.clone(), config.host_whitelist.clone());
        Self {
            shared: Arc::new(Shared {
                cors,
                host_whitelist,
                gateway: config
                    .gateway
                    .then(|| LazyLock::new(Gateway::new as fn() -> _)),
                metrics,
                history: Arc::new(History::new()),
                render_permit: Arc::new(Semaphore::new(1)),
                arguments: public_arguments(&arguments),
                pprof_enabled: config.profiles,
            }),
        }
    }

    /// Takes a sample for `/debug/history` if one is due. Call this every second, from any number
    /// of threads.
    pub(crate) fn sample_history(&self, status: &Status, peers: Option<&Arc<Transport>>) {
        let Shared {
            history, metrics, ..
        } = &*self.shared;
        history.sample_if_due(metrics, status, peers.map(Arc::as_ref));
    }

    /// Handles a request for any endpoint except the JSON gateway. Ignores the request body.
    pub(crate) async fn handle<B>(
        &self,
        listener: ListenerKind,
        request: &Request<B>,
        member: &impl Member,
    ) -> HttpResponse {
        if listener == ListenerKind::Metrics {
            return self.route(listener, request, member).await;
        }
        if let Some(rejection) = self.check_host(listener, request) {
            return rejection;
        }
        let mut response = match request.method() {
            &Method::OPTIONS => Response::new(Full::default()),
            _ => self.route(listener, request, member).await,
        };
        self.add_cors(request.headers(), response.headers_mut());
        response
    }

    /// Handles a request whose path satisfies [`HttpEndpoints::is_gateway_path`].
    pub(crate) async fn handle_gateway(
        &self,
        listener: ListenerKind,
        request: Request<Body>,
        services: &Services,
        body_bytes_max: usize,
    ) -> Response<Body> {
        if let Some(rejection) = self.check_host(listener, &request) {
            return rejection.map(Body::new);
        }
        let request_headers = request.headers().clone();
        let mut response = match &self.shared.gateway {
            _ if request.method() == Method::OPTIONS => Response::new(Body::default()),
            Some(gateway) if gateway::websocket::is_upgrade_request(&request) => {
                gateway::websocket::accept(gateway, services, request, body_bytes_max)
            }
            Some(gateway) => gateway.handle(services, request, body_bytes_max).await,
            None => error(StatusCode::NOT_FOUND, "404 page not found").map(Body::new),
        };
        // Do not add CORS headers to the response that accepts a WebSocket handshake.
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            self.add_cors(&request_headers, response.headers_mut());
        }
        response
    }

    /// Returns whether the JSON gateway is enabled and `path` belongs to it.
    pub(crate) fn is_gateway_path(&self, path: &str) -> bool {
        self.shared.gateway.is_some() && Gateway::owns(path)
    }

    /// Returns a 421 response if the request's host is not whitelisted, or `None` if the request
    /// may proceed. Requests on a TLS client listener are exempt from the check.
    fn check_host<B>(&self, listener: ListenerKind, request: &Request<B>) -> Option<HttpResponse> {
        let host = host_name(request);
        if listener == ListenerKind::SecureClient || allows(&self.shared.host_whitelist, host) {
            return None;
        }
        warn!(
            host,
            "rejecting HTTP request to prevent DNS rebinding attacks"
        );
        Some(error(StatusCode::MISDIRECTED_REQUEST, &misdirected(host)))
    }

    async fn route<B>(
        &self,
        listener: ListenerKind,
        request: &Request<B>,
        member: &impl Member,
    ) -> HttpResponse {
        let path = request.uri().path();
        let is_client_listener = listener != ListenerKind::Metrics;
        if path == "/metrics" {
            return self.metrics(request.headers(), member).await;
        }
        #[cfg(not(madsim))]
        if is_client_listener && self.shared.pprof_enabled && profiles::handles_path(path) {
            return profiles::respond(request, &self.shared.arguments).await;
        }
        let checks = health::checks_at(path);
        let is_health = checks.is_some() || path == "/health";
        let is_client_path = matches!(path, "/version" | "/debug/history" | "/debug/vars");
        let exists = is_health || (is_client_listener && is_client_path);
        if !exists {
            return error(StatusCode::NOT_FOUND, "404 page not found");
        }
        if let Some(rejection) = reject_non_get(request) {
            if is_health {
                health::log_method_not_allowed(path);
            }
            return rejection;
        }
        match (checks, path) {
            (Some(checks), _) => {
                health::check(&self.shared.metrics, checks, request.uri(), member).await
            }
            (None, "/health") => health::health(&self.shared.metrics, request.uri(), member).await,
            (None, "/version") => version(member),
            (None, "/debug/history") => self.debug_history(request).await,
            (None, _) => self.debug_vars(),
        }
    }

    async fn metrics(&self, request_headers: &HeaderMap, member: &impl Member) -> HttpResponse {
        let (metrics, gauges) = (Arc::clone(&self.shared.metrics), member.gauges());
        let text = self.render(move || metrics.scrape(&gauges)).await;
        compression::set_body(respond(CONTENT_TYPE, ""), text, request_headers).await
    }

    async fn debug_history<B>(&self, request: &Request<B>) -> HttpResponse {
        let after = query::values(request.uri().query(), "after");
        let Ok(after) = after.first().map_or(Ok(0), |it| it.parse()) else {
            let message = "the parameter `after` must be a Unix time in milliseconds";
            return error(StatusCode::BAD_REQUEST, message);
        };
        let history = Arc::clone(&self.shared.history);
        let member = self.shared.metrics.identity.member;
        let text = self.render(move || history.render(member, after)).await;
        compression::set_body(respond("application/json", ""), text, request.headers()).await
    }

    /// Renders a body, one request at a time. Rendering takes about a millisecond, so it runs
    /// on the blocking thread pool to avoid stalling the IO thread's connections. Outside a Tokio
    /// runtime, it runs on the calling thread.
    async fn render(&self, render: impl FnOnce() -> String + Send + 'static) -> String {
        if tokio::runtime::Handle::try_current().is_err() {
            return render();
        }
        let render = charge_to_current_client(render);
        let permit = Arc::clone(&self.shared.render_permit).acquire_owned();
        // Only one request at a time is allowed to render the metrics. Wait for the permit in a
        // separate task, so that rendering starts as soon as the permit is granted. Without that
        // task, a granted permit would sit unused until this request's connection is next polled,
        // and all other `/metrics` requests would have to wait.
        let mut rendering = JoinSet::new();
        rendering.spawn(async move {
            let permit = permit.await;
            let rendered = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                render()
            });
            rendered.await.unwrap_or_default()
        });
        // Joining fails if the runtime is shutting down and has canceled the task. The response is
        // then empty.
        let rendered = rendering.join_next().await;
        rendered.and_then(Result::ok).unwrap_or_default()
    }

    fn debug_vars(&self) -> HttpResponse {
        let arguments = serde_json::Value::from(self.shared.arguments.clone());
        let mut lines = vec![format!("\"cmdline\": {arguments}")];
        if let Some(limit) = crate::host::process::file_descriptor_limit() {
            lines.push(format!("\"file_descriptor_limit\": {limit}"));
        }
        let body = format!("{{\n{}\n}}\n", lines.join(",\n"));
        respond("application/json; charset=utf-8", body)
    }

    fn add_cors(&self, request_headers: &HeaderMap, response_headers: &mut HeaderMap) {
        let is_allowed = |origin: &str| allows(&self.shared.cors, origin);
        let origin = match request_headers.get(header::ORIGIN) {
            _ if is_allowed(WILDCARD) => HeaderValue::from_static(WILDCARD),
            Some(origin) if origin.to_str().is_ok_and(is_allowed) => origin.clone(),
            _ => return,
        };
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let headers = HeaderValue::from_static("accept, content-type, authorization");
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, headers);
    }
}

/// Returns the 400 response that rejects a JSON gateway request because its client certificate has
/// a common name (CN). The gateway does not forward the CN to the gRPC service, so the CN cannot be
/// used to authenticate the user.
pub(crate) fn reject_common_name() -> Response<Full<Bytes>> {
    error(
        StatusCode::BAD_REQUEST,
        "CommonName of client sending a request against gateway will be ignored and not used as expected",
    )
}

fn version(member: &impl Member) -> HttpResponse {
    let gauges = member.gauges();
    let cluster = gauges.cluster_version.as_deref().unwrap_or("not_decided");
    let storage = gauges.storage_version.as_deref().unwrap_or("unknown");
    let body = format!(
        "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{cluster}\",\"storage\":\"{storage}\"}}"
    );
    respond("application/json", body)
}

/// Builds a 200 response with the given content type.
fn respond(content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()));
    let value = HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, value);
    response
}

/// Returns the request's host, without the port.
fn host_name<B>(request: &Request<B>) -> &str {
    let host_header = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let authority = host_header
        .or_else(|| request.uri().authority().map(http::uri::Authority::as_str))
        .unwrap_or("");
    if let Some(rest) = authority.strip_prefix('[') {
        return rest.split(']').next().unwrap_or(rest);
    }
    match authority.split_once(':') {
        // Several colons without brackets indicate an IPv6 address without a port.
        Some((_, port)) if port.contains(':') => authority,
        Some((host, _)) => host,
        None => authority,
    }
}

/// Returns whether the allowlist `list` permits `value`. An empty list or `*` permits everything.
fn allows(list: &[String], value: &str) -> bool {
    let matches = |allowed: &String| allowed == WILDCARD || allowed == value;
    list.is_empty() || list.iter().any(matches)
}

/// Returns a 405 response unless the method is GET. This function is not used for `/metrics`, which
/// also accepts other methods.
fn reject_non_get<B>(request: &Request<B>) -> Option<HttpResponse> {
    if request.method() == Method::GET {
        return None;
    }
    let mut rejection = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    rejection
        .headers_mut()
        .insert(header::ALLOW, HeaderValue::from_static("GET"));
    Some(rejection)
}

fn misdirected(host: &str) -> String {
    format!(
        "
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {host:?}

This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).
"
    )
}

#[cfg(test)]
mod tests;
