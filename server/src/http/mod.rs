//! The plain HTTP pages of a member: health, version, metrics.
//!
//! Owns which path answers what, who may call it, and the exact texts, codes and headers, which are etcd's. Never opens
//! a socket and never speaks to the node: connections are served elsewhere, and what the member knows or can do comes
//! in as a [`Member`].
//!
//! ```text
//! request ─► may this host ask? ─► CORS ─► OPTIONS? ─► page by path ─► response
//!            (421)                          (200)       (404, 405)
//! ```
//!
//! The metrics surface skips all but the last step, as in etcd.

mod compression;
pub mod gateway;
mod health;
#[cfg(not(madsim))]
pub(crate) mod starting;

use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
pub(crate) use quorate_daemon::http_endpoints::HttpResponse;
#[cfg(not(madsim))]
use quorate_daemon::http_endpoints::profiles;
use quorate_daemon::http_endpoints::{error, plain, query};
use quorate_net::rt::JoinSet;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tracing::warn;

use crate::accounting::charge_to_current_client;
use crate::config::{Config, ETCD_VERSION};
use crate::metrics::{CONTENT_TYPE, Gauges, Metrics};

use self::gateway::{Gateway, Services};
pub use crate::compat::http::*;

/// What the pages ask of the member that they speak for.
pub trait Member {
    /// What the member knows now.
    fn gauges(&self) -> Gauges;

    /// Waits until a read would see everything committed before this call; fails with the text that a client sees.
    fn linearizable_read(&self) -> impl Future<Output = Result<(), String>>;
}

/// Through which listener a request came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// `--listen-client-urls` or `--listen-client-http-urls`.
    Client,
    /// The same by TLS, where any host may be named.
    SecureClient,
    /// `--listen-metrics-urls`.
    Metrics,
}

/// The pages of one member; cheap to clone.
#[derive(Clone, Debug)]
pub struct HttpEndpoints {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Origins or `*`; empty is `*`.
    cors: Vec<String>,
    /// Host names or `*`; empty is `*`.
    host_whitelist: Vec<String>,
    /// JSON calls, if they are offered.
    gateway: Option<Gateway>,
    metrics: Arc<Metrics>,
    /// Whose page of them is made.
    render_permit: Arc<Semaphore>,
    /// How the process was called, for `/debug/vars`.
    arguments: Vec<String>,
    /// Whether `/debug/pprof/` is there.
    #[cfg(not(madsim))]
    pprof_enabled: bool,
}

const WILDCARD: &str = "*";

impl HttpEndpoints {
    /// The pages of the member with this configuration and these numbers.
    pub fn new(config: &Config, metrics: Arc<Metrics>, arguments: Vec<String>) -> Self {
        let (cors, host_whitelist) = (config.cors.clone(), config.host_whitelist.clone());
        Self {
            shared: Arc::new(Shared {
                cors,
                host_whitelist,
                gateway: config.gateway.then(Gateway::new),
                metrics,
                render_permit: Arc::new(Semaphore::new(1)),
                arguments,
                #[cfg(not(madsim))]
                pprof_enabled: config.profiles,
            }),
        }
    }

    /// Answers one request; its body is not looked at.
    pub async fn handle<B>(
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

    /// Answers a request for [`Pages::takes_call`].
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
            #[cfg(not(madsim))]
            Some(gateway) if gateway::websocket::is_upgrade_request(&request) => {
                return self.accept_websocket(gateway, request, services, body_bytes_max);
            }
            Some(gateway) => gateway.handle(services, request, body_bytes_max).await,
            None => error(StatusCode::NOT_FOUND, "404 page not found").map(Body::new),
        };
        self.add_cors(&request_headers, response.headers_mut());
        response
    }

    /// Websocket handshakes get no headers about origins; other requests do.
    #[cfg(not(madsim))]
    fn accept_websocket(
        &self,
        gateway: &Gateway,
        request: Request<Body>,
        services: &Services,
        body_bytes_max: usize,
    ) -> Response<Body> {
        let request_headers = request.headers().clone();
        let mut response = gateway::websocket::accept(gateway, services, request, body_bytes_max);
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            self.add_cors(&request_headers, response.headers_mut());
        }
        response
    }

    /// Whether a path is one of the JSON gateway.
    pub(crate) fn is_gateway_path(&self, path: &str) -> bool {
        self.shared.gateway.is_some() && Gateway::owns(path)
    }

    /// The answer to a request for a host that the whitelist does not have.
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
        let on_client = listener != ListenerKind::Metrics;
        if path == "/metrics" {
            return self.metrics(request.headers(), member).await;
        }
        #[cfg(not(madsim))]
        if on_client && self.shared.pprof_enabled && profiles::handles_path(path) {
            return profiles::respond(request, &self.shared.arguments).await;
        }
        let checks = health::checks_at(path);
        let is_health = checks.is_some() || path == "/health";
        let exists = is_health || (on_client && matches!(path, "/version" | "/debug/vars"));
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
            (None, _) => self.debug_vars(),
        }
    }

    async fn metrics(&self, request_headers: &HeaderMap, member: &impl Member) -> HttpResponse {
        let mut response = Response::new(Full::default());
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
        let text = self.render(member.gauges()).await;
        compression::set_body(response, text, request_headers).await
    }

    /// Beside the IO thread, if this is one: its connections would wait for a millisecond. One page at a time.
    async fn render(&self, gauges: Gauges) -> String {
        let metrics = Arc::clone(&self.shared.metrics);
        if tokio::runtime::Handle::try_current().is_err() {
            return metrics.render(&gauges);
        }
        let render = charge_to_current_client(move || metrics.render(&gauges));
        let permit = Arc::clone(&self.shared.render_permit).acquire_owned();
        // By a task of its own: a connection that is slow to see that it is first would keep all others waiting.
        let mut rendering = JoinSet::new();
        rendering.spawn(async move {
            let permit = permit.await;
            let rendered = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                render()
            });
            rendered.await.unwrap_or_default()
        });
        // Only a runtime that ends drops a task.
        let rendered = rendering.join_next().await;
        rendered.and_then(Result::ok).unwrap_or_default()
    }

    fn debug_vars(&self) -> HttpResponse {
        let arguments = serde_json::Value::from(self.shared.arguments.clone());
        let mut lines = vec![format!("\"cmdline\": {arguments}")];
        if let Some(limit) = crate::process::file_descriptor_limit() {
            lines.push(format!("\"file_descriptor_limit\": {limit}"));
        }
        let mut response = Response::new(Full::from(format!("{{\n{}\n}}\n", lines.join(",\n"))));
        let kind = HeaderValue::from_static("application/json; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        response
    }

    fn add_cors(&self, request_headers: &HeaderMap, response_headers: &mut HeaderMap) {
        let origin = if allows(&self.shared.cors, WILDCARD) {
            HeaderValue::from_static(WILDCARD)
        } else {
            match request_headers
                .get(header::ORIGIN)
                .filter(|origin| allows_value(&self.shared.cors, origin))
            {
                Some(origin) => origin.clone(),
                None => return,
            }
        };
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let headers = HeaderValue::from_static("accept, content-type, authorization");
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, headers);
    }
}

/// The answer to a JSON call of a client whose certificate names a user: the gateway would not pass the name on.
pub(crate) fn reject_common_name() -> Response<Full<Bytes>> {
    error(
        StatusCode::BAD_REQUEST,
        "CommonName of client sending a request against gateway will be ignored and not used as expected",
    )
}

fn version(member: &impl Member) -> HttpResponse {
    // The format of the store follows the cluster version once that is decided.
    let cluster_version = member.gauges().cluster_version;
    let cluster = cluster_version.as_deref().unwrap_or("not_decided");
    let storage = cluster_version.as_deref().unwrap_or("unknown");
    let body = format!(
        "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{cluster}\",\"storage\":\"{storage}\"}}"
    );
    let mut response = Response::new(Full::from(body));
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    response
}

/// The host that a request names, without its port.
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
        // More than one colon without brackets: an address without a port.
        Some((_, port)) if port.contains(':') => authority,
        Some((host, _)) => host,
        None => authority,
    }
}

/// Whether a list that means all when it is empty or holds `*` has `wanted`.
fn allows(list: &[String], wanted: &str) -> bool {
    list.is_empty()
        || list
            .iter()
            .any(|allowed| allowed == WILDCARD || allowed == wanted)
}

fn allows_value(list: &[String], wanted: &HeaderValue) -> bool {
    wanted.to_str().is_ok_and(|wanted| allows(list, wanted))
}

/// All pages but the metrics are read only: what anything else than a GET is answered with.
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
