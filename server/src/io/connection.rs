//! Serves one client connection, after detecting its HTTP version from the first bytes.
//!
//! ```text
//! 24-byte HTTP/2 preface ──► HTTP/2: gRPC services and HTTP endpoints
//! anything else          ──► HTTP/1: HTTP endpoints
//! ```
//!
//! Invalid input from a client closes only that client's connection.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{Either, select};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_net::half_close::HalfClose;
use quorate_net::rejections::{ConnectionLog, HTTP1_HEADERS_MAX};
use quorate_net::rt::{Remote, Stream, Timer};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;
use tonic::body::Body;
use tracing::debug;

use super::{ClientIdentity, ConnectionSetup, Traffic, endpoints, http2};
use crate::admission::{accounting, holder};
use crate::event_loop::{CoalescingStream, scheduler};
use crate::http::gateway::websocket::UpgradeSlot;
use crate::services::Services;

/// The connection preface that every HTTP/2 client sends first.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The initial buffer size for protocol detection. It fits the preface and the first frames, or a
/// short HTTP/1 request.
const SNIFF_BUFFER_BYTES: usize = 512;

/// How long a client may take to send its first bytes or its HTTP/1 headers, as in etcd 3.7.
const HEADER_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum total size of HTTP/1 headers, as in Go. It bounds the memory held by a client that
/// never finishes them.
const HTTP1_HEADER_BYTES_MAX: usize = (1 << 20) + 4096;

/// Serves a client until it disconnects or `closing` becomes true.
pub(super) async fn serve(
    stream: Stream,
    remote: Remote,
    kind: Traffic,
    setup: ConnectionSetup,
    services: Arc<Services>,
    closing: watch::Receiver<bool>,
) {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(
            remote = %remote,
            error = %error,
            "cannot set TCP_NODELAY; dropping the client connection"
        );
        return;
    }
    let ConnectionSetup {
        read_ahead,
        session,
        identity,
        permit,
    } = setup;
    let mut io = CoalescingStream::new(services.event_loop().clone(), stream, session, permit);
    let sniffed = tokio::time::timeout(HEADER_TIMEOUT, sniff(&mut io, &read_ahead)).await;
    let (read_ahead, is_http2) = match sniffed {
        Ok(Ok(sniffed)) => sniffed,
        Ok(Err(error)) => {
            debug!(
                remote = %remote,
                error = %error,
                "client connection failed before its first request"
            );
            return;
        }
        Err(_) => return,
    };
    let io = io.unread(read_ahead, is_http2);
    let log = services.rejections.of(remote);
    // Box the protocol futures to keep the task of an idle connection small.
    let result = if is_http2 {
        let served = Box::pin(http2::serve(io, log, kind, identity, services, closing));
        served.await.map_err(|error| error.to_string())
    } else {
        let served = Box::pin(serve_http1(io, log, kind, identity, services, closing));
        match holder::run(served).await {
            Ok(served) => served.map_err(|error| error.to_string()),
            Err(reclaimed) => Err(reclaimed.to_string()),
        }
    };
    if let Err(error) = result {
        debug!(remote = %remote, error = %error, "client connection closed with an error");
    }
}

/// Reads from `stream` until the protocol is known. `read_ahead` holds the bytes that were already
/// read from the connection. Returns all bytes read so far, including `read_ahead`, and whether the
/// protocol is HTTP/2.
async fn sniff(
    stream: &mut (impl AsyncRead + Unpin),
    read_ahead: &[u8],
) -> std::io::Result<(Bytes, bool)> {
    let mut first = BytesMut::with_capacity(SNIFF_BUFFER_BYTES);
    first.extend_from_slice(read_ahead);
    loop {
        if stream.read_buf(&mut first).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let compared = first.len().min(HTTP2_PREFACE.len());
        if first[..compared] != HTTP2_PREFACE[..compared] {
            return Ok((first.freeze(), false));
        }
        if compared == HTTP2_PREFACE.len() {
            return Ok((first.freeze(), true));
        }
    }
}

async fn serve_http1(
    io: CoalescingStream,
    log: ConnectionLog,
    kind: Traffic,
    identity: ClientIdentity,
    services: Arc<Services>,
    mut closing: watch::Receiver<bool>,
) -> Result<(), hyper::Error> {
    let (identity, services) = (&identity, &services);
    let upgrade_slot = UpgradeSlot::default();
    let half_close = HalfClose::default();
    let connection = http1::Builder::new()
        .timer(Timer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_headers(HTTP1_HEADERS_MAX)
        .max_buf_size(HTTP1_HEADER_BYTES_MAX)
        .serve_connection(
            TokioIo::new(half_close.wrap(io)),
            service_fn(|mut request: http::Request<Incoming>| {
                accounting::count_request(request.headers());
                let guard = half_close.guard(&request);
                // A handler that upgrades the connection stores its WebSocket in the slot.
                request.extensions_mut().insert(upgrade_slot.clone());
                let request = request.map(Body::new);
                async move {
                    let _guard = guard;
                    let response = endpoints::serve(kind, identity, services, request).await;
                    // The scheduler gives priority to connections that have made an RPC. Count this
                    // request only after serving it, so that a client cannot gain that priority by
                    // sending headers without a body.
                    scheduler::count_call(services.event_loop());
                    Ok::<_, Infallible>(response)
                }
            }),
        )
        .with_upgrades();
    let mut connection = pin!(connection);
    let served = {
        let closing = pin!(closing.wait_for(|closing| *closing));
        match select(connection.as_mut(), closing).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    };
    let Some(result) = served else {
        connection.as_mut().graceful_shutdown();
        return connection.await;
    };
    if let Some(websocket) = upgrade_slot.take() {
        let closing = pin!(closing.wait_for(|closing| *closing));
        select(pin!(websocket.run()), closing).await;
    }
    result.inspect_err(|error| log.on_http1_error(error))
}
