//! The proxy between the client and one member. It terminates TLS and HTTP, so that it can record
//! each message and let the fault injector act on it.

mod forward;
mod wire;

use std::path::PathBuf;
use std::sync::Arc;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use quorate_net::tls::ServerTls;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::{TcpStream, UnixStream};

use self::forward::Upstream;
use crate::injector::Injector;
use crate::port::Port;
use crate::state::Block;

/// The number of bytes in each direction that a blackholed connection absorbs.
const BUFFER_BYTES: usize = 64 * 1024;

/// Forwards the connections on `port` to `member`. While the member is down, the port refuses
/// connections, which tells a client that its request was not sent.
pub(crate) async fn serve(
    injector: Arc<Injector>,
    mut port: Port,
    member: usize,
    tls: Option<ServerTls>,
) {
    loop {
        tokio::select! {
            biased;
            () = injector.state.wait_down(member, true) => {
                port.close();
                injector.state.wait_down(member, false).await;
            }
            client = port.accept() => {
                tokio::spawn(connection(injector.clone(), client, member, tls.clone()));
            }
        }
    }
}

/// Forwards the connections on `port` to a member's `socket`, without recording or delaying them.
pub(crate) async fn serve_direct(mut port: Port, socket: PathBuf, tls: Option<ServerTls>) {
    loop {
        let (mut client, socket, tls) = (port.accept().await, socket.clone(), tls.clone());
        tokio::spawn(async move {
            let mut member = UnixStream::connect(socket).await.ok()?;
            let Some(tls) = tls else {
                return copy_bidirectional(&mut client, &mut member).await.ok();
            };
            let mut client = tls.accept(client, None).await.ok()?.stream;
            copy_bidirectional(&mut client, &mut member).await.ok()
        });
    }
}

async fn connection(
    injector: Arc<Injector>,
    client: TcpStream,
    member: usize,
    tls: Option<ServerTls>,
) {
    let state = injector.state.clone();
    let stream = UnixStream::connect(injector.cluster.client_socket(member)).await;
    let Ok(stream) = stream else { return };
    let link = state.link(member);
    let (outer, inner) = tokio::io::duplex(BUFFER_BYTES);
    let (from_client, to_client) = client.into_split();
    let (from_http, to_http) = tokio::io::split(outer);
    let upstream = Arc::new(Upstream::new(injector, link.clone(), stream));
    let http = async {
        let Some(tls) = tls else {
            return serve_http(inner, upstream).await;
        };
        if let Ok(accepted) = tls.accept(inner, None).await {
            serve_http(accepted.stream, upstream).await;
        }
    };
    // During a blackhole the proxy still reads and records requests, but sends nothing, not even
    // TLS handshakes or replies to pings.
    let blocks = [Block::Clients(member)];
    let serving = async {
        tokio::join!(state.relay(from_client, to_http, &[]), http);
        // The connection stays open until the last response bytes have been relayed.
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = link.broken.cancelled() => {}
        () = state.relay(from_http, to_client, &blocks) => {}
        () = serving => {}
    }
    if let Some(index) = link.index {
        state.trace().connections[index].closed = Some(state.now());
    }
}

async fn serve_http(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, to: Arc<Upstream>) {
    let service = service_fn(move |request| to.clone().forward(request));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    // The member enforces its own limits.
    builder
        .http2()
        .max_concurrent_streams(None)
        .max_pending_accept_reset_streams(1 << 14)
        .max_header_list_size(1 << 20);
    let io = TokioIo::new(io);
    let _ = builder.serve_connection_with_upgrades(io, service).await;
}
