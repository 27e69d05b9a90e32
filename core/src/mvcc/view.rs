//! Reading handles.

use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{request_op, response_op};
use quorate_proto::mvccpb::KeyValue;

use super::arena::batch::RowBatch;
use super::compressor::{Compressor, VALUE_BYTES_MIN};
use super::listing::Listing;
use super::offload::OffloadHandle;
use super::priority_boost::PriorityBoost;
use super::range::{self, TotalCount};
use super::state::{KeyRange, Shared, State};
use super::stored_record::StoredRecord;
use super::{HashKv, Row, compare, hash};
use crate::error::RequestError;
use crate::types::Revision;

/// A handle that reads while the store is written; cheap to clone, `Send + Sync`.
///
/// A read sees the store at one revision, fixed when it begins. It holds the store's lock only for some hundred keys
/// at a time; what it returns are views of the stored bytes, which it keeps alive.
#[derive(Clone, Debug)]
pub struct View {
    pub(super) shared: Arc<Shared>,
}

impl View {
    /// The current main revision.
    pub fn revision(&self) -> Revision {
        Revision(self.shared.revision())
    }

    /// The compact revision; -1 when never compacted.
    pub fn compact_revision(&self) -> Revision {
        Revision(self.shared.compacted())
    }

    /// The key as it is now.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let found = {
            let state = self.shared.read();
            state.find(key, state.revision)
        };
        found.map(StoredRecord::decode)
    }

    /// The key as it was right before a revision, as a watch with `prev_kv` shows it; `None` if it did not exist
    /// or if that revision is compacted.
    pub fn get_before(&self, key: &[u8], revision: Revision) -> Option<KeyValue> {
        let found = {
            let state = self.shared.read();
            if revision.0 - 1 < state.compacted {
                return None;
            }
            state.find(key, revision.0 - 1)
        };
        found.map(StoredRecord::decode)
    }

    /// Answers a range with all of etcd's options; the header holds the revision only.
    pub fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, RequestError> {
        range::range(&self.shared, None, request, TotalCount::Exact)
    }

    /// The same answer, its values still to be opened.
    pub fn list(&self, request: &pb::RangeRequest) -> Result<Listing, RequestError> {
        range::list(&self.shared, None, request, TotalCount::Exact).map(Listing::with_encoded_len)
    }

    /// The same for a range that is read in pieces: `count` is not to be relied on, since counting what a past
    /// revision shows takes longer than reading a piece of it.
    pub fn list_uncounted(&self, request: &pb::RangeRequest) -> Result<Listing, RequestError> {
        range::list(&self.shared, None, request, TotalCount::Optional)
            .map(Listing::with_encoded_len)
    }

    /// Answers a read-only transaction, which holds nothing but ranges; the header holds the revision only.
    pub fn read_txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, RequestError> {
        let pin = self.pin_current();
        let revision = pin.revision.0;
        let succeeded = compare::all_hold(&self.shared, revision, &request.compare);
        let operations = if succeeded {
            &request.success
        } else {
            &request.failure
        };
        for operation in operations {
            compare::check_range(&self.shared, revision, range_of(operation))?;
        }
        let mut responses = Vec::with_capacity(operations.len());
        for operation in operations {
            let response = range::range(
                &self.shared,
                Some(revision),
                range_of(operation),
                TotalCount::Exact,
            )?;
            responses.push(pb::ResponseOp {
                response: Some(response_op::Response::ResponseRange(response)),
            });
        }
        Ok(pb::TxnResponse {
            header: Some(super::header(revision)),
            succeeded,
            responses,
        })
    }

    /// `HashKV` at a revision, 0 is the current one.
    pub fn hash_kv(&self, revision: Revision) -> Result<HashKv, RequestError> {
        hash::hash_kv(self, revision.0)
    }

    /// Hashes kept of the latest compactions, in the order of their revision; without those that tell nothing, since no
    /// key was left.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        let state = self.shared.read();
        let comparable = state.hashes.iter().filter(|kept| kept.is_comparable);
        comparable.map(|kept| kept.hash).collect()
    }

    /// Whether a hash at a revision can be compared with that of another member. Not where the revision shows no key: it
    /// then depends on whether its member has compacted, in etcd too; nor where that is not known any more.
    pub fn is_hash_comparable_at(&self, revision: Revision) -> bool {
        let mut any = false;
        let mut resume = None;
        loop {
            let state = self.shared.read();
            if revision.0 < state.compacted {
                return false;
            }
            let all = KeyRange::new(&[], &[0]);
            resume = state.walk(all, resume.as_ref(), revision.0, |_| {
                any = true;
                false
            });
            if any || resume.is_none() {
                return any;
            }
        }
    }

    /// Up to `limit` rows of the history in revision order, from (main, sub) on. A reader that must not miss a row
    /// looks at [`Self::compact_revision`] afterwards: rows below it may be gone.
    pub fn history(&self, from: (i64, i64), limit: usize) -> Vec<Row> {
        decode_rows(self.stored_history(from, limit))
    }

    /// The first revision, from the compact revision on, with a key that the index lacks. A sound store has none. For
    /// simulations: it looks at all these rows under the lock.
    pub fn first_unindexed(&self) -> Option<Revision> {
        let state = self.shared.read();
        let rows = rows(
            &state,
            (state.compacted, 0),
            (state.revision + 1, 0),
            usize::MAX,
        );
        let is_unindexed = |row: &&StoredRow| state.index.find(&state.arena, row.key()).is_err();
        rows.iter().find(is_unindexed).map(|row| Revision(row.main))
    }

    /// The rows of [`Self::history`], still to be opened.
    pub(crate) fn stored_history(&self, from: (i64, i64), limit: usize) -> Vec<StoredRow> {
        let state = self.shared.read();
        let to = (state.revision + 1, 0);
        rows(&state, from, to, limit)
    }

    /// Whether values may have to be opened, which takes some microseconds each.
    pub fn has_out_of_line_values(&self) -> bool {
        self.shared.read().arena.has_out_of_line_values
    }

    /// Has threads hurry while they keep the mutator from its lock. What was set first stays.
    pub fn set_priority_boost(&self, boost: PriorityBoost) {
        let _ = self.shared.priority_boost.set(boost);
    }

    /// What packs the rows of this store.
    pub fn compressor(&self) -> Compressor {
        Compressor::new(Arc::clone(&self.shared))
    }

    /// Its values that files could lend.
    pub(crate) fn offload_handle(&self) -> OffloadHandle {
        OffloadHandle {
            shared: Arc::clone(&self.shared),
            value_bytes_min: VALUE_BYTES_MIN,
        }
    }

    /// For simulations: flips a bit of one value that is borrowed from the image or the log, whichever has a file at this
    /// path. Whether there was one; who reads it panics.
    pub fn corrupt_file_backed_value(
        &self,
        path: &str,
        random_below: impl FnMut(usize) -> usize,
    ) -> bool {
        self.shared
            .write()
            .arena
            .corrupt_file_backed_value(path, random_below)
    }

    /// Holds off the removal of compacted rows, for a scan of the whole history as it is now.
    pub fn pin(&self) -> Pin {
        let state = self.shared.read();
        self.pin_at(&state, i64::MIN)
    }

    /// Holds off the removal of what the current revision shows, and of every row above it.
    pub fn pin_current(&self) -> Pin {
        let state = self.shared.read();
        self.pin_at(&state, state.revision)
    }

    fn pin_at(&self, state: &State, pinned: i64) -> Pin {
        self.shared.pin(pinned);
        Pin {
            view: self.clone(),
            pinned,
            epoch: state.epoch,
            revision: Revision(state.revision),
            compact_revision: Revision(state.compacted),
            scheduled: state.scheduled.map(Revision),
            finished: state.finished.map(Revision),
        }
    }

    /// An honest estimate of the size of the database image, rows that a compaction still has to remove included.
    pub fn size_bytes(&self) -> u64 {
        self.shared.read().size_bytes()
    }

    /// Bytes of memory that rows, index and history take.
    pub fn memory_bytes(&self) -> usize {
        let state = self.shared.read();
        state.arena.memory_bytes() + state.index.memory_bytes() + state.history.memory_bytes()
    }
}

/// Holds off the removal of compacted rows as long as it lives. Writes go on, above its revision.
#[derive(Debug)]
pub struct Pin {
    view: View,
    pinned: i64,
    epoch: u64,
    /// The revision of the store when it was pinned.
    pub revision: Revision,
    /// The compact revision when it was pinned.
    pub compact_revision: Revision,
    /// The last compaction asked for, `scheduledCompactRev` of the image.
    pub scheduled: Option<Revision>,
    /// The last compaction whose rows are gone, `finishedCompactRev` of the image.
    pub finished: Option<Revision>,
}

impl Pin {
    /// Up to `limit` rows in revision order, from (main, sub) to the pinned revision; `None` if the whole store was
    /// replaced meanwhile.
    pub fn history(&self, from: (i64, i64), limit: usize) -> Option<Vec<Row>> {
        self.stored_history(from, limit).map(decode_rows)
    }

    /// The same rows, still to be opened.
    pub(crate) fn stored_history(&self, from: (i64, i64), limit: usize) -> Option<Vec<StoredRow>> {
        let batch = self.read_batch(from, limit)?;
        let rows = batch.rows().map(|row| StoredRow {
            main: row.main,
            sub: row.sub,
            tombstone: row.location.is_tombstone(),
            record: row.record,
        });
        Some(rows.take_while(|row| row.main <= self.revision.0).collect())
    }

    /// Up to `limit` rows in revision order, also those above the pinned revision.
    pub(super) fn read_batch(&self, from: (i64, i64), limit: usize) -> Option<RowBatch> {
        let state = self.view.shared.read();
        if !self.matches_epoch(&state) {
            return None;
        }
        let position = state.history.seek(&state.arena, from);
        let rows = state.history.iter(position).take(limit).collect();
        Some(state.arena.read_batch(rows))
    }

    /// Whether the store is still the one that was pinned: if it was replaced, nothing is held off.
    pub fn holds(&self) -> bool {
        self.matches_epoch(&self.view.shared.read())
    }

    /// Whether the store is still the one that was pinned.
    pub(super) fn matches_epoch(&self, state: &State) -> bool {
        state.epoch == self.epoch
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.view.shared.unpin(self.pinned);
    }
}

/// A row whose record is opened when it is needed: history may be long, and much of it is only looked through.
#[derive(Clone, Debug)]
pub(crate) struct StoredRow {
    pub(crate) main: i64,
    pub(crate) sub: i64,
    pub(crate) tombstone: bool,
    record: StoredRecord,
}

impl StoredRow {
    pub(crate) fn key(&self) -> &[u8] {
        self.record.key()
    }
}

impl From<StoredRow> for Row {
    fn from(row: StoredRow) -> Self {
        Self {
            main: row.main,
            sub: row.sub,
            tombstone: row.tombstone,
            key_value: row.record.into_encoded(),
        }
    }
}

fn decode_rows(rows: Vec<StoredRow>) -> Vec<Row> {
    rows.into_iter().map(Row::from).collect()
}

fn rows(state: &State, from: (i64, i64), to: (i64, i64), limit: usize) -> Vec<StoredRow> {
    let position = state.history.seek(&state.arena, from);
    let row_of = |location| {
        let (main, sub) = state.arena.revision(location);
        StoredRow {
            main,
            sub,
            tombstone: location.is_tombstone(),
            record: state.arena.share(location),
        }
    };
    state
        .history
        .iter(position)
        .take(limit)
        .map(row_of)
        .take_while(|row| (row.main, row.sub) < to)
        .collect()
}

fn range_of(operation: &pb::RequestOp) -> &pb::RangeRequest {
    match &operation.request {
        Some(request_op::Request::RequestRange(range)) => range,
        _ => panic!("a read-only transaction holds nothing but ranges"),
    }
}
