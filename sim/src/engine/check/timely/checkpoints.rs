//! Checks the checkpoint schedule. A member starts a checkpoint when the log has outgrown the last
//! checkpoint, or when a change has been unsaved for too long. Without one of these reasons, only a
//! request, a downgrade, a damaged file, a shortage of space or a follower's need for a snapshot
//! justifies a checkpoint.

use std::time::Duration;

use quorate_core::primitives::types::Time;
use quorate_core::protocol::interface::{Input, Output, Request};

use super::NodeStep;
use super::health::{Health, Pending};
use crate::engine::check::ledger::Ledger;
use crate::engine::check::outcome::Checked;
use crate::engine::check::{Facts, show};

/// The age at which an unsaved change makes a checkpoint due. A large store waits one second per
/// `AGE_BYTES_PER_SECOND` instead, if that is longer.
const AGE: Duration = Duration::from_secs(30);
const AGE_BYTES_PER_SECOND: u64 = 256 << 10;
/// The bounds of the backoff after a failed checkpoint.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The bytes that an entry counts for, in addition to its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// The checkpoint schedule of one process.
#[derive(Debug, Default)]
pub(crate) struct CheckpointSchedule {
    /// The configured minimum of log growth between checkpoints.
    bytes_min: u64,
    /// The index of the last checkpoint that was started, loaded or installed.
    index: u64,
    /// The store's size at `index`, if the checker saw it.
    store_bytes: Option<u64>,
    /// The size of the entries after `index`, up to `counted_index`.
    log_bytes: u64,
    counted_index: u64,
    /// When the member first had an unsaved change and no checkpoint in progress.
    unsaved_since: Option<Time>,
    is_requested: bool,
    /// Whether the member has had a damaged file since the last checkpoint started.
    has_damage: bool,
    /// Whether the member has little disk space or memory left.
    pub(crate) is_short: bool,
    /// Whether Raft waits for a new checkpoint, which it will send to a follower.
    pub(crate) is_wanted: bool,
    /// Whether a follower has needed a snapshot or lacked space since the last checkpoint started.
    /// A leader may then replace a checkpoint that the follower cannot install.
    has_lagging_follower: bool,
    is_writing: bool,
    /// The outcome of the checkpoint in progress, while it waits in the node's inbox.
    outcome: Option<bool>,
    failed_at: Option<Time>,
    /// Whether a follower's snapshot waits for the end of the backoff.
    pub(crate) delays_snapshot: bool,
    by_size: Pending,
    by_age: Pending,
}

impl CheckpointSchedule {
    /// Creates the schedule of a process that has loaded `store_bytes` of data at `index`.
    pub(crate) fn new(bytes_min: u64, index: u64, store_bytes: u64) -> Self {
        let mut schedule = Self {
            bytes_min,
            ..Self::default()
        };
        schedule.restart(index, Some(store_bytes));
        schedule
    }

    fn restart(&mut self, index: u64, store_bytes: Option<u64>) {
        self.index = index;
        self.counted_index = index;
        self.log_bytes = 0;
        self.store_bytes = store_bytes;
        self.unsaved_since = None;
        self.by_size = Pending::default();
        self.by_age = Pending::default();
    }

    pub(crate) fn on_input(&mut self, input: &Input) {
        match input {
            Input::Checkpointed { done, .. } => self.outcome = Some(*done),
            Input::SnapshotSent { .. } => self.has_lagging_follower = true,
            Input::Request { request, .. } => {
                self.is_requested |= matches!(request, Request::Checkpoint);
            }
            _ => {}
        }
    }

    pub(crate) fn on_damage(&mut self) {
        self.has_damage = true;
    }

    pub(crate) fn on_follower_shortage(&mut self) {
        self.has_lagging_follower = true;
    }

    /// Checks that a checkpoint that starts in `step` is not early. `store_bytes` returns the store's
    /// size at the given index, if that is still known.
    pub(crate) fn on_step(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        step: &NodeStep<'_>,
        store_bytes: impl FnOnce(u64) -> Option<u64>,
    ) -> Checked {
        if let Some(is_written) = self.outcome.take() {
            self.is_writing = false;
            self.failed_at = (!is_written).then_some(step.now);
        }
        let is_recent = |at| step.now.since(at) <= BACKOFF_MAX;
        self.delays_snapshot = self.is_wanted && self.failed_at.is_some_and(is_recent);
        if let Some(index) = step.installed_snapshot() {
            self.restart(index, None);
        }
        let is_snapshot = |output| matches!(output, &Output::SendSnapshot { .. });
        if step.outputs.iter().any(is_snapshot) {
            self.has_lagging_follower = true;
        }
        if let Some(index) = step.checkpoint.filter(|_| !self.is_writing) {
            self.on_started(facts, ledger, step, index)?;
            self.store_bytes = store_bytes(index);
        }
        self.count_entries(ledger, step.after.applied);
        if !self.is_writing && (step.after.applied > self.index || self.failed_at.is_some()) {
            self.unsaved_since.get_or_insert(step.now);
        }
        Ok(())
    }

    pub(super) fn on_started(
        &mut self,
        facts: &mut Facts,
        ledger: &Ledger,
        step: &NodeStep<'_>,
        index: u64,
    ) -> Checked {
        self.count_entries(ledger, index);
        let age = step.now.since(self.unsaved_since.unwrap_or(step.now));
        let threshold = self.bytes_min.max(self.store_bytes.unwrap_or(0));
        // A leader that steps down forgets what Raft was waiting for.
        let has_stepped_down = step.before.leads && !step.after.leads;
        let is_for_follower = self.is_wanted || self.has_lagging_follower || has_stepped_down;
        let is_due = with_margin(self.log_bytes) >= threshold
            || age >= AGE
            || self.has_damage
            || self.is_short
            || is_for_follower
            || sets_cluster_version(ledger, self.index, index);
        let is_backing_off = self
            .failed_at
            .is_some_and(|at| step.now.since(at) < BACKOFF_MIN);
        let is_allowed = self.is_requested || is_due && !is_backing_off;
        facts.check("timely.checkpoint", is_allowed, || {
            let why = match is_backing_off {
                true => format!("the previous attempt failed less than {BACKOFF_MIN:?} ago"),
                false => format!(
                    "the log had grown by {} of {threshold} bytes, and the oldest unsaved change \
                     was {age:?} old",
                    self.log_bytes
                ),
            };
            let member = show::member(step.member);
            format!("{member} started a checkpoint early, at index {index}: {why}")
        })?;
        self.restart(index, None);
        self.is_writing = true;
        self.is_requested = false;
        self.has_damage = false;
        self.has_lagging_follower = false;
        Ok(())
    }

    fn count_entries(&mut self, ledger: &Ledger, last: u64) {
        while self.counted_index < last {
            self.counted_index += 1;
            let payload = ledger.at(self.counted_index).entry.payload();
            self.log_bytes += payload.len() as u64 + ENTRY_OVERHEAD_BYTES;
        }
    }

    /// Checks that no checkpoint is overdue.
    pub(crate) fn poll(
        &mut self,
        facts: &mut Facts,
        health: &Health,
        step: &NodeStep<'_>,
    ) -> Checked {
        let Some(store_bytes) = self.store_bytes else {
            return Ok(());
        };
        let backoff = self.failed_at.map_or(Duration::ZERO, |_| BACKOFF_MAX);
        let threshold = self.bytes_min.max(store_bytes);
        let is_long = !self.is_writing && self.log_bytes >= with_margin(threshold);
        let seconds = with_margin(store_bytes + self.log_bytes) / AGE_BYTES_PER_SECOND;
        let age = Duration::from_secs(seconds).max(AGE);
        let (by_size, by_age) = (is_long.then_some(backoff), self.unsaved_since);
        let is_too_long = self.by_size.is_late(health, step.now_ns, by_size);
        let by_age = by_age.map(|_| age + backoff);
        let is_too_old = self.by_age.is_late(health, step.now_ns, by_age);
        facts.check("timely.checkpoint", !is_too_long && !is_too_old, || {
            let why = match is_too_long {
                true => format!("grown by {} bytes, and {threshold} suffice", self.log_bytes),
                false => format!("had unsaved changes for more than {age:?}"),
            };
            let (member, index) = (show::member(step.member), self.index);
            format!("{member} is overdue for a checkpoint: since index {index}, its log has {why}")
        })
    }
}

/// Adds a margin to a size, because the node stores a conf change in a slightly longer encoding.
fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 8)
}

/// Returns whether an entry in `after + 1..=last` sets the cluster version, as a downgrade does.
fn sets_cluster_version(ledger: &Ledger, after: u64, last: u64) -> bool {
    let entries = (after + 1..=last).map(|index| ledger.at(index));
    let mut requests = entries.filter(|it| it.applied.is_some());
    requests.any(|it| it.request().cluster_version_set.is_some())
}
