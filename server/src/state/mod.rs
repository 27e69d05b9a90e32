//! What every thread of the server may look at: this member's id, its last known status, its store.
//!
//! The consensus thread publishes here after each batch, before it releases the batch's answers, so that an answer
//! never shows a term or a leader older than itself. All other threads only read.

mod headers;
mod limits;
pub(crate) mod transfers;
mod watch_counts;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::mvcc::View;
use quorate_core::node::Status;
use quorate_core::types::{ClusterId, MemberId};
use quorate_core::wal::Metadata;
use tokio::sync::{Semaphore, watch};

pub(crate) use self::headers::{is_v38_client, with_client_version};
pub use self::limits::Limits;
use self::transfers::{SnapshotStream, Transfers};
pub use self::watch_counts::WatchCounts;
pub(crate) use self::watch_counts::WatchGauges;
use crate::auth::Authenticator;
pub use crate::compat::state::*;
use crate::http::HttpEndpoints;
use crate::metrics::Metrics;
use crate::spans::CallTracer;

/// The read-only side of one running member.
#[derive(Debug)]
pub struct ServerState {
    /// This member.
    pub member: MemberId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The bounds of this server.
    pub limits: Limits,
    /// Reads the store.
    pub view: View,
    /// Tells callers by their tokens.
    pub guard: Authenticator,
    /// The numbers that this server tells about itself.
    pub metrics: Arc<Metrics>,
    /// The plain HTTP pages.
    pub pages: HttpEndpoints,
    /// Where the checkpoint image lies.
    pub database: PathBuf,
    /// Which backup has its image made: one at a time, since rows are pinned for it.
    pub(crate) backup_permit: Arc<Semaphore>,
    pub(crate) snapshot_transfers: Transfers<SnapshotStream>,
    /// Whether others have said that this member has been removed; they may know it before its own log does.
    pub(crate) is_removed: watch::Sender<bool>,
    /// Where traces of calls go, if they are asked for.
    pub spans: Option<CallTracer>,
    status: watch::Sender<Arc<Status>>,
    /// The leader alone: the status changes with every write, and wakes who waits for any part of it.
    leader_sender: watch::Sender<Option<MemberId>>,
    // Copies of the status fields that each response needs, so that it takes no lock.
    term: AtomicU64,
    leader: AtomicU64,
    learner: AtomicBool,
    size_bytes: AtomicU64,
    checkpoint: Mutex<CheckpointInfo>,
    /// One entry for each event loop, written by it.
    watches: Mutex<Vec<Arc<WatchGauges>>>,
}

/// What is known of a checkpoint image; all zero before the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointInfo {
    /// Its length.
    pub bytes: u64,
    /// CRC-32C over its buckets, keys and values.
    pub hash: u32,
}

impl ServerState {
    /// The state of a member that is about to start.
    #[expect(
        clippy::too_many_arguments,
        reason = "each is a part of the server, and told apart by its type"
    )]
    pub fn new(
        metadata: Metadata,
        limits: Limits,
        view: View,
        guard: Authenticator,
        status: Status,
        metrics: Arc<Metrics>,
        pages: HttpEndpoints,
        database: PathBuf,
    ) -> Self {
        let state = Self {
            member: metadata.member,
            cluster: metadata.cluster,
            limits,
            view,
            guard,
            metrics,
            pages,
            database,
            backup_permit: Arc::new(Semaphore::new(1)),
            snapshot_transfers: Transfers::default(),
            is_removed: watch::Sender::new(false),
            spans: None,
            status: watch::Sender::new(Arc::new(status.clone())),
            leader_sender: watch::Sender::new(status.leader),
            term: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            learner: AtomicBool::new(false),
            size_bytes: AtomicU64::new(0),
            checkpoint: Mutex::default(),
            watches: Mutex::default(),
        };
        state.copy_hot_fields(&status);
        state
    }

    /// The same, with calls traced.
    pub fn with_spans(self, spans: Option<CallTracer>) -> Self {
        Self { spans, ..self }
    }

    /// Makes a new status visible; for the consensus thread.
    pub fn publish(&self, status: Status) {
        if self.leader() != status.leader {
            self.leader_sender.send_replace(status.leader);
        }
        self.copy_hot_fields(&status);
        self.status.send_replace(Arc::new(status));
    }

    /// The last published status.
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.status.borrow())
    }

    /// The status and its changes, for tasks that wait for one.
    pub fn watch_status(&self) -> watch::Receiver<Arc<Status>> {
        self.status.subscribe()
    }

    /// The leader and its changes, for tasks that wait for one.
    pub(crate) fn watch_leader(&self) -> watch::Receiver<Option<MemberId>> {
        self.leader_sender.subscribe()
    }

    /// The leader, if this member knows one.
    pub fn leader(&self) -> Option<MemberId> {
        match self.leader.load(Ordering::Acquire) {
            0 => None,
            id => Some(MemberId(id)),
        }
    }

    /// Whether this member is a learner, which serves next to nothing.
    pub fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Acquire)
    }

    /// What counts against the quota.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Acquire)
    }

    /// The newest checkpoint image of this process.
    pub fn checkpoint(&self) -> CheckpointInfo {
        *self
            .checkpoint
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a new checkpoint image.
    pub(crate) fn set_checkpoint(&self, checkpoint: CheckpointInfo) {
        *self
            .checkpoint
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = checkpoint;
    }

    /// Where an event loop that starts shall note its watches.
    pub(crate) fn register_watch_gauges(&self) -> Arc<WatchGauges> {
        let gauges = Arc::new(WatchGauges::default());
        self.watches
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(Arc::clone(&gauges));
        gauges
    }

    /// The watches of all event loops.
    pub fn watch_counts(&self) -> WatchCounts {
        let mut counts = WatchCounts::default();
        for gauges in &*self.watches.lock().unwrap_or_else(PoisonError::into_inner) {
            counts.streams += gauges.streams.load(Ordering::Relaxed);
            counts.watchers += gauges.watchers.load(Ordering::Relaxed);
            counts.behind += gauges.behind.load(Ordering::Relaxed);
            counts.pending += gauges.pending.load(Ordering::Relaxed);
            counts.lag = counts.lag.max(gauges.lag.load(Ordering::Relaxed));
        }
        counts
    }

    fn copy_hot_fields(&self, status: &Status) {
        self.term.store(status.term.0, Ordering::Release);
        self.leader.store(
            status.leader.map_or(0, |leader| leader.0),
            Ordering::Release,
        );
        self.learner.store(status.is_learner, Ordering::Release);
        self.size_bytes.store(status.size_bytes, Ordering::Release);
    }
}
