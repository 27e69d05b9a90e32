//! Metrics of the built-in continuous backup.

use std::sync::Mutex;
use std::time::Instant;

use super::lock;
use super::value::{Counter, Gauge};

/// The state of a member's continuous backup.
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    /// 1 if backups are enabled, otherwise 0.
    pub is_wanted: Gauge,
    /// The number of bytes written to the backup target.
    pub bytes: Counter,
    /// The number of backup operations that failed: writes to the backup target, and attempts to
    /// create a snapshot.
    pub failures: Counter,
    /// The creation time of the latest full snapshot in the backup, as a Unix timestamp in seconds.
    pub snapshot_taken: Gauge,
    /// The number of times that this member detected a gap in the backup: objects were missing from
    /// the backup target, or Raft entries were purged before they were uploaded.
    pub(crate) losses: Counter,
    /// 1 if this member is the leader and has detected another cluster with the same ID writing to
    /// the same backup location. Otherwise 0.
    pub(crate) conflict: Gauge,
    /// 1 if this member leads a cluster that does not continue an older backup with its ID.
    pub(crate) unrelated: Gauge,
    /// 1 if this member cannot write to the backup target.
    pub(crate) unwritable: Gauge,
    /// The time of the oldest write that has not been backed up yet.
    oldest_pending_write: Mutex<Option<Instant>>,
}

impl BackupMetrics {
    /// Sets the time of the oldest write that has not been backed up. Pass `None` if the backup is
    /// current.
    pub(crate) fn set_oldest_pending_write(&self, since: Option<Instant>) {
        *lock(&self.oldest_pending_write) = since;
    }

    /// Returns the time of the oldest write that has not been backed up, if any.
    pub(crate) fn oldest_pending_write(&self) -> Option<Instant> {
        *lock(&self.oldest_pending_write)
    }
}
