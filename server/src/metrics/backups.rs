//! The numbers of backups that make themselves.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use super::value::{Counter, Gauge};

/// How the backups of a member are doing.
#[derive(Debug, Default)]
pub struct BackupMetrics {
    /// Whether there are to be any.
    pub is_wanted: Gauge,
    /// Bytes that the place has taken.
    pub bytes: Counter,
    /// What the place has refused, and images that could not be made.
    pub failures: Counter,
    /// When the last full image was taken that is there, in seconds since 1970.
    pub image_taken: Gauge,
    /// How often this member found that part of the backup history is lost.
    pub(crate) losses: Counter,
    /// Whether another cluster with the same id interferes with this leader's backups.
    pub(crate) conflict: Gauge,
    /// Since when the oldest write waits that is not backed up.
    oldest_pending_write: Mutex<Option<Instant>>,
}

impl BackupMetrics {
    /// Says since when the oldest write waits that is not backed up; none while all are, and while another member leads.
    pub fn set_oldest_pending_write(&self, since: Option<Instant>) {
        *self
            .oldest_pending_write
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// What was said last.
    pub fn oldest_pending_write(&self) -> Option<Instant> {
        *self
            .oldest_pending_write
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
