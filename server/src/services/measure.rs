//! What is counted of every call.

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

use crate::log::lines;
use crate::metrics::Metrics;
use crate::rpc::{MethodType, Rpc};
use crate::spans::{CallSpan, Spans};

/// One call that began.
pub(super) struct Call {
    /// If it is one that is counted, with its place among those.
    method: Option<(Rpc, usize)>,
    began: Instant,
    /// If it is traced; far away, since calls are moved.
    span: Option<Box<CallSpan>>,
}

impl Call {
    /// Counts the beginning of a call, and begins its span if there are any.
    pub(super) fn begin(
        metrics: &Metrics,
        spans: Option<&Spans>,
        rpc: Option<Rpc>,
        path: &str,
        headers: &HeaderMap,
    ) -> Self {
        let method = rpc.and_then(|rpc| Some((rpc, rpc.counted()?)));
        if let Some((rpc, index)) = method {
            let thread = metrics.thread();
            let counted = thread.method(index);
            counted.started.increment();
            let kind = match rpc.flow() {
                MethodType::Unary => {
                    counted.received.increment();
                    "unary"
                }
                MethodType::ServerStream | MethodType::BidiStream => "stream",
            };
            let version = metadata::find(headers, "client-api-version");
            thread.client_request(version.and_then(|version| version.to_str().ok()), kind);
        }
        Self {
            method,
            began: Instant::now(),
            span: spans.and_then(|spans| spans.begin(path, headers)),
        }
    }

    /// Whether it has a span.
    pub(super) fn is_traced(&self) -> bool {
        self.span.is_some()
    }

    /// Tells the service where the spans of what it does belong, if the call is traced.
    pub(super) fn mark<B>(&self, request: &mut Request<B>) {
        if let Some(span) = &self.span {
            request.extensions_mut().insert(span.inside());
        }
    }

    /// Counts the end of a call; that of a stream which has only begun is counted when it is over. A unary call that
    /// took longer than `slow` is logged.
    pub(super) fn end(
        &mut self,
        metrics: &Arc<Metrics>,
        slow: Duration,
        response: &mut Response<Body>,
    ) {
        let refused = code_in(response.headers());
        let is_known_unary = self
            .method
            .is_some_and(|(rpc, _)| rpc.flow() == MethodType::Unary);
        let is_looked_at = self.method.is_some() || self.span.is_some();
        if is_looked_at && !is_known_unary && refused.is_none() {
            let ending = Ending {
                metrics: Arc::clone(metrics),
                method: self.method.map(|(_, index)| index),
                began: self.began,
                code: None,
                span: self.span.take(),
            };
            let body = std::mem::take(response.body_mut());
            *response.body_mut() = Body::new(Counted { body, ending });
            return;
        }
        self.end_with(metrics, slow, refused.unwrap_or(0));
    }

    /// The same of a call that is over, with this code.
    pub(super) fn end_with(&mut self, metrics: &Metrics, slow: Duration, code: i32) {
        if let Some(span) = self.span.take() {
            span.end(code);
        }
        let Some((rpc, index)) = self.method else {
            return;
        };
        let thread = metrics.thread();
        let counted = thread.method(index);
        let took = self.began.elapsed();
        counted.end(code, took);
        if rpc.flow() == MethodType::Unary && took > slow {
            lines::slow_unary(&rpc.path(), took, code);
        }
        if code == 0 {
            counted.sent.increment();
        }
        if let Some(request_type) = rpc.request_type() {
            thread.request_done(request_type, code == 0, took);
        }
        if rpc == Rpc::Range {
            thread.ranges.increment();
            thread.range_done(code == 0, took);
        }
    }
}

fn code_in(headers: &HeaderMap) -> Option<i32> {
    let code = metadata::find(headers, "grpc-status")?;
    code.to_str().ok()?.parse().ok()
}

/// A stream of answers whose end is counted.
struct Counted {
    body: Body,
    ending: Ending,
}

/// Counts when it is dropped: a stream that its client leaves has no other end.
struct Ending {
    metrics: Arc<Metrics>,
    /// If it is one that is counted.
    method: Option<usize>,
    began: Instant,
    /// How it ended; none as long as it goes on.
    code: Option<i32>,
    span: Option<Box<CallSpan>>,
}

impl Drop for Ending {
    fn drop(&mut self) {
        let code = self.code.unwrap_or(Code::Cancelled as i32);
        if let Some(index) = self.method {
            let thread = self.metrics.thread();
            thread.method(index).end(code, self.began.elapsed());
        }
        if let Some(span) = self.span.take() {
            span.end(code);
        }
    }
}

impl http_body::Body for Counted {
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
                    self.ending.code = code_in(trailers);
                }
            }
            Poll::Ready(Some(Err(broken))) => self.ending.code = Some(broken.code() as i32),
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
