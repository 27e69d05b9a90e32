//! Schedules the full snapshots that a leader uploads, based on the age of the last snapshot and
//! the growth of the Raft log. Failed attempts are retried with exponential backoff.

use std::time::Duration;

use super::{Action, Context, Notice, Outcome, RETRY_INTERVAL, unexpected};
use crate::object::{Kind, Object, snapshot_path};

/// A new snapshot is due once the log segments uploaded since the last snapshot are, in total, this
/// many times as large as that snapshot. The segments must also total at least [`LOG_BYTES_MIN`].
/// The new snapshot limits how many entries a restore must replay.
const LOG_TO_SNAPSHOT_RATIO: u64 = 4;
const LOG_BYTES_MIN: u64 = 1 << 30;

/// The maximum delay before a failed snapshot is retried. The delay grows with each failure,
/// because taking a snapshot is expensive.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct SnapshotScheduler {
    step: Step,
    /// The newest snapshot in the backup. After a leader change, it is unknown until the new leader
    /// has listed the backup target.
    newest: Option<Object>,
    /// The size of the log segments uploaded since the newest snapshot, in bytes.
    log_bytes: u64,
    /// The monotonic time since which the backup has needed a new snapshot. A snapshot is needed if
    /// the cluster's latest state cannot be restored from the backup. `None` if that state can be
    /// restored.
    needed_since: Option<Duration>,
    retry_at: Duration,
    retry_interval: Duration,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Take,
    /// The snapshot has been taken but not uploaded, so the store must retain the snapshot's data.
    /// Before the upload starts, this leader must announce the snapshot's Raft index to any other
    /// process that writes backups to the same directory or bucket. It does so by recording the
    /// index there.
    Pinned(Object),
    Upload(Object),
    Discard,
}

impl SnapshotScheduler {
    /// Requests a new snapshot, because the backup cannot restore the cluster's latest state.
    /// `since` is the monotonic time at which that problem began.
    pub(super) fn request(&mut self, since: Duration) {
        self.newest = None;
        self.needed_since.get_or_insert(since);
    }

    /// Records that the latest state can be restored from `snapshot` and the log segments that
    /// follow it. `log_bytes` is the total size of those segments.
    pub(super) fn on_restorable(&mut self, snapshot: &Object, log_bytes: u64) {
        self.newest = Some(snapshot.clone());
        self.log_bytes = log_bytes;
        self.needed_since = None;
    }

    pub(super) fn on_segment(&mut self, bytes: u64) {
        self.log_bytes += bytes;
    }

    pub(super) fn newest(&self) -> Option<&Object> {
        self.newest.as_ref()
    }

    pub(super) fn needed_since(&self) -> Option<Duration> {
        self.needed_since
    }

    /// Returns the Raft index of the snapshot that has been taken and is waiting to be uploaded, if
    /// any.
    pub(super) fn pinned_index(&self) -> Option<u64> {
        match &self.step {
            Step::Pinned(snapshot) => Some(snapshot.last()),
            _ => None,
        }
    }

    /// Returns whether the member can shut down without waiting for a backup snapshot. Returns
    /// `false` while a snapshot is in progress. Also returns `false` if a snapshot is still needed,
    /// unless the last attempt to make one failed.
    pub(super) fn is_settled(&self) -> bool {
        let has_failed = !self.retry_interval.is_zero();
        matches!(self.step, Step::Idle) && (self.needed_since.is_none() || has_failed)
    }

    pub(super) fn poll(
        &mut self,
        context: &Context,
        timeline: &str,
        upload_limit: u64,
        is_failing: bool,
    ) -> Option<Action> {
        match &self.step {
            Step::Idle if !is_failing && self.is_due(context) => {
                self.step = Step::Take;
                Some(Action::TakeSnapshot)
            }
            Step::Pinned(snapshot) if snapshot.last() <= upload_limit => {
                let path =
                    snapshot_path(timeline, snapshot.last(), snapshot.revision, snapshot.time);
                self.step = Step::Upload(Object {
                    path: path.clone(),
                    ..snapshot.clone()
                });
                Some(Action::UploadSnapshot(path))
            }
            // Release the captured snapshot while uploads are failing. The snapshot keeps old key
            // versions in the store, and so blocks compaction.
            Step::Pinned(_) if is_failing => {
                self.step = Step::Discard;
                Some(Action::DiscardSnapshot)
            }
            _ => None,
        }
    }

    fn is_due(&self, context: &Context) -> bool {
        let is_old = |snapshot: &Object| {
            let now = context.now.wall;
            // Measure the age as an absolute difference, so that a snapshot with a timestamp in the
            // future also counts as old. Otherwise, after a clock jump, the leader might stop
            // taking new snapshots, and old backups would then not expire.
            let age = now.since(snapshot.time).max(snapshot.time.since(now));
            let log_bytes_max = snapshot
                .bytes
                .saturating_mul(LOG_TO_SNAPSHOT_RATIO)
                .max(LOG_BYTES_MIN);
            age >= context.settings.snapshot_interval || self.log_bytes >= log_bytes_max
        };
        let is_old = context.stop_at.is_none() && self.newest.as_ref().is_some_and(is_old);
        context.now.monotonic >= self.retry_at && (self.needed_since.is_some() || is_old)
    }

    pub(super) fn complete(&mut self, context: &mut Context, result: Result<Outcome, String>) {
        match (std::mem::take(&mut self.step), result) {
            (
                Step::Take,
                Ok(Outcome::Taken {
                    index,
                    revision,
                    time,
                }),
            ) => {
                self.step = Step::Pinned(Object {
                    kind: Kind::Snapshot { index },
                    revision,
                    time,
                    bytes: 0,
                    path: String::new(),
                });
            }
            (Step::Upload(snapshot), Ok(Outcome::Uploaded(bytes))) => {
                context
                    .notices
                    .push(Notice::SnapshotStored(snapshot.time, bytes));
                self.retry_interval = Duration::ZERO;
                self.on_restorable(&Object { bytes, ..snapshot }, 0);
            }
            (Step::Discard, _) => self.back_off(context),
            (_, Err(error)) => {
                context.notices.push(Notice::Failed(error));
                self.back_off(context);
            }
            (_, Ok(outcome)) => unexpected(&outcome),
        }
    }

    fn back_off(&mut self, context: &Context) {
        self.retry_interval = (2 * self.retry_interval).clamp(RETRY_INTERVAL, RETRY_INTERVAL_MAX);
        self.retry_at = context.now.monotonic + self.retry_interval;
    }
}
