//! Scans the key and size of every stored version, without reading values.

use super::state::CHECKPOINT_ROW_BYTES;
use super::{Pin, View};
use crate::primitives::types::Revision;

/// Each row costs an index lookup under the store's lock, for which the writer may have to wait.
const BATCH_ROWS: usize = 128;

/// A scan of the store at one revision. It delays compaction until it is dropped.
#[derive(Debug)]
pub struct VersionScan {
    view: View,
    pin: Pin,
    next: (i64, i64),
}

/// The space that one version of a key takes.
#[derive(Clone, Copy, Debug)]
pub struct VersionSize<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The size in a checkpoint, which the quota limits.
    pub bytes: u64,
    /// Whether this is the key's current value, rather than an older one or a tombstone.
    pub is_live: bool,
}

impl VersionScan {
    /// Starts a scan at the current revision.
    pub fn new(view: &View) -> Self {
        Self {
            view: view.clone(),
            pin: view.pin(),
            next: (0, 0),
        }
    }

    /// Returns the revision that is scanned.
    pub fn revision(&self) -> Revision {
        self.pin.revision
    }

    /// Visits the next batch's versions of keys under `prefix`, outside the store's lock. Returns
    /// whether to continue, or `None` if a snapshot has replaced the store.
    pub fn step(&mut self, prefix: &[u8], visit: &mut dyn FnMut(VersionSize<'_>)) -> Option<bool> {
        let mut rows = self.pin.stored_history(self.next, BATCH_ROWS)?;
        let Some(last) = rows.last() else {
            return Some(false);
        };
        self.next = (last.main, last.sub + 1);
        rows.retain(|row| row.key().starts_with(prefix));
        let state = self.view.shared.read();
        if !self.pin.matches_epoch(&state) {
            return None;
        }
        let versions = rows.iter().map(|row| {
            let current = state.get(row.key(), self.pin.revision.0);
            VersionSize {
                key: row.key(),
                bytes: CHECKPOINT_ROW_BYTES + u64::from(row.tombstone) + row.record_len() as u64,
                is_live: !current.is_tombstone()
                    && state.arena.revision(current) == (row.main, row.sub),
            }
        });
        let versions: Vec<_> = versions.collect();
        drop(state);
        versions.into_iter().for_each(visit);
        Some(true)
    }
}
