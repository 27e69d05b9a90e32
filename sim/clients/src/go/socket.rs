//! A client's socket: its source address, its keepalive settings, and the time of its last read.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_net::rt::{TcpStream, dial_from};
use quorate_sim::go_client::connection::{Keepalive, PingAction, Pings};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep, timeout};

/// How often a connection looks whether a ping is due.
const PING_POLL: Duration = Duration::from_millis(50);

/// How a client opens its connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct DialOptions {
    /// The local address, which the kernel chooses by default.
    pub source: Option<IpAddr>,
    /// The keepalive settings, which are off by default.
    pub keepalive: Option<Keepalive>,
}

/// The state of a connection that decides about its pings.
#[derive(Debug)]
pub(super) struct Activity {
    opened: Instant,
    pings: Option<Mutex<Pings>>,
    calls: AtomicUsize,
}

/// Counts a call as open until it is dropped.
#[derive(Debug)]
pub(super) struct OpenCall(Arc<Activity>);

pub(super) struct Socket {
    stream: TcpStream,
    pub(super) activity: Arc<Activity>,
}

impl Socket {
    pub(super) async fn connect(address: &str, options: DialOptions) -> io::Result<Self> {
        let stream = dial_from(options.source, address).await?;
        #[cfg(all(target_os = "linux", not(madsim)))]
        socket2::SockRef::from(&stream)
            .set_tcp_user_timeout(options.keepalive.map(|it| it.timeout))?;
        let pings = options.keepalive.map(|it| Pings::new(it, Duration::ZERO));
        let activity = Arc::new(Activity {
            opened: Instant::now(),
            pings: pings.map(Mutex::new),
            calls: AtomicUsize::new(0),
        });
        Ok(Self { stream, activity })
    }
}

impl Activity {
    pub(super) fn open_call(self: &Arc<Self>) -> OpenCall {
        self.calls.fetch_add(1, Relaxed);
        OpenCall(Arc::clone(self))
    }

    /// Sends the pings that are due. Completes when the client must close the connection.
    pub(super) async fn ping_until_silent(&self, mut channel: h2::PingPong) {
        loop {
            let has_calls = self.calls.load(Relaxed) > 0;
            let poll =
                |mut pings: MutexGuard<'_, Pings>| pings.poll(self.opened.elapsed(), has_calls);
            let Some(action) = self.pings().map(poll) else {
                return std::future::pending().await;
            };
            match action {
                Some(PingAction::Close) => return,
                // This fails only while an earlier ping waits for its response, which serves too.
                Some(PingAction::Send) => drop(channel.send_ping(h2::Ping::opaque())),
                None => {}
            }
            // The socket has recorded a pong as a read. Taking it only allows the next ping.
            let pong = std::future::poll_fn(|cx| channel.poll_pong(cx));
            if timeout(PING_POLL, pong).await.is_ok() {
                sleep(PING_POLL).await;
            }
        }
    }

    fn pings(&self) -> Option<MutexGuard<'_, Pings>> {
        Some(self.pings.as_ref()?.lock().expect("no task panics"))
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Relaxed);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if let Some(mut pings) = self.activity.pings().filter(|_| result.is_ready()) {
            pings.on_read(self.activity.opened.elapsed());
        }
        result
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
