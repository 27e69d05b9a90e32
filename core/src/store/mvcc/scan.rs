//! A resumable scan of a key range at a fixed revision.
//!
//! A scan holds the store's lock for one short batch at a time. Writes between two batches have
//! higher revisions, so the scan does not see them.

use std::sync::Arc;

use bytes::Bytes;

use super::arena::Location;
use super::budget::Budget;
use super::state::{KeyRange, Shared, State};
use super::stored_record::StoredRecord;
use crate::primitives::error::RequestError;

/// The position of a scan. Every call must pass the same key range.
#[derive(Debug)]
pub(super) struct Scan {
    revision: i64,
    /// The last key visited; the next batch starts after it.
    resume: Option<Bytes>,
    is_done: bool,
    /// The store in which `revision` is pinned, once the scan has needed a second batch.
    pinned_in: Option<Arc<Shared>>,
    /// A reusable buffer for the rows of one batch.
    rows: Vec<Location>,
}

/// A store whose read lock is held.
#[derive(Clone, Copy)]
pub(super) struct Locked<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) state: &'a State,
}

impl Scan {
    pub(super) fn new(revision: i64) -> Self {
        Self {
            revision,
            resume: None,
            is_done: false,
            pinned_in: None,
            rows: Vec::new(),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns to the start of the range.
    pub(super) fn rewind(&mut self) {
        self.resume = None;
        self.is_done = false;
    }

    /// Appends the records of the next batch of keys to `records`. The scan ends early if the batch
    /// has `wanted` records.
    pub(super) fn collect(
        &mut self,
        store: Locked<'_>,
        keys: KeyRange<'_>,
        wanted: usize,
        records: &mut Vec<StoredRecord>,
        budget: &mut Budget,
    ) -> Result<(), RequestError> {
        self.check(store.state)?;
        let (state, rows) = (store.state, &mut self.rows);
        rows.clear();
        let resume = state.walk(keys, self.resume.as_ref(), self.revision, budget, |row| {
            rows.push(row);
            rows.len() < wanted
        });
        state.arena.share_all(rows, records);
        self.end_batch(store.shared, resume);
        Ok(())
    }

    /// Returns the number of keys in the next batch.
    pub(super) fn count(
        &mut self,
        store: Locked<'_>,
        keys: KeyRange<'_>,
        budget: &mut Budget,
    ) -> Result<u64, RequestError> {
        self.check(store.state)?;
        let from = self.resume.as_ref();
        let (count, resume) = store.state.count(keys, from, self.revision, budget);
        self.end_batch(store.shared, resume);
        Ok(count)
    }

    /// Fails if the store might no longer have versions that the scan needs. The scan's pin holds
    /// back compaction, so this happens only if a Raft snapshot has replaced the store.
    fn check(&self, state: &State) -> Result<(), RequestError> {
        if self.revision < state.floor {
            return Err(RequestError::Compacted);
        }
        Ok(())
    }

    /// Pins the scan's revision if more batches follow. The store's lock must still be held.
    fn end_batch(&mut self, shared: &Arc<Shared>, resume: Option<Bytes>) {
        self.is_done = resume.is_none();
        self.resume = resume;
        if !self.is_done && self.pinned_in.is_none() {
            shared.pin(self.revision);
            self.pinned_in = Some(Arc::clone(shared));
        }
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        if let Some(shared) = &self.pinned_in {
            shared.unpin(self.revision);
        }
    }
}
