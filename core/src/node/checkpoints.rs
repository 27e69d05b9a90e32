//! Checkpoint scheduling, and the steps after a checkpoint: the WAL record, the purge and the
//! replies.

use std::time::Duration;

use super::Node;
use crate::apply::State;
use crate::boundary::{Output, Response, SnapshotRecord};
use crate::checkpoint::SharedJob;
use crate::error::RequestError;
use crate::types::{Index, Ticket, Time};

/// How long a small store may have changes that are not in its checkpoint. Operators copy that
/// file for disaster recovery, so it must not stay stale on a quiet cluster.
const AGE_MIN: Duration = Duration::from_secs(30);
/// A larger store waits longer, so that checkpoints due to age write at most this much on average.
const AGE_BYTES_PER_SECOND: u64 = 256 << 10;
/// The delay after a failed checkpoint doubles from the first value to the second. Each attempt may
/// fill the disk, so only an explicit request skips the delay.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The checkpoint schedule and the requests that wait for a checkpoint.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// The applied index of the latest durable checkpoint.
    pub(super) last: Index,
    /// The bytes of entries applied since the latest checkpoint started.
    pub(super) bytes_since: u64,
    /// The store's size when the latest checkpoint started.
    data_bytes: u64,
    /// The snapshot record of the latest durable checkpoint, or `None` if there is none to send.
    pub(super) record: Option<SnapshotRecord>,
    /// The time of the oldest change that no finished or running checkpoint includes.
    stale_since: Option<Time>,
    /// The checkpoint that is being written.
    pub(super) in_flight: Option<SnapshotRecord>,
    /// The index at which the cluster version was lowered. A checkpoint that includes it is
    /// required.
    pub(super) downgrade_index: Option<Index>,
    /// The requests that wait for the next checkpoint.
    pub(super) waiting: Vec<Ticket>,
    /// The requests that wait for a pinned view of the state, for a backup.
    pub(super) backup_requests: Vec<Ticket>,
    /// If the last attempt failed: when, and how long to wait before the next one.
    backoff: Option<(Time, Duration)>,
}

impl Checkpoints {
    /// Creates the schedule for a state that was just loaded from its checkpoint, or is empty.
    pub(super) fn new(state: &State) -> Self {
        Self {
            last: state.index,
            record: (state.index > Index(0)).then(|| snapshot_record(state)),
            bytes_since: 0,
            data_bytes: state.store.size_bytes(),
            stale_since: None,
            in_flight: None,
            downgrade_index: None,
            waiting: Vec::new(),
            backup_requests: Vec::new(),
            backoff: None,
        }
    }

    /// Records that a received snapshot has replaced the checkpoint.
    pub(super) fn on_installed(&mut self, record: SnapshotRecord, data_bytes: u64) {
        assert!(
            self.in_flight.is_none(),
            "a snapshot was installed while a checkpoint was being written"
        );
        self.last = record.index;
        self.record = Some(record);
        self.bytes_since = 0;
        self.stale_since = None;
        self.data_bytes = data_bytes;
    }
}

/// Builds the WAL snapshot record for a checkpoint of `state`.
pub(super) fn snapshot_record(state: &State) -> SnapshotRecord {
    SnapshotRecord {
        index: state.index,
        term: state.term,
        conf_state: state.membership.conf_state(),
    }
}

/// How long a store of this size may have changes that are not in its checkpoint.
fn age_max(data_bytes: u64) -> Duration {
    Duration::from_secs(data_bytes / AGE_BYTES_PER_SECOND).max(AGE_MIN)
}

impl Node {
    pub(super) fn checkpoint_when_due(&mut self) {
        if self.checkpoints.in_flight.is_some()
            || self.state.store.is_compacting()
            || self.consensus.is_restoring()
            || self.consensus.is_sending_checkpoint()
        {
            return;
        }
        let is_new = self.state.index > self.checkpoints.last;
        if !is_new {
            for ticket in std::mem::take(&mut self.checkpoints.waiting) {
                self.reply(ticket, Ok(Response::Checkpointed(self.checkpoints.last)));
            }
            return;
        }
        if let Some((failed, delay)) = self.checkpoints.backoff
            && self.now < failed.after(delay)
            && self.checkpoints.waiting.is_empty()
        {
            return;
        }
        // Compare with the data size at the last checkpoint. In an insert-only workload, the
        // current size grows as fast as the log, so the threshold would never be reached.
        let bytes_due = self
            .checkpoints
            .data_bytes
            .max(self.config.checkpoint_bytes_min);
        let is_downgraded = self
            .checkpoints
            .downgrade_index
            .is_some_and(|index| index > self.checkpoints.last);
        let is_wanted = !self.checkpoints.waiting.is_empty()
            || self.consensus.wants_checkpoint()
            || is_downgraded;
        let stale_since = *self.checkpoints.stale_since.get_or_insert(self.now);
        let size_estimate = self
            .checkpoints
            .data_bytes
            .saturating_add(self.checkpoints.bytes_since);
        let is_old = self.now >= stale_since.after(age_max(size_estimate));
        if self.checkpoints.bytes_since < bytes_due && !is_wanted && !is_old {
            return;
        }
        self.checkpoints.stale_since = None;
        self.checkpoints.bytes_since = 0;
        self.checkpoints.data_bytes = self.state.store.size_bytes();
        self.checkpoints.in_flight = Some(snapshot_record(&self.state));
        self.consensus.offer_checkpoint(None);
        self.out
            .push(Output::Checkpoint(Box::new(self.state.checkpoint())));
    }

    /// Replies to backup requests with a pinned view of the state. Waits for a running compaction,
    /// because a backup must not contain a partial one.
    pub(super) fn serve_backup_requests(&mut self) {
        if self.checkpoints.backup_requests.is_empty()
            || self.state.store.is_compacting()
            || self.consensus.is_restoring()
        {
            return;
        }
        let job = SharedJob::new(self.state.checkpoint());
        for ticket in std::mem::take(&mut self.checkpoints.backup_requests) {
            self.reply(ticket, Ok(Response::Image(job.clone())));
        }
    }

    /// Handles a finished checkpoint: records it in the WAL or backs off after a failure, then
    /// replies to the waiting requests.
    pub(super) fn on_checkpointed(&mut self, index: Index, done: bool) {
        let record = self
            .checkpoints
            .in_flight
            .take()
            .expect("a checkpoint is in flight");
        assert_eq!(
            record.index, index,
            "the finished checkpoint is the one in flight"
        );
        let delay = self
            .checkpoints
            .backoff
            .map_or(RETRY_DELAY_MIN, |(_, delay)| delay * 2);
        self.checkpoints.backoff = (!done).then_some((self.now, delay.min(RETRY_DELAY_MAX)));
        if done {
            self.checkpoints.last = index;
            self.checkpoints.record = Some(record.clone());
            let purge_before = self.purge_before(index);
            self.consensus
                .write_snapshot_record(record, purge_before, &mut self.out);
        }
        self.consensus
            .offer_checkpoint(self.checkpoints.record.as_ref());
        let result = if done {
            Ok(Response::Checkpointed(index))
        } else {
            Err(RequestError::Other(
                "the checkpoint could not be written".into(),
            ))
        };
        for ticket in std::mem::take(&mut self.checkpoints.waiting) {
            self.reply(ticket, result.clone());
        }
    }
}
