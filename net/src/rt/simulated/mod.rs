//! Runtime features that madsim-tokio lacks: realistic TCP sockets, `JoinSet` and hyper's timer.
//!
//! The sockets model backpressure, half-close, resets and connections that silently drop all data.
//! This module is built only with `--cfg madsim`. madsim itself provides time, tasks, network links
//! and latency.

mod net;
mod tasks;

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

pub use self::net::{
    End, Events, Observed, TcpListener, TcpStream, give_up_silent, links, observe, reset, silence,
};
pub use self::tasks::JoinSet;
pub use super::dial;
use super::{ListenOptions, Listener, Stream};

/// A bound listening socket. A simulated listener is not tied to a runtime.
pub type Bound = Listener;

/// A connection that is moving between threads. A simulated stream is not tied to a runtime.
pub type Detached = Stream;

/// Any simulated task can use any stream.
pub(crate) type MovableStream = Stream;

impl Listener {
    /// Fails, because the simulated network has no socket files.
    pub fn unix(_: &Path) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns `bound` unchanged.
    pub fn adopt(bound: Bound) -> io::Result<Self> {
        Ok(bound)
    }

    /// Returns a listener for the same socket. Dropping it leaves the socket open.
    pub fn share(&self) -> io::Result<Self> {
        let Self::Tcp(listener) = self;
        Ok(Self::Tcp(listener.clone()))
    }

    /// Returns the listening address, for display.
    pub fn local_address(&self) -> io::Result<String> {
        let Self::Tcp(listener) = self;
        Ok(listener.local_addr()?.to_string())
    }
}

impl Stream {
    /// Shuts down the write half of the connection.
    pub fn shutdown_write(&self) -> io::Result<()> {
        let Self::Tcp(stream) = self;
        stream.shutdown_write()
    }
}

/// Returns `stream` unchanged.
pub fn detach(stream: Stream) -> io::Result<Detached> {
    Ok(stream)
}

pub use self::detach as attach;

/// Binds `host:port`. A simulated socket has no options.
pub async fn bind_tcp(host_port: &str, _: ListenOptions) -> io::Result<Bound> {
    Ok(TcpListener::bind(host_port).await?.into())
}

/// Connects to `host:port`. Fails if `local` is set, because madsim cannot choose a source address.
pub async fn dial_from(local: Option<IpAddr>, address: &str) -> io::Result<TcpStream> {
    match local {
        Some(_) => Err(io::ErrorKind::Unsupported.into()),
        None => TcpStream::connect(address).await,
    }
}

pub(crate) async fn dial_unix(_: impl AsRef<Path>) -> io::Result<Stream> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) use self::dial_unix as dial_unix_name;

/// Shuts down the write half of the connection.
pub fn shutdown_write(stream: &Stream) -> io::Result<()> {
    stream.shutdown_write()
}

/// Does nothing, because a simulated socket has a small send buffer.
pub fn limit_unsent_bytes(_: &TcpStream) {}

/// Error returned by [`timeout_at`] when the deadline passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

/// Awaits `future`, or fails if `deadline` passes first.
pub async fn timeout_at<F: Future>(deadline: Instant, future: F) -> Result<F::Output, Elapsed> {
    let left = deadline.saturating_duration_since(Instant::now());
    tokio::time::timeout(left, future)
        .await
        .map_err(|_| Elapsed)
}

/// hyper executor that spawns futures as madsim tasks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Executor;

impl Executor {
    /// Creates an executor.
    pub fn new() -> Self {
        Self
    }
}

impl<F> hyper::rt::Executor<F> for Executor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        tokio::task::spawn(future);
    }
}

/// A timer for the `hyper` HTTP library that uses simulated time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timer;

impl Timer {
    /// Creates a timer.
    pub fn new() -> Self {
        Self
    }
}

impl hyper::rt::Timer for Timer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(Sleep(Box::pin(tokio::time::sleep(duration))))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(Sleep(Box::pin(tokio::time::sleep_until(deadline))))
    }
}

struct Sleep(Pin<Box<tokio::time::Sleep>>);

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}

impl hyper::rt::Sleep for Sleep {}
