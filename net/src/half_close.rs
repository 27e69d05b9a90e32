//! Serves HTTP/1 probes that shut down their write side after the request, as `nc -N` does.
//!
//! hyper cancels a request when it reads EOF. Its `half_close` option stops it from reading at all,
//! so an abandoned watch would leak and an abandoned lock request would still take the lock.
//! Instead, EOF is held back only until the response to a `GET` or `HEAD` request is flushed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use futures_util::task::AtomicWaker;
use http::{Method, Request};
use hyper::body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The CPU profiling endpoint. It runs for as long as the client requests, so it must be canceled
/// when the client disconnects.
const CPU_PROFILE: &str = "/debug/pprof/profile";

/// Links one connection's stream to its request handler. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct HalfClose(Arc<State>);

#[derive(Debug, Default)]
struct State {
    guards: AtomicUsize,
    /// Whether a response is ready but not yet flushed. EOF would make hyper discard the rest of
    /// it.
    needs_flush: AtomicBool,
    reader: AtomicWaker,
}

/// Holds back EOF until it is dropped and the stream is flushed.
#[derive(Debug)]
pub struct EofGuard(Arc<State>);

/// A stream whose EOF is held back while an [`EofGuard`] exists.
#[derive(Debug)]
pub struct HalfCloseStream<S> {
    stream: S,
    state: Arc<State>,
}

impl HalfClose {
    /// Wraps the connection's stream.
    pub fn wrap<S>(&self, stream: S) -> HalfCloseStream<S> {
        let state = Arc::clone(&self.0);
        HalfCloseStream { stream, state }
    }

    /// Returns a guard if `request` is served despite EOF. Call this before the handler's future is
    /// first polled, and keep the guard until the response is ready.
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

impl<S: AsyncRead + Unpin> AsyncRead for HalfCloseStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let is_eof = match &result {
            Ok(()) => buffer.filled().len() == before,
            // A TLS peer closed the connection without sending close_notify.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        };
        if is_eof {
            self.state.reader.register(context.waker());
            if self.state.guards.load(Ordering::SeqCst) > 0
                || self.state.needs_flush.load(Ordering::SeqCst)
            {
                return Poll::Pending;
            }
        }
        Poll::Ready(result)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HalfCloseStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        if self.state.needs_flush.swap(false, Ordering::SeqCst) {
            self.state.reader.wake();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(all(test, not(madsim)))]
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

    /// Sends `request` and EOF to a handler that is not ready at once. Returns the response.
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
