//! Accepts connections on a peer listener and serves HTTP/1 on them.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tracing::debug;

use super::PeerBody;
use crate::half_close::HalfClose;
use crate::peer::endpoint::Connection;
use crate::peer::limits::IO_TIMEOUT;
use crate::peer::security::PeerTls;
use crate::rejections::{ConnectionLog, HTTP1_HEADERS_MAX, RejectionLog};
use crate::rt::{ConnectionLimit, JoinSet, Listener, Timer};

/// A peer listener and its settings.
pub(super) struct Acceptor {
    pub(super) listener: Listener,
    pub(super) tls: Option<PeerTls>,
    pub(super) connections_max: usize,
    pub(super) write_timeout: Duration,
}

impl Acceptor {
    /// Passes each authenticated connection to `serve`. Dropping the future closes them all.
    pub(super) async fn run<F>(
        self,
        serve: impl Fn(Connection, ConnectionLog) -> F + Clone + Send + 'static,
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
            let log = rejections.of(remote);
            connections.spawn(async move {
                let connection = match tls {
                    None => Connection::new(stream, write_timeout),
                    Some(tls) => tls
                        .accept(stream, remote, &log)
                        .await
                        .map(|secured| Connection::from_boxed(secured, write_timeout)),
                };
                // `PeerTls::accept` has already logged a failed handshake.
                if let Ok(connection) = connection {
                    serve(connection, log).await;
                }
                drop(permit);
            });
        }
    }
}

/// Serves one connection with `handle` until it closes.
pub(super) async fn serve_http<F>(
    connection: Connection,
    log: Option<ConnectionLog>,
    handle: impl Fn(Request<Incoming>) -> F,
) where
    F: Future<Output = Response<PeerBody>>,
{
    let half_close = HalfClose::default();
    let handler = service_fn(|request| {
        let (guard, response) = (half_close.guard(&request), handle(request));
        async move {
            let _guard = guard;
            Ok::<_, Infallible>(response.await)
        }
    });
    let served = http1::Builder::new()
        .timer(Timer::new())
        .max_headers(HTTP1_HEADERS_MAX)
        .header_read_timeout(IO_TIMEOUT)
        .serve_connection(TokioIo::new(half_close.wrap(connection)), handler)
        .await;
    if let Err(error) = served {
        debug!(%error, "peer connection closed");
        if let Some(log) = log {
            log.on_http1_error(&error);
        }
    }
}
