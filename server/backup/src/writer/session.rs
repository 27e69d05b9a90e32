//! Uploads the Raft log to one directory in the backup target, with fencing against concurrent
//! writers. The directory is called a *timeline*.
//!
//! Each writer keeps a progress record, called its *head*, in the backup target. In each upload
//! round, the writer:
//!
//! 1. Records in its head how far in the Raft log it intends to upload.
//! 2. Reads all heads, and stops if another writer has taken over the timeline.
//! 3. Uploads the entries up to the position from step 1.
//! 4. Records the last uploaded index in its head.
//!
//! As in Dekker's algorithm, every writer updates its own head before it reads the others. So if
//! two writers run concurrently, at least one sees the other. This keeps entries from diverged Raft
//! logs out of the same timeline. The protocol needs no locks or conditional writes, because the
//! backup target offers neither.

use std::time::Duration;

#[cfg(feature = "museum")]
use quorate_core::bugs::{Bug, is_injected};
use quorate_proto::raftpb::Entry;

use super::rotation::Rotation;
use super::search::SearchReason;
use super::seek::PositionLookup;
use super::snapshots::SnapshotScheduler;
use super::upkeep::Upkeep;
use super::{Action, Context, Notice, Outcome, unexpected};
use crate::head::{Fork, Head, Heads, Position};
use crate::moment::Moment;
use crate::object::segment_path;
use crate::segment::Builder;

/// An upload starts when an applied entry has waited this long to be backed up, or when the
/// buffered entries reach [`SEGMENT_BYTES`].
const SEGMENT_AGE: Duration = Duration::from_secs(3);
const SEGMENT_BYTES: usize = 8 << 20;

/// The interval at which an idle leader rewrites its progress record in the backup target, to show
/// that the backup is still complete.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum number of log segments that the leader uploads between two updates of its progress
/// record in the backup target. The record also shows that the leader is alive, so it needs regular
/// updates even while the backup is catching up.
const SEGMENTS_PER_ROUND: usize = 16;

/// The approximate size limit of one WAL read. It is small because the WAL thread does nothing else
/// while it copies entries.
const COPY_BYTES: u64 = 256 << 10;

#[derive(Debug)]
pub(super) struct Session {
    /// This writer's progress record, as it will next be written to the backup target.
    head: Head,
    /// The state of this writer's claim to the backup directory (timeline), or `None` once the
    /// claim is complete. The list holds the Raft log positions that earlier writers announced in
    /// their progress records. Each position has been verified against the local log.
    ///
    /// To complete the claim, the writer uploads its own progress record (`head`) and then reads
    /// the records of all writers again. The claim fails if another writer has announced a position
    /// that is not in this list.
    claim: Option<Vec<Position>>,
    is_new: bool,
    /// The highest Raft index that this writer may upload. Before raising the limit, the writer
    /// publishes the new index in its progress record (`head`). It then reads the other writers'
    /// progress records, and verifies that none of those writers competes with it.
    upload_limit: u64,
    step: Step,
    /// The index of the first entry that has been neither uploaded nor added to `segment`.
    next_index: u64,
    segment: Builder,
    /// Whether the entry at `next_index` has been purged from the WAL.
    has_gap: bool,
    uploads: usize,
    /// The monotonic time at which the last round of uploads ended. A round uploads the pending
    /// entries and updates the leader's progress record. Until the first round ends, this field
    /// holds the time at which the backup fell behind the Raft log.
    last_round: Duration,
    is_round_due: bool,
    /// The index of the last uploaded Raft entry, according to the progress record ([`Head::end`])
    /// that this leader last wrote to the backup target. `None` until it has written one.
    recorded_end: Option<u64>,
    rotation: Rotation,
    snapshots: SnapshotScheduler,
    upkeep: Upkeep,
}

#[derive(Debug)]
enum Step {
    /// No upload is in progress. The backup writer still copies applied Raft entries from the WAL
    /// into the next segment to upload. Otherwise those entries could be purged from the WAL after
    /// a checkpoint, before they are backed up.
    Idle,
    LookUpPosition(PositionLookup),
    Announce,
    Check,
    Fill,
    Upload,
    Record,
}

impl Session {
    pub(super) fn start(context: &Context, head: Head, since: Duration) -> Box<Self> {
        let mut session = Self::resume(context, head, Vec::new(), since);
        session.is_new = true;
        session.snapshots.request(since);
        session
    }

    pub(super) fn resume(
        context: &Context,
        head: Head,
        checked: Vec<Position>,
        since: Duration,
    ) -> Box<Self> {
        let mut snapshots = SnapshotScheduler::default();
        let needs_snapshot = head.needs_snapshot;
        #[cfg(feature = "museum")]
        let needs_snapshot = needs_snapshot && !is_injected(Bug::AssumedSnapshot);
        if needs_snapshot {
            snapshots.request(since);
        }
        Box::new(Self {
            claim: Some(checked),
            is_new: false,
            upload_limit: 0,
            step: Step::Idle,
            next_index: head.end + 1,
            segment: Builder::default(),
            has_gap: false,
            uploads: 0,
            last_round: since,
            is_round_due: true,
            recorded_end: None,
            rotation: Rotation::default(),
            snapshots,
            upkeep: Upkeep::new(context),
            head,
        })
    }

    /// Abandons the current round of uploads after a failure, and requests a new round.
    pub(super) fn restart(&mut self, context: &mut Context) {
        if matches!(self.step, Step::Announce | Step::Record) && self.rotation.on_failed() {
            context.generation += 1;
        }
        self.step = Step::Idle;
        self.is_round_due = true;
    }

    pub(super) fn start_round_now(&mut self) {
        self.is_round_due = true;
    }

    pub(super) fn poll(&mut self, context: &Context) -> Option<Action> {
        let applied = context.timestamps.applied();
        if matches!(self.step, Step::Idle) && self.is_due(context) {
            self.uploads = 0;
            self.step = if self.claim.is_some() {
                // This writer has not yet confirmed that it may append to this backup, which could
                // belong to another cluster with the same ID. Upload the writer's progress record,
                // but do not yet advance the Raft log position in that record, which other writers
                // read.
                Step::Announce
            } else if applied > self.head.announced.index {
                Step::LookUpPosition(PositionLookup::new(applied))
            } else if self.head.announced.index > self.upload_limit {
                Step::Announce
            } else {
                Step::Check
            };
        }
        if matches!(self.step, Step::Fill) && self.copy(self.upload_limit).is_none() {
            self.step = match self.segment.range() {
                Some(_) => Step::Upload,
                None => Step::Record,
            };
        }
        match &self.step {
            Step::Idle => self.copy(applied),
            Step::LookUpPosition(lookup) => Some(lookup.action()),
            Step::Announce | Step::Record => Some(self.put_head(context)),
            Step::Check => Some(Action::ReadHeads),
            Step::Fill => self.copy(self.upload_limit),
            Step::Upload => Some(self.put_segment(context)),
        }
    }

    fn is_due(&self, context: &Context) -> bool {
        let now = context.now.monotonic;
        let waiting = self.oldest_waiting(context);
        self.is_round_due
            || self.has_gap
            || self.segment.bytes() >= SEGMENT_BYTES
            || waiting.is_some_and(|since| now >= since + SEGMENT_AGE)
            || now >= self.last_round + HEARTBEAT_INTERVAL
            || context.stop_at.is_some_and(|index| self.head.end < index)
            || self.snapshots.pinned_index().is_some_and(|index| {
                self.upload_limit < index && index <= context.timestamps.applied()
            })
    }

    fn oldest_waiting(&self, context: &Context) -> Option<Duration> {
        let sample = context.timestamps.sample(self.head.end + 1)?;
        Some(sample.until.monotonic)
    }

    fn copy(&self, last: u64) -> Option<Action> {
        let has_capacity = self.segment.bytes() < SEGMENT_BYTES;
        (self.next_index <= last && has_capacity && !self.has_gap).then_some(Action::CopyLog {
            first: self.next_index,
            last,
            bytes_max: COPY_BYTES,
        })
    }

    fn put_head(&mut self, context: &Context) -> Action {
        self.head.set_generation(context.generation);
        self.head.heartbeat = context.heartbeat;
        self.head.needs_snapshot = self.snapshots.needed_since().is_some();
        if let Some(complete) = context.timestamps.complete_until(self.head.end) {
            self.head.complete_until = complete.0;
        }
        Action::Put(self.head.path(), self.head.to_bytes())
    }

    fn put_segment(&self, context: &Context) -> Action {
        let (first, last) = self
            .segment
            .range()
            .expect("the segment to upload is not empty");
        assert!(
            last <= self.upload_limit,
            "only announced entries are uploaded"
        );
        let sample = context
            .timestamps
            .sample(last)
            .expect("every uploaded entry has been applied");
        let (revision, time) = (sample.revision, sample.until.wall);
        let settings = &context.settings;
        Action::Put(
            segment_path(&self.head.timeline, first, last, revision, time),
            self.segment
                .finish(settings.cluster, settings.lease_ttl_min),
        )
    }

    /// Handles the outcome of an action that [`Self::poll`] returned. Returns a reason if the
    /// leader must stop writing to its current backup directory (its timeline) and search for
    /// another one. Otherwise returns `None`.
    pub(super) fn complete(
        &mut self,
        context: &mut Context,
        outcome: Outcome,
    ) -> Option<SearchReason> {
        match (&mut self.step, outcome) {
            (Step::Idle | Step::Fill, Outcome::Entries(entries)) => self.collect(context, &entries),
            (Step::LookUpPosition(lookup), Outcome::Entries(entries)) => {
                self.head.announced = lookup.complete(&entries)?;
                self.step = Step::Announce;
            }
            (Step::Announce, Outcome::Done) => {
                self.on_head_stored();
                self.step = Step::Check;
            }
            (Step::Check, Outcome::Heads(heads)) => return self.check(context, heads),
            (Step::Upload, Outcome::Done) => self.on_uploaded(context),
            (Step::Record, Outcome::Done) => {
                self.on_head_stored();
                self.end_round(context);
                if self.has_gap && self.segment.range().is_none() {
                    return Some(SearchReason::Gap(self.head.clone()));
                }
            }
            (_, outcome) => unexpected(&outcome),
        }
        None
    }

    fn on_head_stored(&mut self) {
        self.recorded_end = Some(self.head.end);
        self.rotation.on_stored();
    }

    fn collect(&mut self, context: &Context, entries: &[Entry]) {
        if entries
            .first()
            .is_none_or(|entry| entry.index != self.next_index)
        {
            self.has_gap = true;
            return;
        }
        let lower_bound = Moment(self.head.complete_until);
        for entry in entries {
            let (time, since) =
                context
                    .timestamps
                    .time_bounds(entry.index, entry.term, lower_bound);
            self.segment.add_with_time(entry, time, since);
            self.next_index = entry.index + 1;
        }
    }

    fn check(&mut self, context: &mut Context, heads: Heads) -> Option<SearchReason> {
        context.observe_heads(&heads);
        let own_head = &self.head;
        let is_own = |head: &Head| head.has_same_writer(own_head);
        let others = || {
            heads
                .for_timeline(&own_head.timeline)
                .filter(|head| !is_own(head))
        };
        let is_forked = heads.fork_of(&own_head.timeline).is_some();
        let is_overtaken = others().any(|head| head.term >= own_head.term);
        if let Some(checked) = &self.claim {
            let is_checked = |head: &Head| checked.contains(&head.announced);
            if is_forked || is_overtaken || !others().all(is_checked) {
                return Some(SearchReason::Elected);
            }
        } else if is_overtaken {
            let fork = Fork {
                timeline: own_head.timeline.clone(),
                last_shared: self.upload_limit,
                end: own_head.end,
                complete_until: own_head.complete_until,
                heartbeat: own_head.heartbeat,
            };
            return Some(SearchReason::Overtaken(own_head.clone(), fork));
        } else if is_forked {
            return Some(SearchReason::Cloned(own_head.timeline.clone()));
        }
        let own = heads.for_timeline(&own_head.timeline);
        let stored = own.filter(|head| is_own(head)).count();
        if self.rotation.on_listed(stored) {
            context.generation += 1;
        }
        self.upkeep.on_heads(context, own_head, heads, stored == 0);
        self.upload_limit = own_head.announced.index;
        if self.claim.take().is_some() {
            let (path, next) = (own_head.timeline.clone(), own_head.end + 1);
            context.notices.push(if self.is_new {
                Notice::Started(path, next)
            } else {
                Notice::Resumed(path, next)
            });
            self.step = Step::Idle;
        } else {
            self.step = Step::Fill;
        }
        None
    }

    fn on_uploaded(&mut self, context: &Context) {
        self.snapshots.on_segment(self.segment.bytes() as u64);
        self.segment = self.segment.successor();
        self.head.end = self.next_index - 1;
        self.uploads += 1;
        let is_busy = context.timestamps.applied() > self.head.end;
        if self.next_index <= self.upload_limit && self.uploads < SEGMENTS_PER_ROUND {
            self.step = Step::Fill;
        } else if is_busy && !self.has_gap && context.stop_at.is_none() {
            // Skip `Step::Record`, which would write the index of the last uploaded entry
            // (`head.end`) to the backup storage. More entries are waiting, so another round of
            // uploads starts soon. That round writes the index anyway, in `Step::Announce`.
            self.end_round(context);
        } else {
            self.step = Step::Record;
        }
    }

    fn end_round(&mut self, context: &Context) {
        self.step = Step::Idle;
        self.last_round = context.now.monotonic;
        self.is_round_due = false;
    }

    /// Returns whether the backup writer is idle: its last round of uploads succeeded, and no new
    /// round is due. A round uploads the pending Raft entries and records the writer's progress.
    pub(super) fn is_between_rounds(&self) -> bool {
        matches!(self.step, Step::Idle) && !self.is_round_due
    }

    pub(super) fn has_flushed(&self, index: u64) -> bool {
        self.is_between_rounds() && self.recorded_end >= Some(index) && self.snapshots.is_settled()
    }

    pub(super) fn behind_since(&self, context: &Context) -> Option<Duration> {
        // Even an idle leader writes to the backup target every `HEARTBEAT_INTERVAL`. If that write
        // is overdue, report the backup as behind. Otherwise, a backup target that hangs or fails
        // would go unnoticed while the cluster is idle.
        let is_overdue = context.now.monotonic > self.last_round + 2 * HEARTBEAT_INTERVAL;
        let stalled = (is_overdue || self.claim.is_some()).then_some(self.last_round);
        let reasons = [
            self.oldest_waiting(context),
            self.snapshots.needed_since(),
            stalled,
        ];
        reasons.into_iter().flatten().min()
    }

    pub(super) fn has_conflict(&self, context: &Context) -> bool {
        self.upkeep.has_conflict(context)
    }

    pub(super) fn is_unrelated(&self) -> bool {
        self.upkeep.is_unrelated()
    }

    pub(super) fn has_pinned_snapshot(&self) -> bool {
        self.snapshots.pinned_index().is_some()
    }

    pub(super) fn poll_snapshot(&mut self, context: &Context, is_failing: bool) -> Option<Action> {
        if self.claim.is_some() {
            return None;
        }
        let timeline = &self.head.timeline;
        self.snapshots
            .poll(context, timeline, self.upload_limit, is_failing)
    }

    pub(super) fn complete_snapshot(
        &mut self,
        context: &mut Context,
        result: Result<Outcome, String>,
    ) {
        self.snapshots.complete(context, result);
    }

    pub(super) fn poll_upkeep(&mut self, context: &Context) -> Option<Action> {
        if self.claim.is_some() || context.stop_at.is_some() {
            return None;
        }
        self.upkeep.poll(context, &self.head, &self.snapshots)
    }

    pub(super) fn complete_upkeep(
        &mut self,
        context: &mut Context,
        result: Result<Outcome, String>,
    ) {
        self.upkeep
            .complete(context, &self.head, &mut self.snapshots, result);
    }
}
