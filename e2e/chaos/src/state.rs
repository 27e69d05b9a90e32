//! The state that the proxies, the fault injector and the recorder of one run share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::trace::{Time, Trace};

pub(crate) const MEMBERS: usize = 3;

/// A condition under which the proxies hold traffic back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Block {
    /// The traffic between this member and its peers.
    Peers(usize),
    /// The traffic between this member and its clients.
    Clients(usize),
    /// New calls to this member, which fail with "too many requests" instead of waiting.
    Admission(usize),
    KeepAlives,
    Writes,
}

#[derive(Debug)]
pub(crate) struct State {
    started: Instant,
    trace: Mutex<Trace>,
    /// The blocks in effect. Overlapping faults add the same block more than once.
    blocks: watch::Sender<Vec<Block>>,
    /// Whether each member is down.
    down: watch::Sender<[bool; MEMBERS]>,
    /// For each member, the parent of the tokens that break its client connections.
    connections: Mutex<[CancellationToken; MEMBERS]>,
}

/// Keeps a [`Block`] in effect until it is dropped.
#[derive(Debug)]
pub(crate) struct Blocking(Arc<State>, Block);

/// A client's connection to the proxy.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    /// The connection's index in the trace, or `None` if the trace is full.
    pub(crate) index: Option<usize>,
    pub(crate) member: usize,
    /// Canceling this token closes the connection.
    pub(crate) broken: CancellationToken,
}

impl State {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            trace: Mutex::default(),
            blocks: watch::Sender::default(),
            down: watch::Sender::default(),
            connections: Mutex::default(),
        })
    }

    pub(crate) fn now(&self) -> Time {
        self.started.elapsed()
    }

    pub(crate) fn trace(&self) -> MutexGuard<'_, Trace> {
        lock(&self.trace)
    }

    /// Returns a copy of the trace that ends now.
    pub(crate) fn snapshot(&self) -> Trace {
        let mut trace = self.trace().clone();
        trace.finish(self.now());
        trace
    }

    pub(crate) fn block(self: &Arc<Self>, block: Block) -> Blocking {
        self.blocks.send_modify(|blocks| blocks.push(block));
        Blocking(self.clone(), block)
    }

    /// Waits until none of `blocks` is in effect.
    pub(crate) async fn pass(&self, blocks: &[Block]) {
        let is_open = |active: &Vec<Block>| !blocks.iter().any(|it| active.contains(it));
        let _ = self.blocks.subscribe().wait_for(is_open).await;
    }

    pub(crate) fn is_blocked(&self, block: Block) -> bool {
        self.blocks.borrow().contains(&block)
    }

    pub(crate) fn set_down(&self, member: usize, is_down: bool) {
        self.down.send_modify(|down| down[member] = is_down);
    }

    /// Waits until `member` is down, or until it is up.
    pub(crate) async fn wait_down(&self, member: usize, is_down: bool) {
        let mut down = self.down.subscribe();
        let _ = down.wait_for(|down| down[member] == is_down).await;
    }

    /// Records a new client connection to `member`.
    pub(crate) fn link(&self, member: usize) -> Link {
        Link {
            index: self.trace().connect(self.now(), member),
            member,
            broken: lock(&self.connections)[member].child_token(),
        }
    }

    /// Closes all client connections to `member`.
    pub(crate) fn break_links(&self, member: usize) {
        std::mem::take(&mut lock(&self.connections)[member]).cancel();
    }

    /// Copies bytes until either side closes. Each chunk waits while one of `blocks` is in effect.
    pub(crate) async fn relay(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        blocks: &[Block],
    ) {
        let mut buffer = vec![0; 16 * 1024];
        loop {
            let length = from.read(&mut buffer).await.unwrap_or(0);
            self.pass(blocks).await;
            if length == 0 || to.write_all(&buffer[..length]).await.is_err() {
                let _ = to.shutdown().await;
                return;
            }
        }
    }
}

impl Drop for Blocking {
    fn drop(&mut self) {
        self.0.blocks.send_modify(|blocks| {
            let position = blocks.iter().position(|block| *block == self.1);
            blocks.remove(position.expect("the block was added"));
        });
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
