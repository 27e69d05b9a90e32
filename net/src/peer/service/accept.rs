//! Accepts connections on a peer listener and serves HTTP/1 on them.

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use http::{HeaderValue, Request, Response};
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tracing::debug;

use super::PeerBody;
use crate::half_close::HalfClose;
use crate::peer::endpoint::Connection;
use crate::peer::limits::IO_TIMEOUT;
use crate::peer::runtimes::run_on;
use crate::peer::security::PeerTls;
use crate::rejections::{ConnectionLog, HTTP1_HEADERS_MAX, RejectionLog};
use crate::rt::{ConnectionLimit, JoinSet, Listener, Timer};

/// Above this share of a listener's limit, a connection closes after its response. Peers would
/// otherwise keep every place in their pools, and a new Raft stream or renewal would wait for one.
/// TLS connections stay open: a handshake for each request would itself keep the port full.
const POOLED_SHARE_MAX: f64 = 0.8;

/// The rejection log and the limit of the listener that accepted a connection.
pub(super) struct Accepted {
    log: ConnectionLog,
    /// The limit of a listener without TLS.
    limit: Option<ConnectionLimit>,
}

/// A peer listener and its settings.
pub(super) struct Acceptor {
    pub(super) listener: Listener,
    pub(super) tls: Option<PeerTls>,
    /// The runtime for the TLS handshakes.
    pub(super) handshakes: Handle,
    pub(super) connections_max: usize,
    pub(super) write_timeout: Duration,
}

impl Acceptor {
    /// Passes each authenticated connection to `serve`. Dropping the future closes them all.
    pub(super) async fn run<F>(
        self,
        serve: impl Fn(Connection, Accepted) -> F + Clone + Send + 'static,
    ) where
        F: Future<Output = ()> + Send,
    {
        let limit = ConnectionLimit::new("peer", self.connections_max);
        let rejections = RejectionLog::for_peers();
        let mut connections = JoinSet::new();
        loop {
            let (stream, remote, permit) = tokio::select! {
                Some(_) = connections.join_next() => continue,
                accepted = limit.accept(&self.listener) => accepted,
            };
            if let Err(error) = stream.set_peer_options() {
                debug!(%error, "peer connection closed");
                continue;
            }
            let (serve, tls, write_timeout) = (serve.clone(), self.tls.clone(), self.write_timeout);
            let (log, limit) = (rejections.of(remote), tls.is_none().then(|| limit.clone()));
            let handshakes = self.handshakes.clone();
            connections.spawn(async move {
                let connection = match tls {
                    None => Connection::new(stream, write_timeout),
                    Some(tls) => {
                        let log = log.clone();
                        let handshake = async move { tls.accept(stream, remote, &log).await };
                        let secured = run_on(&handshakes, handshake).await.flatten();
                        secured.map(|it| Connection::from_boxed(it, write_timeout))
                    }
                };
                // `PeerTls::accept` has already logged a failed handshake.
                if let Ok(connection) = connection {
                    serve(connection, Accepted { log, limit }).await;
                }
                drop(permit);
            });
        }
    }
}

/// Serves one connection with `handle` until it closes. Once the connection carries a Raft stream,
/// it moves to the runtime `streams`.
pub(super) async fn serve_http<F>(
    connection: Connection,
    accepted: Option<Accepted>,
    streams: Handle,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'static,
) where
    F: Future<Output = Response<PeerBody>> + Send + 'static,
{
    let (log, limit) = accepted.map_or((None, None), |it| (Some(it.log), it.limit));
    let half_close = HalfClose::default();
    let connection = TokioIo::new(half_close.wrap(connection));
    let stream_opened = Arc::new(Notify::new());
    let on_stream = Arc::clone(&stream_opened);
    let handler = service_fn(move |request| {
        let (guard, response) = (half_close.guard(&request), handle(request));
        let (on_stream, limit) = (Arc::clone(&on_stream), limit.clone());
        async move {
            let _guard = guard;
            let mut response = response.await;
            if let Either::Right(_stream) = response.body() {
                on_stream.notify_one();
            } else if limit.is_some_and(|it| it.usage() > POOLED_SHARE_MAX) {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let serving = http1::Builder::new()
        .timer(Timer::new())
        .max_headers(HTTP1_HEADERS_MAX)
        .header_read_timeout(IO_TIMEOUT)
        .serve_connection(connection, handler);
    let mut serving = Box::pin(serving);
    let served = tokio::select! {
        biased;
        served = &mut serving => served,
        () = stream_opened.notified() => {
            // The connection must close with its stream, so that no other request runs there.
            serving.as_mut().graceful_shutdown();
            run_on(&streams, serving).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = served {
        debug!(%error, "peer connection closed");
        if let Some(log) = log {
            log.on_http1_error(&error);
        }
    }
}
