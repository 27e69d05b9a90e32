//! Records per-call gRPC metrics and trace spans, and logs slow unary calls.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Frame, SizeHint};
use quorate_net::grpc::metadata;
use tonic::body::Body;
use tonic::{Code, Status};

use super::request_stats::{self, RequestStats};
use crate::rpc::{MethodType, Rpc};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::spans::{CallSpan, CallTracer};

/// The metrics and tracing state of one gRPC call in progress.
pub(crate) struct CallTracker {
    /// The method and its index in the per-method metrics, or `None` if the method has no metrics.
    method: Option<(Rpc, usize)>,
    start: Instant,
    slow_threshold: Duration,
    /// The details of a unary call that has not ended.
    stats: Option<RequestStats>,
    /// The call's span, if it is traced. Boxed to keep this struct cheap to move.
    span: Option<Box<CallSpan>>,
}

impl CallTracker {
    /// Records the start of a call, and starts its span if tracing is enabled.
    pub(crate) fn begin(
        metrics: &Metrics,
        spans: Option<&CallTracer>,
        slow_threshold: Duration,
        rpc: Option<Rpc>,
        path: &str,
        headers: &HeaderMap,
    ) -> Self {
        let method = rpc.and_then(|rpc| Some((rpc, rpc.metrics_index()?)));
        if let Some((rpc, index)) = method {
            let thread = metrics.thread();
            let counters = thread.method(index);
            counters.started.increment();
            let kind = match rpc.method_type() {
                MethodType::Unary => {
                    counters.received.increment();
                    "unary"
                }
                MethodType::ServerStream | MethodType::BidiStream => "stream",
            };
            let version = metadata::find(headers, "client-api-version");
            thread.client_request(version.and_then(|version| version.to_str().ok()), kind);
        }
        let is_unary = method.is_some_and(|(rpc, _)| rpc.method_type() == MethodType::Unary);
        Self {
            method,
            slow_threshold,
            stats: is_unary.then(RequestStats::new),
            start: Instant::now(),
            span: spans.and_then(|spans| spans.begin(path, headers)),
        }
    }

    /// Polls the call's handler, which notes the details to log if the call is slow.
    pub(crate) fn scope<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        request_stats::collect(&mut self.stats, poll)
    }

    /// Whether this is a unary call that has not ended. If it is dropped, its client has given up.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.stats.is_some()
    }

    /// Returns whether the call has a trace span.
    pub(crate) fn is_traced(&self) -> bool {
        self.span.is_some()
    }

    /// If the call is traced, adds its trace context to the request, so that the service can create
    /// child spans.
    pub(crate) fn attach_trace<B>(&self, request: &mut Request<B>) {
        if let Some(span) = &self.span {
            request.extensions_mut().insert(span.inside());
        }
    }

    /// Records the end of a call. For a streaming response, wraps the body so that the end is
    /// recorded when the stream finishes.
    pub(crate) fn end(&mut self, metrics: &Arc<Metrics>, response: &mut Response<Body>) {
        let early_code = grpc_status(response.headers());
        let is_known_unary = self
            .method
            .is_some_and(|(rpc, _)| rpc.method_type() == MethodType::Unary);
        let is_tracked = self.method.is_some() || self.span.is_some();
        if is_tracked && !is_known_unary && early_code.is_none() {
            let guard = StreamEndGuard {
                metrics: Arc::clone(metrics),
                method: self.method.map(|(_, index)| index),
                start: self.start,
                code: None,
                span: self.span.take(),
            };
            let body = std::mem::take(response.body_mut());
            *response.body_mut() = Body::new(TrackedBody { body, guard });
            return;
        }
        self.end_with(metrics, early_code.unwrap_or(0));
    }

    /// Records that the call finished with the gRPC status `code`.
    pub(crate) fn end_with(&mut self, metrics: &Metrics, code: i32) {
        if let Some(span) = self.span.take() {
            span.end(code);
        }
        let Some((rpc, index)) = self.method else {
            return;
        };
        let thread = metrics.thread();
        let counters = thread.method(index);
        let took = self.start.elapsed();
        counters.end(code, took);
        self.log_if_slow(took, code);
        if code == 0 {
            counters.sent.increment();
        }
        if let Some(request_type) = rpc.request_type() {
            thread.request_done(request_type, code == 0, took);
        }
        if rpc == Rpc::Range {
            thread.ranges.increment();
            thread.range_done(code == 0, took);
        }
    }

    fn log_if_slow(&mut self, took: Duration, code: i32) {
        if took > self.slow_threshold
            && let (Some(stats), Some((rpc, _))) = (&self.stats, self.method)
        {
            stats.log(rpc, took, code);
        }
        self.stats = None;
    }
}

impl Drop for CallTracker {
    /// The slowest calls never finish, because their clients cancel them or their deadlines pass.
    fn drop(&mut self) {
        if self.stats.is_some() {
            self.log_if_slow(self.start.elapsed(), Code::Cancelled as i32);
        }
    }
}

fn grpc_status(headers: &HeaderMap) -> Option<i32> {
    let code = metadata::find(headers, "grpc-status")?;
    code.to_str().ok()?.parse().ok()
}

/// A streaming response body that records the call's final status.
struct TrackedBody {
    body: Body,
    guard: StreamEndGuard,
}

/// A guard that records the end of a streaming call when it is dropped. If a client abandons the
/// stream, the drop is the only sign that the call has ended.
struct StreamEndGuard {
    metrics: Arc<Metrics>,
    /// The method's index in the per-method metrics, or `None` if the method has no metrics.
    method: Option<usize>,
    start: Instant,
    /// The final gRPC status code, or `None` while the stream is open.
    code: Option<i32>,
    span: Option<Box<CallSpan>>,
}

impl Drop for StreamEndGuard {
    fn drop(&mut self) {
        let code = self.code.unwrap_or(Code::Cancelled as i32);
        if let Some(index) = self.method {
            let thread = self.metrics.thread();
            thread.method(index).end(code, self.start.elapsed());
        }
        if let Some(span) = self.span.take() {
            span.end(code);
        }
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.guard.code = grpc_status(trailers);
                }
            }
            Poll::Ready(Some(Err(error))) => self.guard.code = Some(error.code() as i32),
            Poll::Ready(None) | Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
