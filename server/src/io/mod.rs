//! The IO threads, which serve client connections. Peers are served in `peer`.
//!
//! Each thread runs an event loop. A new connection is assigned to the thread with the fewest
//! connections, and never moves. This module passes requests to the `services` module without
//! interpreting them. All communication with the consensus thread goes through the event loop.

mod connection;
mod endpoints;
mod exchange;
pub(crate) mod handshakes;
mod http2;
mod local_member;
pub(crate) mod peer;
mod stream_limit;
mod streams;
#[cfg(test)]
mod tests;
mod unread_body;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quorate_core::decisions::timeouts;
use quorate_net::rt::{self, ConnectionPermit, Detached, JoinSet, Remote};
use tokio::sync::{mpsc, watch};
use tracing::warn;

use crate::admission::accounting;
use crate::event_loop::{self, EventLoop, TlsSession, scheduler};
use crate::host::priority::ThreadPriority;
use crate::host::{self, Runtime, Thread};
use crate::services::Services;

/// The capacity of each IO thread's queue of accepted connections. Further connections wait in the
/// kernel's listen backlog, where they cost the least.
const ACCEPT_QUEUE_MAX: usize = 64;

/// An accepted connection that is being passed to an IO thread.
#[derive(Debug)]
struct AcceptedConnection {
    stream: Detached,
    remote: Remote,
    kind: Traffic,
    setup: ConnectionSetup,
}

/// The state that a connection has acquired before it reaches its IO thread. The default describes
/// a plaintext connection from which nothing has been read.
#[derive(Debug, Default)]
struct ConnectionSetup {
    /// The bytes that were read to distinguish TLS from plaintext.
    read_ahead: Bytes,
    /// The TLS session, if a handshake took place.
    session: Option<TlsSession>,
    identity: ClientIdentity,
    /// Counts the connection against its listener's limit.
    permit: Option<ConnectionPermit>,
}

/// The client's identity, as established by the TLS handshake.
#[derive(Clone, Debug, Default)]
struct ClientIdentity {
    /// Whether the connection uses TLS.
    is_secure: bool,
    /// The user that the client's certificate names.
    user: Option<Arc<str>>,
}

/// The protocols that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// gRPC and the HTTP endpoints on the same port.
    GrpcAndHttp,
    /// Only gRPC, because HTTP is served on another port.
    Grpc,
    /// Only the HTTP endpoints.
    Http,
    /// Only the endpoints of `--listen-metrics-urls`.
    Metrics,
}

/// A handle for passing accepted connections to an IO thread.
#[derive(Clone, Debug)]
pub(crate) struct IoThreadSender {
    connections: mpsc::Sender<AcceptedConnection>,
    /// The number of connections that are assigned to the thread.
    live: Arc<AtomicUsize>,
}

/// The handle of one running IO thread.
#[derive(Debug)]
pub(crate) struct IoThread {
    entry: IoThreadSender,
    closing: watch::Sender<bool>,
    thread: Thread,
}

impl IoThread {
    /// Starts the IO thread with the given number.
    pub(crate) fn spawn(number: usize, parts: event_loop::LoopParts) -> std::io::Result<Self> {
        let (connections, accepted) = mpsc::channel(ACCEPT_QUEUE_MAX);
        let (closing, closing_receiver) = watch::channel(false);
        let live = Arc::new(AtomicUsize::new(0));
        let thread = Runtime::new()?.start(&format!("io-{number}"), ThreadPriority::Normal, {
            let live = Arc::clone(&live);
            move || run(parts, accepted, live, closing_receiver)
        })?;
        Ok(Self {
            entry: IoThreadSender { connections, live },
            closing,
            thread,
        })
    }

    /// Returns a handle for passing connections to this thread.
    pub(crate) fn entry(&self) -> IoThreadSender {
        self.entry.clone()
    }

    /// Closes the connections of all `threads`, and waits for the threads to exit.
    pub(crate) async fn close_all(threads: Vec<Self>) {
        // A thread with an open stream takes the whole drain time, so all must drain at once.
        for it in &threads {
            it.closing.send_replace(true);
        }
        for it in threads {
            it.thread.join().await;
        }
    }
}

/// Assigns a connection to the thread with the fewest connections. Waits while that thread's queue
/// is full.
pub(crate) async fn assign(
    threads: &[IoThreadSender],
    stream: Detached,
    remote: Remote,
    kind: Traffic,
) {
    dispatch(threads, stream, remote, kind, ConnectionSetup::default()).await;
}

/// Like [`assign`], but also holds `permit` until the socket is closed. The permit counts the
/// connection against its listener's connection limit.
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

/// Sends a connection and its setup state to the thread with the fewest connections.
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
        .expect("there is at least one IO thread");
    thread.live.fetch_add(1, Ordering::Relaxed);
    // The send below fails only during shutdown, when it is correct to drop the connection.
    let accepted = AcceptedConnection {
        stream,
        remote,
        kind,
        setup,
    };
    let _ = thread.connections.send(accepted).await;
}

async fn run(
    parts: event_loop::LoopParts,
    accepted: mpsc::Receiver<AcceptedConnection>,
    live: Arc<AtomicUsize>,
    closing: watch::Receiver<bool>,
) {
    let event_loop = EventLoop::new(parts);
    let tick = host::spawn(event_loop.clone().tick_forever());
    let metrics = host::spawn(event_loop.clone().maintain_forever());
    serve_connections(event_loop, accepted, &live, closing).await;
    metrics.abort();
    tick.abort();
}

/// Spawns a task for each accepted connection until shutdown, then waits briefly for the tasks to
/// finish.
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
            host::guarded(scheduler::run_scheduled(event_loop, served)).await;
        });
        // Yield so that a flood of new connections cannot starve the established ones.
        scheduler::yield_to_io().await;
    }
    let drained = async { while tasks.join_next().await.is_some() {} };
    // Wait for the open connections to finish, and drop those that remain after the timeout. The
    // timeout is needed because a watch stream never finishes on its own.
    let _ = tokio::time::timeout(timeouts::DRAIN_AT_STOP, drained).await;
}

/// Decrements the thread's connection count when the connection ends.
struct LiveGuard(Arc<AtomicUsize>);

impl Drop for LiveGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
