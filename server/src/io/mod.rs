//! The IO threads: those that carry the clients' connections.
//!
//! Each has an event loop. A connection belongs to one thread for its life; new ones go to the thread with the fewest.
//! This module never decides what a request means (`services` does) and never touches the node but through the batches
//! of the event loop.

mod connection;
mod endpoints;
mod exchange;
#[cfg(not(madsim))]
pub mod handshakes;
mod http2;
pub mod listener;
mod streams;
pub use crate::compat::io::*;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_net::rt::{self, ConnectionPermit, Detached, JoinSet, Remote};
use tokio::sync::{mpsc, watch};
use tracing::warn;

use crate::accounting;
pub use crate::event_loop::LoopParts;
use crate::event_loop::{EventLoop, TlsSession, scheduler};
use crate::host::{Runtime, Thread};
pub use crate::mailbox;
use crate::priority::ThreadPriority;
use crate::services::Services;

/// The names that these had before.
pub use self::IoThread as IoCore;
pub use LoopParts as CoreParts;

/// How long connections may take to end once the server closes.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Connections that wait to enter a thread; more wait in the operating system's queue, which costs the least.
const ACCEPT_QUEUE_MAX: usize = 64;

/// One accepted connection on its way to its thread.
#[derive(Debug)]
struct AcceptedConnection {
    stream: Detached,
    remote: Remote,
    kind: Traffic,
    setup: ConnectionSetup,
}

/// What is known of a connection before its thread has it; by default nothing, in plain text.
#[derive(Debug, Default)]
struct ConnectionSetup {
    /// Bytes that were read to see what it is.
    read_ahead: Bytes,
    /// Its keys, after a handshake.
    session: Option<TlsSession>,
    identity: ClientIdentity,
    /// Counts the connection against its listener's limit.
    permit: Option<ConnectionPermit>,
}

/// The other end's identity, by its handshake.
#[derive(Clone, Debug, Default)]
struct ClientIdentity {
    /// Whether there was one.
    is_secure: bool,
    /// The user that the client's certificate names.
    user: Option<Arc<str>>,
}

/// What a listener carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// gRPC and the HTTP pages on one port.
    GrpcAndHttp,
    /// gRPC alone: there is another port for HTTP.
    Grpc,
    /// The HTTP pages alone.
    Http,
    /// The pages of `--listen-metrics-urls` alone.
    Metrics,
}

/// Where connections enter an IO thread.
#[derive(Clone, Debug)]
pub struct IoThreadSender {
    connections: mpsc::Sender<AcceptedConnection>,
    /// Connections that the thread carries now.
    live: Arc<AtomicUsize>,
}

/// The handle of one running IO thread.
#[derive(Debug)]
pub struct IoThread {
    entry: IoThreadSender,
    closing: watch::Sender<bool>,
    thread: Thread,
}

impl IoThread {
    /// Starts a thread.
    pub fn start(number: usize, parts: LoopParts) -> std::io::Result<Self> {
        let (connections, accepted) = mpsc::channel(ACCEPT_QUEUE_MAX);
        let (closing, closing_receiver) = watch::channel(false);
        let live = Arc::new(AtomicUsize::new(0));
        let thread = Runtime::new()?.start(&format!("io-{number}"), ThreadPriority::Usual, {
            let live = Arc::clone(&live);
            move || run(parts, accepted, live, closing_receiver)
        })?;
        Ok(Self {
            entry: IoThreadSender { connections, live },
            closing,
            thread,
        })
    }

    /// Where its connections enter.
    pub fn entry(&self) -> IoThreadSender {
        self.entry.clone()
    }

    /// Ends the connections and the thread.
    pub async fn close(self) {
        self.closing.send_replace(true);
        self.thread.join().await;
    }
}

/// Gives a connection to the thread with the fewest; waits while too many wait there already.
pub async fn assign(threads: &[IoThreadSender], stream: Detached, remote: Remote, kind: Traffic) {
    dispatch(threads, stream, remote, kind, ConnectionSetup::default()).await;
}

/// Like [`assign`], and keeps `permit` until the socket is closed.
pub(crate) async fn assign_with_permit(
    threads: &[IoThreadSender],
    stream: Detached,
    remote: Remote,
    kind: Traffic,
    permit: ConnectionPermit,
) {
    let setup = ConnectionSetup {
        permit: Some(permit),
        ..ConnectionSetup::default()
    };
    dispatch(threads, stream, remote, kind, setup).await;
}

/// Gives a connection that has begun to the thread with the fewest.
async fn dispatch(
    threads: &[IoThreadSender],
    stream: Detached,
    remote: Remote,
    kind: Traffic,
    setup: ConnectionSetup,
) {
    let thread = threads
        .iter()
        .min_by_key(|thread| thread.live.load(Ordering::Relaxed))
        .expect("there is a thread");
    thread.live.fetch_add(1, Ordering::Relaxed);
    // A thread that has ended drops the connection: the server is going down.
    let accepted = AcceptedConnection {
        stream,
        remote,
        kind,
        setup,
    };
    let _ = thread.connections.send(accepted).await;
}

async fn run(
    parts: LoopParts,
    accepted: mpsc::Receiver<AcceptedConnection>,
    live: Arc<AtomicUsize>,
    closing: watch::Receiver<bool>,
) {
    let event_loop = EventLoop::new(parts);
    let tick = tokio::spawn(event_loop.clone().tick_forever());
    let count = tokio::spawn(event_loop.clone().refresh_metrics_forever());
    serve_connections(event_loop, accepted, &live, closing).await;
    count.abort();
    tick.abort();
}

/// Starts a task for each connection until there are no more, then waits a little for the last to end.
async fn serve_connections(
    event_loop: EventLoop,
    mut accepted: mpsc::Receiver<AcceptedConnection>,
    live: &Arc<AtomicUsize>,
    closing: watch::Receiver<bool>,
) {
    let services = Arc::new(Services::new(event_loop.clone()));
    let mut tasks = JoinSet::new();
    let mut closed = closing.clone();
    loop {
        let AcceptedConnection {
            stream,
            remote,
            kind,
            setup,
        } = tokio::select! {
            accepted = accepted.recv() => match accepted {
                Some(accepted) => accepted,
                None => break,
            },
            _ = closed.wait_for(|closed| *closed) => break,
        };
        while tasks.try_join_next().is_some() {}
        let stream = match rt::attach(stream) {
            Ok(stream) => stream,
            Err(error) => {
                live.fetch_sub(1, Ordering::Relaxed);
                warn!(remote = %remote, error = %error, "cannot serve a connection");
                continue;
            }
        };
        let live = LiveGuard(Arc::clone(live));
        let (services, closing) = (Arc::clone(&services), closing.clone());
        let event_loop = event_loop.clone();
        tasks.spawn(async move {
            let _live = live;
            let costs = Arc::clone(&event_loop.state().metrics.thread().costs);
            let served = connection::serve(stream, remote, kind, setup, services, closing);
            let served = accounting::charge(remote, costs, served);
            scheduler::run_scheduled(event_loop, served).await;
        });
        // Connections that come and go do not hold up those that stay.
        scheduler::yield_to_io().await;
    }
    let drained = async { while tasks.join_next().await.is_some() {} };
    // Watches do not end by themselves: what is left after this is cut with the process.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, drained).await;
}

/// Counts a connection for as long as it lives.
struct LiveGuard(Arc<AtomicUsize>);

impl Drop for LiveGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
