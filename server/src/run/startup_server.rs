//! Answers on the metrics listeners until the member itself does: reading much data keeps the main thread busy for minutes.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_net::rt::{Bound, ConnectionLimit, JoinSet, Listener, Remote, Stream};
use quorate_net::tls::ServerTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tracing::debug;

use super::listeners::ClientListener;
use crate::client_security::ClientTls;
use crate::host::{Runtime, Thread};
use crate::http::starting;
use crate::io::Traffic;
use crate::priority::ThreadPriority;
use crate::vitals::Vitals;

/// No probe needs longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The first byte of a TLS handshake.
const HANDSHAKE_RECORD: u8 = 22;

/// The thread that answers.
pub(super) struct StartupServer {
    closing: watch::Sender<bool>,
    thread: Thread,
}

impl StartupServer {
    /// Answers from now on, if there is a listener for that.
    pub(super) fn open(
        listeners: &[ClientListener],
        limit: &ConnectionLimit,
        security: Option<&ClientTls>,
        vitals: &Arc<Vitals>,
    ) -> io::Result<Option<Self>> {
        let mut sockets = Vec::new();
        for listener in listeners {
            // The listener of a Unix socket cannot be shared: its name goes with it.
            if let (Traffic::Metrics, Bound::Tcp(socket)) = (listener.traffic, &listener.bound) {
                let tls = security.filter(|_| listener.is_secure);
                let tls = tls.map(|client_tls| {
                    client_tls
                        .listener_tls(listener.traffic, listener.is_plain)
                        .tls
                });
                sockets.push((socket.try_clone()?, tls));
            }
        }
        if sockets.is_empty() {
            return Ok(None);
        }
        let (closing, closed) = watch::channel(false);
        let (vitals, limit) = (Arc::clone(vitals), limit.clone());
        let thread = Runtime::new()?.start("reception", ThreadPriority::Usual, move || async move {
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

    /// Answers what has been asked, and leaves the listeners to the member.
    pub(super) async fn close(self) {
        self.closing.send_replace(true);
        self.thread.join().await;
    }
}

async fn accept_probes(
    socket: Listener,
    limit: ConnectionLimit,
    tls: Option<ServerTls>,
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
            // A client that is too slow may ask again.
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
    stream: Stream,
    remote: Remote,
    tls: Option<ServerTls>,
    vitals: &Vitals,
) -> io::Result<()> {
    let Stream::Tcp(stream) = stream else {
        unreachable!("only TCP listeners are served during startup");
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    match tls {
        Some(tls) if first[0] == HANDSHAKE_RECORD => {
            let accepted = tls
                .accept(stream, remote.address().map(|address| address.ip()))
                .await?;
            serve_http(accepted.stream, vitals).await;
        }
        _ => serve_http(stream, vitals).await,
    }
    Ok(())
}

/// One answer a connection, so that the next question goes to the member as soon as it can.
async fn serve_http(stream: impl AsyncRead + AsyncWrite + Unpin, vitals: &Vitals) {
    let service = service_fn(|request: Request<Incoming>| async move {
        Ok::<_, Infallible>(starting::handle(vitals, request.uri().path()))
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(PROBE_TIMEOUT)
        .keep_alive(false)
        // No response waits for anything, so there is nothing to cancel on EOF.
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
        let mut stream = Client::connect(address).expect("it listens");
        write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").expect("it reads");
        // As `nc -N` does.
        stream
            .shutdown(Shutdown::Write)
            .expect("the socket is open");
        let mut serve_http = String::new();
        stream.read_to_string(&mut serve_http).expect("it answers");
        serve_http
    }

    #[tokio::test]
    async fn probes_are_served_while_the_main_thread_is_blocked() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        socket.set_nonblocking(true).expect("it can be");
        let address = socket.local_addr().expect("it is bound");
        let listener = ClientListener {
            bound: Bound::Tcp(socket),
            traffic: Traffic::Metrics,
            url: Url::parse(&format!("http://{address}")).expect("it is a URL"),
            is_plain: true,
            is_secure: false,
        };
        let vitals = Arc::new(Vitals::default());
        vitals.start.enter(Phase::Log);
        let listeners = [listener];
        let limit = ConnectionLimit::new("metrics", 8);
        let server =
            StartupServer::open(&listeners, &limit, None, &vitals).expect("there are threads");
        // This blocks the runtime of the test, as reading does.
        assert!(get(address, "/livez").starts_with("HTTP/1.1 200 "));
        assert!(get(address, "/readyz").starts_with("HTTP/1.1 503 "));
        server.expect("there is a listener").close().await;
        let waiting = Client::connect(address).expect("it still listens");
        let Bound::Tcp(socket) = &listeners[0].bound else {
            panic!("it was made so");
        };
        socket.set_nonblocking(false).expect("it can be");
        let (_, remote) = socket.accept().expect("nobody else has taken it");
        assert_eq!(remote, waiting.local_addr().expect("it is connected"));
    }
}
