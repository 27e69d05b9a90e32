//! A temporary HTTP server that serves health probes on the metrics listeners during startup.
//!
//! It has its own thread, because recovering a large database blocks the main thread for minutes.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_net::rt::{Bound, ConnectionLimit, JoinSet, Listener, Remote, Stream, Timer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::watch;
use tracing::debug;

use super::client_security::ClientTls;
use super::listeners::ClientListener;
use crate::host::priority::ThreadPriority;
use crate::host::{Runtime, Thread};
use crate::http::starting;
use crate::io::Traffic;
use crate::io::handshakes::{HANDSHAKE_RECORD, ListenerTls};
use crate::vitals::Vitals;

/// The maximum time that the startup server spends serving one connection, such as a health probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The handle of the startup server's thread.
pub(super) struct StartupServer {
    closing: watch::Sender<bool>,
    thread: Thread,
}

impl StartupServer {
    /// Starts serving on the TCP metrics listeners. Returns `None` if there are none.
    pub(super) fn open(
        listeners: &[ClientListener],
        limit: &ConnectionLimit,
        security: Option<&ClientTls>,
        vitals: &Arc<Vitals>,
    ) -> io::Result<Option<Self>> {
        let mut sockets = Vec::new();
        for listener in listeners {
            // Skip Unix sockets. The startup server uses a clone of each listener, and dropping a
            // Unix listener removes its socket file.
            if let (Traffic::Metrics, Bound::Tcp(socket)) = (listener.traffic, &listener.bound) {
                let tls = security.filter(|_| listener.is_secure);
                let tls = tls.map(|tls| tls.listener_tls(listener.traffic, listener.is_plain));
                sockets.push((socket.try_clone()?, tls));
            }
        }
        if sockets.is_empty() {
            return Ok(None);
        }
        let (closing, closed) = watch::channel(false);
        let (vitals, limit) = (Arc::clone(vitals), limit.clone());
        let thread = Runtime::new()?.start("reception", ThreadPriority::Normal, move || async move {
            let mut acceptors = JoinSet::new();
            for (socket, tls) in sockets {
                match Listener::adopt(Bound::Tcp(socket)) {
                    Ok(socket) => {
                        _ = acceptors.spawn(accept_probes(
                            socket,
                            limit.clone(),
                            tls,
                            Arc::clone(&vitals),
                            closed.clone(),
                        ))
                    }
                    Err(error) => {
                        debug!(%error, "cannot serve health probes on this listener during startup")
                    }
                }
            }
            while acceptors.join_next().await.is_some() {}
        })?;
        Ok(Some(Self { closing, thread }))
    }

    /// Stops the thread, after waiting briefly for any health probes that are in progress. The
    /// listening sockets stay open, so that the regular server can reuse them after startup.
    pub(super) async fn close(self) {
        self.closing.send_replace(true);
        self.thread.join().await;
    }
}

async fn accept_probes(
    socket: Listener,
    limit: ConnectionLimit,
    tls: Option<ListenerTls>,
    vitals: Arc<Vitals>,
    mut closing: watch::Receiver<bool>,
) {
    let mut probes = JoinSet::new();
    loop {
        let (stream, remote, permit) = tokio::select! {
            accepted = limit.accept(&socket) => accepted,
            Some(_) = probes.join_next() => continue,
            _ = closing.wait_for(|closing| *closing) => break,
        };
        let (tls, vitals) = (tls.clone(), Arc::clone(&vitals));
        probes.spawn(async move {
            // A connection that times out is dropped, and the client can retry its health probe.
            let _ = tokio::time::timeout(
                PROBE_TIMEOUT,
                serve_connection(stream, remote, tls, &vitals),
            )
            .await;
            drop(permit);
        });
    }
    let drained = async { while probes.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(Duration::from_millis(100), drained).await;
}

async fn serve_connection(
    mut stream: Stream,
    remote: Remote,
    tls: Option<ListenerTls>,
    vitals: &Vitals,
) -> io::Result<()> {
    let first = [stream.read_u8().await?];
    // Replay the byte that was read to detect TLS.
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(io::Cursor::new(first).chain(reader), writer);
    match tls {
        Some(ListenerTls { tls, is_mixed, .. }) if !is_mixed || first[0] == HANDSHAKE_RECORD => {
            let address = remote.address().map(|address| address.ip());
            serve_http(tls.accept(stream, address).await?.stream, vitals).await;
        }
        _ => serve_http(stream, vitals).await,
    }
    Ok(())
}

/// Serves a single request without keep-alive, so that the next health probe has to open a new
/// connection. Once startup is complete, new connections reach the regular server instead of this
/// temporary one.
async fn serve_http(stream: impl AsyncRead + AsyncWrite + Unpin, vitals: &Vitals) {
    let service = service_fn(|request: Request<Incoming>| async move {
        Ok::<_, Infallible>(starting::handle(vitals, request.uri().path()))
    });
    let served = http1::Builder::new()
        .timer(Timer::new())
        .header_read_timeout(PROBE_TIMEOUT)
        .keep_alive(false)
        // Keep serving a client that has closed its sending side. Responses are immediate, so there
        // is no pending work to cancel on EOF.
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        debug!(%error, "health probe connection closed with an error");
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, SocketAddr, TcpStream as Client};

    use super::*;
    use crate::config::Url;
    use crate::vitals::Phase;

    fn get(address: SocketAddr, path: &str) -> String {
        let mut stream = Client::connect(address).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        // Half-close the connection, as `nc -N` does.
        let _ = stream.shutdown(Shutdown::Write);
        let mut response = Vec::new();
        // Ignore read errors, because the server resets a connection that it rejects.
        let _ = stream.read_to_end(&mut response);
        String::from_utf8_lossy(&response).into_owned()
    }

    fn listen(is_plain: bool, is_secure: bool) -> (SocketAddr, ClientListener) {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let listener = ClientListener {
            bound: Bound::Tcp(socket),
            traffic: Traffic::Metrics,
            url: Url::parse(&format!("http://{address}")).unwrap(),
            is_plain,
            is_secure,
        };
        (address, listener)
    }

    #[tokio::test]
    async fn tls_only_listener_serves_no_plaintext_probe() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = format!("--data-dir={}", directory.path().display());
        let client_urls = "--listen-client-urls=https://127.0.0.1:1";
        let advertised = "--advertise-client-urls=https://127.0.0.1:1";
        let arguments = ["--auto-tls", &data_dir, client_urls, advertised].map(str::to_owned);
        let config = crate::config::load(&arguments, &[]).unwrap();
        let tls = crate::lifecycle::client_security::open(&config).unwrap();
        for is_plain in [true, false] {
            let (address, listener) = listen(is_plain, true);
            let (limit, vitals) = (ConnectionLimit::new("metrics", 8), Arc::default());
            let server = StartupServer::open(&[listener], &limit, tls.as_ref(), &vitals).unwrap();
            assert_eq!(get(address, "/livez").starts_with("HTTP/1.1 "), is_plain);
            server.unwrap().close().await;
        }
    }

    #[tokio::test]
    async fn probes_are_served_while_the_main_thread_is_blocked() {
        let (address, listener) = listen(true, false);
        let vitals = Arc::new(Vitals::default());
        vitals.start.enter(Phase::Log);
        let listeners = [listener];
        let limit = ConnectionLimit::new("metrics", 8);
        let server = StartupServer::open(&listeners, &limit, None, &vitals).unwrap();
        // These synchronous requests block the test's async runtime, just as recovery blocks the
        // main thread of a starting member. The startup server must respond anyway.
        assert!(get(address, "/livez").starts_with("HTTP/1.1 200 "));
        assert!(get(address, "/readyz").starts_with("HTTP/1.1 503 "));
        server.unwrap().close().await;
        let waiting = Client::connect(address).unwrap();
        let Bound::Tcp(socket) = &listeners[0].bound else {
            panic!("the test created a TCP listener");
        };
        socket.set_nonblocking(false).unwrap();
        let (_, remote) = socket.accept().unwrap();
        assert_eq!(remote, waiting.local_addr().unwrap());
    }
}
