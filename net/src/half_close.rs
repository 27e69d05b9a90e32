//! Serves HTTP/1 health checks from clients that close their write side after sending the request,
//! as `nc -N` does.
//!
//! By default, hyper cancels a request when it reads EOF, so such a client would get no response.
//! hyper's `half_close` option avoids that by not reading during a request, but hyper then also
//! misses real disconnects. A disconnected client's watch would leak, and its lock request would
//! still take the lock.
//!
//! This module therefore does not use that option. Instead, it hides EOF from hyper during `GET`
//! and `HEAD` requests only, until the response has been flushed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use http::{Method, Request};
use hyper::body::Body;
use quorate_client::socket::{Intercepted, Interceptor};

/// The path of the CPU profiling endpoint. Unlike other `GET` requests, a profiling request is
/// canceled when the client closes its write side (EOF). The client chooses the profile's duration,
/// so an abandoned request could otherwise run for a long time.
const CPU_PROFILE: &str = "/debug/pprof/profile";

/// Keeps hyper from canceling a request when the client half-closes the connection. A request
/// handler uses this type to hide the client's EOF from hyper until the response is flushed. Each
/// connection has one `HalfClose`, whose clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct HalfClose(Arc<State>);

#[derive(Debug, Default)]
struct State {
    guards: AtomicUsize,
    /// Whether a response is ready but not yet flushed. If hyper read EOF in this state, it would
    /// discard the unsent part of the response.
    needs_flush: AtomicBool,
    reader: AtomicWaker,
}

/// Hides a connection's EOF from hyper until this guard is dropped and the response is flushed.
#[derive(Debug)]
pub struct EofGuard(Arc<State>);

/// A stream whose EOF is held back while an [`EofGuard`] exists.
pub type HalfCloseStream<S> = Intercepted<S, HalfClose>;

impl HalfClose {
    /// Wraps the connection's stream, so that its EOF is held back while an `EofGuard` exists.
    pub fn wrap<S>(&self, stream: S) -> HalfCloseStream<S> {
        Intercepted::new(stream, self.clone())
    }

    /// Returns a guard that hides the connection's EOF from hyper, so that `request` is served even
    /// if the client shuts down its write side. Only `GET` and `HEAD` requests without a body get a
    /// guard, and CPU profile requests never do.
    ///
    /// Call this before the handler's future is first polled, and keep the guard until the response
    /// is ready.
    pub fn guard(&self, request: &Request<impl Body>) -> Option<EofGuard> {
        let is_probe = matches!(*request.method(), Method::GET | Method::HEAD)
            && request.body().is_end_stream()
            && request.uri().path() != CPU_PROFILE;
        is_probe.then(|| {
            self.0.guards.fetch_add(1, Ordering::SeqCst);
            EofGuard(Arc::clone(&self.0))
        })
    }
}

impl Drop for EofGuard {
    fn drop(&mut self) {
        self.0.needs_flush.store(true, Ordering::SeqCst);
        self.0.guards.fetch_sub(1, Ordering::SeqCst);
        self.0.reader.wake();
    }
}

impl Interceptor for HalfClose {
    fn on_read(&mut self, context: &Context<'_>, read: Result<usize, &io::Error>) -> Poll<()> {
        let is_eof = match read {
            Ok(bytes) => bytes == 0,
            // rustls returns this error if the client closes the connection without sending
            // `close_notify`.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        };
        let state = &self.0;
        if is_eof {
            state.reader.register(context.waker());
            if state.guards.load(Ordering::SeqCst) > 0 || state.needs_flush.load(Ordering::SeqCst) {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    fn on_flush(&mut self) {
        if self.0.needs_flush.swap(false, Ordering::SeqCst) {
            self.0.reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use http_body_util::Full;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const BODY_BYTES: usize = 100_000;

    /// Sends `request` and then EOF to a server whose handler yields once before it responds.
    /// Returns everything that the server writes.
    async fn exchange(request: &str) -> String {
        let (mut client, server) = tokio::io::duplex(1024);
        client.write_all(request.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let half_close = HalfClose::default();
        let stream = TokioIo::new(half_close.wrap(server));
        let service = service_fn(|request| {
            let guard = half_close.guard(&request);
            async move {
                let _guard = guard;
                tokio::task::yield_now().await;
                let body = Full::new(Bytes::from(vec![b'#'; BODY_BYTES]));
                Ok::<_, Infallible>(http::Response::new(body))
            }
        });
        let served = http1::Builder::new().serve_connection(stream, service);
        let mut response = String::new();
        let (_, read) = tokio::join!(served, client.read_to_string(&mut response));
        read.unwrap();
        response
    }

    #[tokio::test]
    async fn a_half_closed_probe_gets_its_whole_response() {
        for version in ["1.0", "1.1"] {
            let response = exchange(&format!("GET /livez HTTP/{version}\r\n\r\n")).await;
            assert_eq!(response.matches('#').count(), BODY_BYTES, "{version}");
        }
    }

    #[tokio::test]
    async fn eof_cancels_requests_that_may_wait_indefinitely() {
        for request in [
            "POST /v3/lock/lock HTTP/1.1\r\n\r\n",
            "GET /debug/pprof/profile?seconds=600 HTTP/1.1\r\n\r\n",
        ] {
            assert_eq!(exchange(request).await, "", "{request}");
        }
    }
}
