//! Schedules checkpoints, which write the applied state to the `db` file. Once a checkpoint is
//! written, this module records it in the WAL, allows older WAL segments to be purged, and replies
//! to the requests that were waiting for the checkpoint.

use std::time::Duration;

use super::context::Context;
use super::purges::Purges;
use super::storage_version::StorageVersion;
use crate::files::checkpoint::SharedJob;
use crate::primitives::error::RequestError;
use crate::primitives::repair::{DamagedData, FileDamage};
use crate::primitives::types::{Index, MemberId, Ticket, Time};
use crate::protocol::interface::{InFlight, Output, Response, SnapshotRecord, SpaceCommand};
use crate::state::apply::{Reconciliation, State};

/// A checkpoint is written once a change has been missing from the checkpoint file for this long. A
/// large store waits longer. This timer keeps the file up to date even on a cluster with few
/// writes, which matters because operators copy the file for disaster recovery.
const AGE_MIN: Duration = Duration::from_secs(30);
/// Limits how often elapsed time alone triggers a checkpoint. On average, those checkpoints write
/// at most this many bytes per second. A small store is checkpointed once a change has been unsaved
/// for [`AGE_MIN`]. A large store waits longer, to stay within the limit.
const AGE_BYTES_PER_SECOND: u64 = 256 << 10;
/// A restart holds all entries since the checkpoint in memory, without their payloads. Their number
/// is limited to this, or to a quarter of the store's rows if that is more.
const ENTRIES_MAX: usize = 2_000_000;
/// The initial delay before a failed checkpoint is retried. The delay doubles after each failure,
/// up to [`RETRY_DELAY_MAX`]. Retries are delayed because each attempt could fill the disk. Only an
/// explicit request for a checkpoint skips the delay.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The effect of disk space and memory on the next checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// The checkpoint fits. It `is_needed` if it must free disk space or memory now.
    Fits { is_needed: bool },
    /// It may fit in a moment, so a request waits.
    Wait,
    /// It fits only without the reserve, so only a request starts it.
    OnRequest,
    /// It would take the WAL's space until it fails, so a request fails at once.
    Refuse,
}

/// The checkpoint schedule and the requests that wait for a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The applied index of the latest durable checkpoint.
    durable_index: Index,
    /// The index of the latest checkpoint that the WAL has a snapshot record for.
    recorded_index: Index,
    /// The snapshot record for the `db` file that was found at startup, if its membership is known.
    loaded: Option<SnapshotRecord>,
    pub(super) purges: Purges,
    /// The estimated size of the latest checkpoint that was started, and of the latest one that
    /// this process has written.
    started_bytes: u64,
    written_bytes: Option<u64>,
    /// The bytes of entries applied since the latest checkpoint started.
    bytes_since: u64,
    /// The store's size when the latest checkpoint started.
    data_bytes: u64,
    /// The number of entries after which the next checkpoint is due.
    entries_left: usize,
    /// The index, term and membership of the latest durable checkpoint, or `None` if there is no
    /// checkpoint that can be sent to a follower.
    record: Option<SnapshotRecord>,
    /// The time of the oldest change that no checkpoint includes yet. A change counts as included
    /// as soon as a checkpoint that contains it starts being written.
    stale_since: Option<Time>,
    /// The checkpoint that is being written.
    in_flight: Option<SnapshotRecord>,
    pub(super) version: StorageVersion,
    /// The requests that wait for a checkpoint to start. One that is already being written can
    /// lack the writes that preceded them.
    waiting: Vec<Ticket>,
    /// The requests that get their response when `in_flight` has been written or has failed.
    serving: Vec<Ticket>,
    /// The backup requests that wait for a consistent view of the applied state.
    backup_requests: Vec<Ticket>,
    /// The time at which the last checkpoint attempt failed, and the delay before the retry. `None`
    /// unless the last attempt failed.
    backoff: Option<(Time, Duration)>,
    /// The damaged files that a new checkpoint must replace or make obsolete, one report for each.
    damage: Vec<FileDamage>,
}

impl Checkpoints {
    /// Creates the checkpoint schedule at startup. `cx.state` must be either empty or freshly
    /// loaded from a checkpoint.
    pub(super) fn new(cx: &mut Context, reconciliation: Option<&Reconciliation>) -> Self {
        // `reconciliation` is set if the membership in the `db` file is unreliable. A follower
        // that needs a snapshot must then wait until this member writes a new checkpoint.
        let can_send = cx.state.index > Index(0) && reconciliation.is_none();
        let is_stale = reconciliation.is_some_and(|it| it.is_file_stale);
        let mut checkpoints = Self {
            recorded_index: cx.consensus.applied(),
            loaded: (cx.state.membership_index() == cx.state.index)
                .then(|| snapshot_record(&cx.state)),
            version: StorageVersion::new(cx),
            ..Self::default()
        };
        checkpoints.adopt(cx, can_send, is_stale);
        checkpoints
    }

    /// Records that a snapshot from the leader has become this member's checkpoint (its `db` file).
    ///
    /// The new checkpoint is immediately marked as available for sending to followers, although its
    /// installation is not durable yet. This is safe, because the installation becomes durable
    /// before this member can become leader.
    pub(super) fn on_installed(&mut self, cx: &mut Context, is_stale: bool) {
        assert!(
            self.in_flight.is_none(),
            "a snapshot was installed while a checkpoint was being written"
        );
        self.adopt(cx, true, is_stale);
        self.version.on_snapshot_installed(cx);
        self.recorded_index = cx.state.index;
        self.written_bytes = None;
        self.forget_repaired_damage();
    }

    /// Records that the WAL restarts at a snapshot that is older than the checkpoint.
    pub(super) fn on_log_reset(&mut self, index: Index) {
        self.recorded_index = index;
    }

    pub(super) fn on_damage(&mut self, cx: &mut Context, damage: FileDamage) {
        if damage.data == DamagedData::Checkpoint {
            self.record = None;
            cx.consensus.offer_checkpoint(None);
        }
        if self.damage.iter().all(|it| it.path != damage.path) {
            self.damage.push(damage);
        }
    }

    pub(super) fn damage(&self) -> &[FileDamage] {
        &self.damage
    }

    /// Returns whether a damaged WAL segment cannot be purged until another entry is applied. The
    /// format requires a segment that starts at or before the checkpoint's index.
    pub(super) fn needs_entry(&self, cx: &Context) -> bool {
        let last = cx.consensus.last_index();
        self.damage.iter().any(|it| repair_index(it) > last)
    }

    /// Returns whether a checkpoint of the applied state would repair some damage. The checkpoint
    /// can be ahead of Raft after a restart, and no snapshot record may be written then.
    fn can_repair(&self, cx: &Context) -> bool {
        let is_repairable = |damage| repair_index(damage) <= cx.state.index;
        self.damage.iter().any(is_repairable) && cx.consensus.applied() >= cx.state.index
    }

    fn forget_repaired_damage(&mut self) {
        self.damage
            .retain(|it| repair_index(it) > self.durable_index);
    }

    /// Resets the checkpoint schedule after the state was loaded from a checkpoint or snapshot
    /// file.
    ///
    /// `can_send` is true if this member is allowed to send that file to followers as a snapshot.
    /// `is_stale` is true if the membership in the file is outdated. A stale file makes a new
    /// checkpoint due as soon as one more entry is applied.
    fn adopt(&mut self, cx: &mut Context, can_send: bool, is_stale: bool) {
        self.durable_index = cx.state.index;
        self.record = can_send.then(|| snapshot_record(&cx.state));
        self.bytes_since = if is_stale { u64::MAX } else { 0 };
        self.stale_since = None;
        self.data_bytes = cx.state.store.size_bytes();
        self.entries_left = entries_max(cx.state.store.view().row_count());
        cx.consensus.offer_checkpoint(self.record.as_ref());
    }

    pub(super) fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Whether the checkpoint already holds every applied entry.
    pub(super) fn is_current(&self, cx: &Context) -> bool {
        cx.state.index <= self.durable_index
    }

    /// Whether the last two attempts have failed.
    pub(super) fn keeps_failing(&self) -> bool {
        self.backoff
            .is_some_and(|(_, delay)| delay > RETRY_DELAY_MIN)
    }

    pub(super) fn durable_index(&self) -> Index {
        self.durable_index
    }

    /// Returns the estimated size of the checkpoint that is being written.
    pub(super) fn writing_bytes(&self) -> Option<u64> {
        self.is_writing().then_some(self.started_bytes)
    }

    /// Returns the space that a checkpoint of `data_bytes` would gain over the current one, of
    /// `file_bytes`. Comparing two estimates where possible keeps their error from causing one
    /// checkpoint after another.
    pub(super) fn shrinkage(&self, file_bytes: u64, data_bytes: u64) -> u64 {
        let before = self
            .written_bytes
            .map_or(file_bytes, |it| it.min(file_bytes));
        before.saturating_sub(data_bytes)
    }

    /// Purges the WAL that is only kept for followers and copies, or that an earlier process has
    /// left. Returns whether there can be any. With a damaged file, the newest part of that WAL
    /// could be the last correct copy.
    pub(super) fn purge_covered_wal(&mut self, cx: &mut Context) -> bool {
        if !self.damage.is_empty() {
            return self.purges.release_all(cx);
        }
        // A crash or etcd can leave a `db` file without a snapshot record, and no space for another.
        if let Some(record) = &self.loaded
            && (self.recorded_index.next()..=cx.consensus.applied()).contains(&record.index)
            && !cx.consensus.is_restoring()
        {
            self.recorded_index = record.index;
            cx.consensus
                .write_snapshot_record(record.clone(), record.index.next(), &mut cx.out);
            return true;
        }
        let before = self.recorded_index.next();
        self.recorded_index > Index(0) && cx.consensus.purge_before(before, &mut cx.out)
    }

    /// Serves a follower that has space for a snapshot of the current data, but not for entries.
    pub(super) fn on_snapshot_wanted(&mut self, cx: &mut Context, follower: MemberId) {
        self.purges.release_all(cx);
        self.replace_if_shrunk(cx);
        cx.consensus.prefer_snapshot(follower, self.recorded_index);
    }

    /// After a deletion, the next regular checkpoint can be far off, and the last one too large for
    /// a follower's volume.
    pub(super) fn replace_if_shrunk(&mut self, cx: &Context) {
        if cx.consensus.is_leader() && cx.state.store.size_bytes() < self.data_bytes / 8 * 7 {
            // A checkpoint is then due as soon as it would differ from the current one.
            self.entries_left = 0;
        }
    }

    pub(super) fn in_progress(&self) -> Option<Index> {
        self.in_flight.as_ref().map(|record| record.index)
    }

    /// Returns whether a request or a follower waits for the current checkpoint or the next.
    pub(super) fn is_awaited(&self, cx: &Context) -> bool {
        !self.waiting.is_empty() || !self.serving.is_empty() || cx.consensus.wants_checkpoint()
    }

    pub(super) fn request_checkpoint(&mut self, ticket: Ticket) {
        self.waiting.push(ticket);
    }

    pub(super) fn request_backup(&mut self, ticket: Ticket) {
        self.backup_requests.push(ticket);
    }

    pub(super) fn on_entry_applied(&mut self, payload_bytes: usize) {
        let bytes = payload_bytes as u64 + 64;
        self.bytes_since = self.bytes_since.saturating_add(bytes);
        self.purges.on_applied(bytes);
        self.entries_left = self.entries_left.saturating_sub(1);
    }

    /// Starts a checkpoint if one is due, and returns whether it did. `has_values` says whether the
    /// checkpoint can expect a copy of every damaged value.
    pub(super) fn start_when_due(
        &mut self,
        cx: &mut Context,
        has_values: bool,
        advise: impl FnOnce(&Context) -> Advice,
    ) -> bool {
        if self.is_writing() || cx.consensus.is_restoring() || cx.consensus.is_sending_checkpoint()
        {
            return false;
        }
        let can_repair = has_values && self.can_repair(cx);
        if self.is_current(cx) && !can_repair {
            let response = Ok(Response::Checkpointed(self.durable_index));
            reply_to_all(cx, &mut self.waiting, &response);
            return false;
        }
        let advice = advise(cx);
        if advice == Advice::Refuse && !self.waiting.is_empty() {
            let error = RequestError::Other("the volume has no space for a checkpoint".into());
            reply_to_all(cx, &mut self.waiting, &Err(error));
        }
        if !self.is_due(cx, can_repair, advice) {
            return false;
        }
        self.stale_since = None;
        self.bytes_since = 0;
        self.data_bytes = cx.state.store.size_bytes();
        self.started_bytes = cx.state.size_bytes();
        self.entries_left = entries_max(cx.state.store.view().row_count());
        self.in_flight = Some(snapshot_record(&cx.state));
        self.version.on_checkpoint_started(cx);
        self.serving = std::mem::take(&mut self.waiting);
        cx.consensus.offer_checkpoint(None);
        assert!(
            !cx.state.store.is_mid_transaction(),
            "a checkpoint must not see a partly applied request"
        );
        let job = Box::new(cx.state.checkpoint());
        cx.consensus
            .emit_after_wal(Output::Checkpoint(job), &mut cx.out);
        true
    }

    /// Returns whether to start a checkpoint now. Call this method only if entries have been
    /// applied since the last checkpoint, or if there is damage to repair.
    ///
    /// Also sets `stale_since` to the current time if the field is unset. Later calls use the field
    /// to tell how long the checkpoint has been out of date.
    fn is_due(&mut self, cx: &Context, can_repair: bool, advice: Advice) -> bool {
        let is_requested = !self.waiting.is_empty();
        if let Some((failed_at, delay)) = self.backoff
            && cx.now < failed_at.after(delay)
            && !is_requested
        {
            return false;
        }
        let stale_since = *self.stale_since.get_or_insert(cx.now);
        let size_estimate = self.data_bytes.saturating_add(self.bytes_since);
        let is_old = cx.now >= stale_since.after(age_max(size_estimate));
        // Write a checkpoint once the entries applied since the last checkpoint are as large as the
        // store was at that checkpoint. The threshold is at least `checkpoint_bytes_min`.
        //
        // The store's current size would not work as the threshold. In an insert-only workload, the
        // store grows as fast as the Raft log, so the threshold might never be reached.
        let is_log_long = self.bytes_since >= self.data_bytes.max(cx.config.checkpoint_bytes_min)
            || self.entries_left == 0;
        let is_needed =
            cx.consensus.wants_checkpoint() || self.version.needs_checkpoint(cx) || can_repair;
        let is_due = is_requested || is_old || is_log_long || is_needed;
        match advice {
            Advice::Fits { is_needed } => is_due || is_needed,
            Advice::OnRequest => is_requested,
            Advice::Wait | Advice::Refuse => false,
        }
    }

    /// Replies to the waiting backup requests with a consistent view of the applied state. The
    /// requests keep waiting while a snapshot is being installed.
    pub(super) fn serve_backups(&mut self, cx: &mut Context) {
        if !self.backup_requests.is_empty() && !cx.consensus.is_restoring() {
            assert!(
                !cx.state.store.is_mid_transaction(),
                "a backup must not see a partly applied request"
            );
            let job = SharedJob::new(cx.state.checkpoint());
            for ticket in std::mem::take(&mut self.backup_requests) {
                cx.reply(ticket, Ok(Response::Snapshot(job.clone())));
            }
        }
    }

    /// Handles a checkpoint that has become durable: appends a snapshot record for it to the WAL.
    /// The WAL entries below `purge_before` can then be purged.
    pub(super) fn on_written(&mut self, cx: &mut Context, index: Index, purge_before: Index) {
        let record = self.take_in_flight(index);
        self.backoff = None;
        if index == self.durable_index {
            cx.state.store.on_checkpoint_rewritten(index);
        }
        self.durable_index = index;
        self.recorded_index = index;
        self.written_bytes = Some(self.started_bytes);
        self.record = Some(record.clone());
        // Dropping a damaged segment is worth another snapshot for a follower that needs it.
        let segments = self.damage.iter().filter_map(|it| match it.data {
            DamagedData::Segment(next_first) if next_first <= index => Some(next_first.next()),
            _ => None,
        });
        let purge_before = segments.fold(self.purges.schedule(cx, purge_before), Index::max);
        self.forget_repaired_damage();
        cx.consensus
            .write_snapshot_record(record, purge_before, &mut cx.out);
        self.version.on_checkpoint_written(cx);
        cx.consensus.offer_checkpoint(self.record.as_ref());
        reply_to_all(cx, &mut self.serving, &Ok(Response::Checkpointed(index)));
    }

    /// Backs off after a failed checkpoint. The previous checkpoint is still intact.
    pub(super) fn on_failed(&mut self, cx: &mut Context, index: Index) {
        self.take_in_flight(index);
        // The cause may be a file system quota, which the last measurement did not show.
        cx.out.push(Output::Space(SpaceCommand::Measure));
        self.purges.release_all(cx);
        let delay = self.backoff.map_or(RETRY_DELAY_MIN, |(_, delay)| delay * 2);
        self.backoff = Some((cx.now, delay.min(RETRY_DELAY_MAX)));
        cx.consensus.offer_checkpoint(self.record.as_ref());
        let error = RequestError::Other("the checkpoint could not be written".into());
        reply_to_all(cx, &mut self.serving, &Err(error));
    }

    fn take_in_flight(&mut self, index: Index) -> SnapshotRecord {
        let record = self.in_flight.take().expect("a checkpoint is in flight");
        assert_eq!(record.index, index, "another checkpoint is in flight");
        record
    }

    pub(super) fn check(&self, cx: &Context) {
        let applied = cx.state.index;
        // After a restart, the checkpoint can be ahead of the commit index that the WAL recorded. A
        // checkpoint covers only committed entries, so use the higher of the two indexes.
        let known_committed = cx.consensus.committed().max(self.durable_index);
        assert!(applied <= known_committed, "applied_not_beyond_committed");
        assert!(
            self.durable_index <= applied,
            "checkpoint_not_beyond_applied"
        );
        if let Some(record) = &self.in_flight {
            assert!(record.index <= applied, "checkpoint_not_beyond_applied");
        }
    }

    pub(super) fn check_flushed(&self, cx: &Context, in_flight: &InFlight, is_paused: bool) {
        let job = in_flight
            .checkpoint
            .or_else(|| cx.consensus.withheld_checkpoint());
        assert_eq!(self.in_progress(), job, "awaited_checkpoint_is_in_flight");
        assert!(
            job.is_none_or(|it| it >= self.durable_index),
            "checkpoints_never_go_back"
        );
        assert!(
            job.is_some() || self.serving.is_empty(),
            "served_requests_have_a_checkpoint"
        );
        assert!(
            self.recorded_index <= self.durable_index,
            "wal_records_only_durable_checkpoints"
        );
        let sendable = self.record.as_ref().map(|it| it.index);
        assert!(
            sendable.is_none_or(|it| it == self.durable_index),
            "record_describes_the_durable_checkpoint"
        );
        cx.consensus
            .check_checkpoint(self.durable_index, sendable.filter(|_| job.is_none()));
        let is_damaged = self
            .damage
            .iter()
            .any(|it| it.data == DamagedData::Checkpoint);
        assert!(
            !is_damaged || sendable.is_none(),
            "damaged_checkpoint_is_not_offered"
        );
        assert!(
            self.backoff.is_none_or(|it| it.1 <= RETRY_DELAY_MAX),
            "checkpoint_backoff_is_bounded"
        );
        if !is_paused && !cx.consensus.is_restoring() {
            assert!(self.backup_requests.is_empty(), "backups_are_served");
            let is_planned = job.is_some() || self.stale_since.is_some() || self.backoff.is_some();
            assert!(
                is_planned || self.is_current(cx),
                "unsaved_change_has_a_deadline"
            );
        }
    }

    /// Returns the requests that wait here for their reply.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.waiting
            .iter()
            .chain(&self.serving)
            .chain(&self.backup_requests)
            .copied()
    }
}

fn reply_to_all(
    cx: &mut Context,
    tickets: &mut Vec<Ticket>,
    result: &Result<Response, RequestError>,
) {
    for ticket in tickets.drain(..) {
        cx.reply(ticket, result.clone());
    }
}

/// Builds the WAL record that describes a checkpoint of `state`. etcd's WAL format calls it a
/// snapshot record.
pub(super) fn snapshot_record(state: &State) -> SnapshotRecord {
    SnapshotRecord {
        index: state.index,
        term: state.term,
        conf_state: state.membership.conf_state(),
    }
}

/// Returns the lowest index at which a checkpoint repairs `damage`.
fn repair_index(damage: &FileDamage) -> Index {
    match damage.data {
        DamagedData::Segment(next_first) => next_first.max(Index(1)),
        DamagedData::Checkpoint | DamagedData::Value => Index(1),
    }
}

/// Returns how long a change can remain unsaved before a checkpoint becomes due. The delay grows
/// with `data_bytes`, the size of the store.
fn age_max(data_bytes: u64) -> Duration {
    Duration::from_secs(data_bytes / AGE_BYTES_PER_SECOND).max(AGE_MIN)
}

fn entries_max(rows: usize) -> usize {
    ENTRIES_MAX.max(rows / 4)
}
