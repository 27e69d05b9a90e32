//! The proxy's plain HTTP endpoints: health checks, its own metrics, and the metrics of an upstream
//! member.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
#[cfg(not(madsim))]
use quorate_daemon::http_endpoints::profiles;
use quorate_net::http_get;
use quorate_net::rt::dial;
use quorate_net::tls::ClientTls;
use quorate_proto::etcdserverpb as pb;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::{Code, Status};

use super::cache::Cache;
use super::hub::{Hub, Topic};
use super::metrics::Metrics;
use super::multiplexer::SubscribeError;
use super::upstream::{Caller, Upstream};

/// The timeout for the health check's read.
const HEALTH_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for creating the health check's watch.
const HEALTH_WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for fetching a member's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent fetches of member metrics. Each fetch opens a connection, which
/// uses one of the few file descriptors that the proxy reserves for its own use.
pub(super) const FETCHES_MAX: usize = 8;
/// The arbitrary key that health checks read and watch.
const HEALTH_CHECK_KEY: &[u8] = b"a";

/// The state needed to serve the proxy's HTTP endpoints.
#[derive(Debug)]
pub(super) struct HttpEndpoints {
    pub(super) upstream: Upstream,
    pub(super) hub: Hub,
    pub(super) cache: Arc<Cache>,
    pub(super) metrics: Arc<Metrics>,
    /// The command line to show at `/debug/pprof/cmdline`. `None` if `--enable-pprof` is not set,
    /// in which case all pprof endpoints are disabled.
    #[cfg_attr(madsim, expect(dead_code, reason = "a simulation has no profiler"))]
    pub(super) pprof_arguments: Option<Vec<String>>,
    /// The TLS configuration for fetching metrics from members, if they use TLS.
    pub(super) tls: Option<ClientTls>,
    /// The round-robin counter that selects the member to fetch metrics from.
    pub(super) next_member: AtomicUsize,
    /// Limits the concurrent fetches of member metrics to [`FETCHES_MAX`].
    pub(super) fetches: Semaphore,
}

impl HttpEndpoints {
    pub(super) async fn handle<B>(&self, request: &Request<B>) -> Response<Body> {
        match (request.method(), request.uri().path()) {
            (&Method::GET, "/metrics") => self.member_metrics().await,
            (&Method::GET, "/proxy/metrics") => {
                text(StatusCode::OK, self.metrics.render(&self.cache))
            }
            (&Method::GET, "/health") => health(self.check_read().await),
            (&Method::GET, "/proxy/health") => health(self.check_read_and_watch().await),
            (_, "/metrics" | "/proxy/metrics" | "/health" | "/proxy/health") => {
                let message = "Method Not Allowed\n".to_owned();
                text(StatusCode::METHOD_NOT_ALLOWED, message)
            }
            _ => text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
        }
    }

    /// Handles a `/debug/pprof/` request. Returns `None` for other paths, or if profiling is
    /// disabled.
    #[cfg(not(madsim))]
    pub(super) async fn profile<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let arguments = self.pprof_arguments.as_ref()?;
        if !profiles::handles_path(request.uri().path()) {
            return None;
        }
        let response = profiles::respond(request, arguments).await;
        Some(response.map(Body::new))
    }

    /// Checks that a member serves a linearizable read. A "permission denied" response counts as
    /// healthy.
    async fn check_read(&self) -> Result<(), String> {
        let range = pb::RangeRequest {
            key: HEALTH_CHECK_KEY.into(),
            ..pb::RangeRequest::default()
        };
        let caller = Caller::default();
        let read = self.upstream.range(&caller, &range);
        let read = tokio::time::timeout(HEALTH_READ_TIMEOUT, read).await;
        match read.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded"))) {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::PermissionDenied => Ok(()),
            Err(status) => Err(format!("GET ERROR:{}", status.message())),
        }
    }

    async fn check_read_and_watch(&self) -> Result<(), String> {
        self.check_read().await?;
        let topic = Topic {
            caller: Caller::default(),
            key: HEALTH_CHECK_KEY.into(),
            range_end: Bytes::new(),
        };
        let watched =
            tokio::time::timeout(HEALTH_WATCH_TIMEOUT, self.hub.subscribe(&topic, 0)).await;
        match watched {
            // A rejected watch still proves that a member is responding.
            Ok(Ok(_) | Err(SubscribeError::Rejected(_))) => Ok(()),
            Ok(Err(SubscribeError::Failed(_))) | Err(_) => Err("WATCH TIMEOUT".to_owned()),
        }
    }

    /// Fetches `/metrics` from the next member in round-robin order.
    async fn member_metrics(&self) -> Response<Body> {
        let endpoints = self.upstream.endpoints();
        let index = self.next_member.fetch_add(1, Ordering::Relaxed) % endpoints.len();
        let endpoint = endpoints[index].to_string();
        let fetched = tokio::time::timeout(METRICS_TIMEOUT, self.fetch(&endpoint)).await;
        let message = match fetched {
            Ok(Ok(response)) => return response,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out fetching metrics from the member".to_owned(),
        };
        text(StatusCode::INTERNAL_SERVER_ERROR, format!("{message}\n"))
    }

    async fn fetch(
        &self,
        endpoint: &str,
    ) -> Result<Response<Body>, Box<dyn std::error::Error + Send + Sync>> {
        let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
        let address = rest.trim_end_matches('/');
        let _permit = self.fetches.acquire().await?;
        let stream = dial(address).await?;
        let upstream_response = match &self.tls {
            Some(tls) if scheme != "http" => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                http_get::fetch(tls.connect(host, stream).await?, address, "/metrics").await?
            }
            _ => http_get::fetch(stream, address, "/metrics").await?,
        };
        let mut response = Response::new(());
        *response.status_mut() = upstream_response.status();
        if let Some(kind) = upstream_response.headers().get(header::CONTENT_TYPE) {
            response
                .headers_mut()
                .insert(header::CONTENT_TYPE, kind.clone());
        }
        Ok(response.map(|()| Body::new(Full::from(upstream_response.into_body()))))
    }
}

fn health(checked: Result<(), String>) -> Response<Body> {
    let (code, health, reason) = match checked {
        Ok(()) => (StatusCode::OK, "true", String::new()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, "false", reason),
    };
    let reason = serde_json::Value::from(reason);
    text(
        code,
        format!("{{\"health\":\"{health}\",\"reason\":{reason}}}"),
    )
}

fn text(code: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::from(text)));
    *response.status_mut() = code;
    let kind = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}
