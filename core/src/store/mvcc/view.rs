//! Handles for reading the MVCC store from other threads ([`View`]), and guards that delay
//! compaction while a reader needs old revisions ([`Pin`]).

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::arena::batch::RowBatch;
use super::budget::Budget;
use super::damage::Verified;
use super::hasher::Hasher;
use super::listing::Listing;
use super::offload::OffloadHandle;
use super::range::{self, TotalCount};
use super::state::{KeyRange, Shared, State};
use super::stored_record::{self, Access, StoredRecord};
use super::usage::ValueUsage;
use super::{HashKv, Row, hash};
use crate::primitives::error::RequestError;
use crate::primitives::repair::{FileDamage, ValueId};
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;
use crate::primitives::types::Revision;

/// The maximum number of rows that a [`Pin`] reads under one acquisition of the store's lock.
pub(super) const PIN_BATCH_ROWS: Size =
    Size::new("view pin batch rows", if SMALL_SIZES { 4 } else { 512 });

/// The number of rows that [`View::prefetch_replaced`] examines.
const LOOKAHEAD_ROWS: usize = 512;

/// Rows of the history, and the (main, sub) revision after them.
type PinnedBatch = (RowBatch, Option<(i64, i64)>);

/// A handle for reading the store concurrently with the writer. Cheap to clone, and `Send + Sync`.
///
/// Each read sees a consistent state at one revision. A long read releases the store's lock after
/// at most a few hundred keys, and then acquires it again. Results hold reference-counted pointers
/// to the store's buffers instead of copies.
///
/// A read of a damaged file-backed value fails with [`RequestError::DamagedValue`].
#[derive(Clone, Debug)]
pub struct View {
    pub(super) shared: Arc<Shared>,
}

impl View {
    /// Returns the current revision.
    pub fn revision(&self) -> Revision {
        Revision(self.shared.revision())
    }

    /// Returns the compact revision, or -1 if the store was never compacted.
    pub fn compact_revision(&self) -> Revision {
        Revision(self.shared.compacted())
    }

    /// Returns the current version of `key`, or `None` if it does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, RequestError> {
        self.shared.get(key)
    }

    /// Returns the version of `key` just before `revision`, for a watch's `prev_kv`. Returns `None`
    /// if the key did not exist then, or if that revision is compacted.
    pub fn get_before(
        &self,
        key: &[u8],
        revision: Revision,
    ) -> Result<Option<KeyValue>, RequestError> {
        let state = self.shared.read();
        let found = (revision.0 > state.compacted).then(|| state.find(key, revision.0 - 1));
        drop(state);
        self.decode(found.flatten())
    }

    /// Returns whether the events of `revision` are within `reach`. Call this after reading them,
    /// to detect a compaction that raced with the read.
    pub(crate) fn has_events_of(&self, revision: i64, reach: Reach) -> bool {
        revision >= self.shared.compacted() || revision >= reach.oldest(&self.shared.read())
    }

    /// Like [`Self::get_before`], for the key of the row at the (main, sub) `revision`, which must
    /// be within `reach`.
    pub(crate) fn get_replaced(
        &self,
        revision: (i64, i64),
        reach: Reach,
    ) -> Result<Option<KeyValue>, RequestError> {
        self.decode(self.find_replaced(revision, reach))
    }

    fn find_replaced(&self, revision: (i64, i64), reach: Reach) -> Option<StoredRecord> {
        let state = self.shared.read();
        (revision.0 > reach.oldest(&state)).then(|| state.find_replaced(revision))?
    }

    fn decode(&self, record: Option<StoredRecord>) -> Result<Option<KeyValue>, RequestError> {
        let read = record.map(StoredRecord::decode);
        self.shared.damage.check(read.transpose())
    }

    /// Starts loading the cold values of the watch event for `row`. Returns whether to wait for them.
    pub(crate) fn load_in_background(&self, row: &StoredRow, with_previous: bool) -> bool {
        let previous = || self.find_replaced((row.main, row.sub), Reach::Retained);
        row.record.load_in_background(Access::Sequential)
            || with_previous && previous().is_some_and(|it| it.load_in_background(Access::Random))
    }

    /// Asks the disk for the `prev_kv` values of the next events after `row`, so that a watch does
    /// not wait for them one by one. `is_wanted` selects the rows that need such a value.
    pub(crate) fn prefetch_replaced(
        &self,
        row: &StoredRow,
        is_wanted: impl FnMut(&&StoredRow) -> bool,
    ) {
        let rows = self.stored_history((row.main, row.sub + 1), LOOKAHEAD_ROWS);
        let replaced = |row: &StoredRow| self.find_replaced((row.main, row.sub), Reach::Retained);
        stored_record::prefetch(rows.iter().filter(is_wanted).filter_map(replaced));
    }

    /// Reads the value of a row of this store.
    pub(crate) fn load(&self, row: StoredRow) -> Result<Row, RequestError> {
        self.shared.damage.check(row.load())
    }

    fn load_all(&self, rows: Vec<StoredRow>) -> Result<Vec<Row>, RequestError> {
        rows.into_iter().map(|row| self.load(row)).collect()
    }

    /// Executes a range request, with all of etcd's options. The response header contains only the
    /// revision.
    pub fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, RequestError> {
        range::range(&self.shared, None, request)
    }

    /// Like [`Self::range`], but returns `None` if the read might have to wait for the disk.
    pub fn range_if_cached(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<Option<pb::RangeResponse>, RequestError> {
        if request.sort_target() == pb::range_request::SortTarget::Value
            && self.has_out_of_line_values()
        {
            return Ok(None);
        }
        let listing = range::list(&self.shared, None, request, TotalCount::Exact)?;
        self.shared.damage.check(listing.decode_cached())
    }

    /// Executes a range request like [`Self::range`], but defers reading and encoding the
    /// values.
    pub fn list(&self, request: &pb::RangeRequest) -> Result<Listing, RequestError> {
        range::list(&self.shared, None, request, TotalCount::Exact)
            .map(|listing| listing.deferred(&self.shared.damage))
    }

    /// Like [`Self::list`], but the result's `count` can be lower than the number of keys in
    /// the range. Use this method to read a range in pages, because counting all keys at a past
    /// revision takes longer than reading one page.
    pub fn list_uncounted(&self, request: &pb::RangeRequest) -> Result<Listing, RequestError> {
        range::list(&self.shared, None, request, TotalCount::Optional)
            .map(|listing| listing.deferred(&self.shared.damage))
    }

    /// Reads every file-backed value, and returns the first one that has changed on disk. The node
    /// learns of those that have, up to a limit, and repairs them.
    pub fn find_damaged_value(&self) -> Option<FileDamage> {
        self.pin().find_damaged_value()
    }

    /// Computes `HashKV` at `revision`, or at the current revision if it is 0. Fails with
    /// [`RequestError::DamagedValue`] if a file-backed value is damaged.
    pub fn hash_kv(&self, revision: Revision) -> Result<HashKv, RequestError> {
        hash::hash_kv(self, revision.0)
    }

    /// Returns the hashes of the most recent compactions, oldest first. A compaction is omitted if
    /// the store had no keys at the compact revision, or only keys that this revision may have
    /// deleted and put again. Its hash can then differ between healthy members.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        let state = self.shared.read();
        let comparable = state.hashes.iter().filter(|kept| kept.is_comparable);
        comparable.map(|kept| kept.hash).collect()
    }

    /// Returns whether members can compare their `HashKV` results at `revision`.
    ///
    /// Returns `false` if `revision` has been compacted, or if the store has no keys at `revision`.
    /// As in etcd, the hash of a store without keys depends on whether the member has run a
    /// compaction, so it can differ between healthy members.
    pub fn is_hash_comparable_at(&self, revision: Revision) -> bool {
        self.has_keys_at(revision.0, |state| revision.0 >= state.compacted) == Some(true)
    }

    /// Returns whether any key exists at `revision`, or `None` once `is_readable` returns `false`.
    /// As in etcd's hash, a key does not count if `revision` has deleted it and put it again.
    pub(super) fn has_keys_at(
        &self,
        revision: i64,
        is_readable: impl Fn(&State) -> bool,
    ) -> Option<bool> {
        // Start at the empty key, because `snapshot restore --bump-revision` writes a placeholder
        // row under that key.
        let (all, mut budget) = (KeyRange::new(&[], &[0]), Budget::UNLIMITED);
        let (mut any, mut resume) = (false, None);
        loop {
            let state = self.shared.read();
            if !is_readable(&state) {
                return None;
            }
            resume = state.walk(all, resume.as_ref(), revision, &mut budget, |row| {
                any = !state.was_deleted_in(row, revision);
                !any
            });
            if any || resume.is_none() {
                return Some(any);
            }
        }
    }

    /// Returns up to `limit` rows in revision order. `from` is the position to start at, as
    /// (revision, sub-revision). Compaction may have removed some of the requested rows. To detect
    /// that, check [`Self::compact_revision`] after the call.
    pub fn history(&self, from: (i64, i64), limit: usize) -> Result<Vec<Row>, RequestError> {
        self.load_all(self.stored_history(from, limit))
    }

    /// Checks that every key in the history is also in the key index, starting at the compact
    /// revision. Returns the first revision that changed a key that the index lacks. A result of
    /// `Some` indicates a bug.
    ///
    /// Only the simulator should call this method, because the method holds the store's lock for
    /// the whole scan.
    pub fn first_unindexed(&self) -> Option<Revision> {
        let state = self.shared.read();
        let rows = committed_rows(&state, (state.compacted, 0), usize::MAX);
        let is_unindexed = |row: &&StoredRow| state.index.find(&state.arena, row.key()).is_err();
        rows.iter().find(is_unindexed).map(|row| Revision(row.main))
    }

    /// Like [`Self::history`], but does not read the values.
    pub(crate) fn stored_history(&self, from: (i64, i64), limit: usize) -> Vec<StoredRow> {
        committed_rows(&self.shared.read(), from, limit)
    }

    /// Returns whether the store has ever had a file-backed value, which is slower to read.
    pub fn has_out_of_line_values(&self) -> bool {
        self.shared.read().arena.has_out_of_line_values
    }

    /// Returns the size of the values in memory and in files.
    pub fn value_usage(&self) -> ValueUsage {
        self.shared.read().arena.usage()
    }

    pub(crate) fn offload_handle(&self) -> OffloadHandle {
        OffloadHandle {
            shared: Arc::clone(&self.shared),
        }
    }

    /// Simulates bit rot by flipping one bit in a value that the store reads from the checkpoint or
    /// WAL segment at `path`. Returns whether such a value exists. Reading the value afterward
    /// fails.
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

    /// Holds back all compactions that are requested from now on, until the returned `Pin` is
    /// dropped. Use this for a full scan of the store.
    pub fn pin(&self) -> Pin {
        let state = self.shared.read();
        self.pin_at(&state, state.compacted)
    }

    /// Returns a guard that holds back compaction. Until the guard is dropped, compaction keeps the
    /// key versions that are visible at the current revision, and all later versions.
    pub(crate) fn pin_current(&self) -> Pin {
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

    /// Estimates the size of a checkpoint in bytes, including rows that compaction has yet to
    /// remove.
    pub fn size_bytes(&self) -> u64 {
        self.shared.read().size_bytes()
    }

    /// Returns the number of stored versions of all keys.
    pub fn row_count(&self) -> usize {
        self.shared.read().history.row_count()
    }

    /// Returns the heap memory used by the rows, the key index and the history, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let state = self.shared.read();
        state.arena.memory_bytes()
            + state.index.memory_bytes()
            + state.history.memory_bytes()
            + state.samples.memory_bytes()
    }
}

/// How far back a watch may read the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// To the compact revision.
    Uncompacted,
    /// Also to compacted revisions whose removal has not begun. A [`Pin`] delays that removal.
    Retained,
}

impl Reach {
    fn oldest(self, state: &State) -> i64 {
        match self {
            Self::Uncompacted => state.compacted,
            Self::Retained => state.floor,
        }
    }
}

/// While this guard exists, compaction does not remove the versions of keys that it protects. The
/// guard does not block writes.
#[derive(Debug)]
pub struct Pin {
    view: View,
    pinned: i64,
    epoch: u64,
    /// The store's revision when this `Pin` was created.
    pub revision: Revision,
    /// The store's compact revision at the time that this `Pin` was created.
    pub compact_revision: Revision,
    /// The revision of the last compaction that had been requested when this `Pin` was created
    /// (etcd's `scheduledCompactRev`).
    pub scheduled: Option<Revision>,
    /// The revision of the last completed compaction (etcd's `finishedCompactRev`), as of the time
    /// this `Pin` was created.
    pub finished: Option<Revision>,
}

impl Pin {
    /// Returns the oldest revision that this guard protects.
    pub(crate) fn pinned(&self) -> i64 {
        self.pinned
    }

    /// Protects `revision` instead. This guard or another must protect that revision already.
    pub(crate) fn move_to(&mut self, revision: i64) {
        if revision != self.pinned {
            self.view.shared.pin(revision);
            self.view.shared.unpin(self.pinned);
            self.pinned = revision;
        }
    }

    /// Returns up to `limit` rows (versions of keys) in revision order. The rows start at `from`,
    /// which is a (main, sub) revision, and end at the revision that the store had when this `Pin`
    /// was created. Returns `None` if a snapshot has since replaced the store.
    ///
    /// The rows that a compaction at [`Self::compact_revision`] removes are omitted, even if that
    /// compaction has not finished. The result is therefore the same on all members.
    pub fn history(
        &self,
        from: (i64, i64),
        limit: usize,
    ) -> Option<Result<Vec<Row>, RequestError>> {
        Some(self.view.load_all(self.stored_history(from, limit)?))
    }

    /// Like [`Self::history`], but does not read the values.
    pub(crate) fn stored_history(&self, from: (i64, i64), limit: usize) -> Option<Vec<StoredRow>> {
        let (mut rows, mut next) = (Vec::new(), Some(from));
        while let Some(from) = next {
            let batch_rows = (limit - rows.len()).min(PIN_BATCH_ROWS.get());
            let (batch, after_batch) = self.read_batch(from, batch_rows)?;
            next = after_batch;
            rows.extend(batch.rows().map(|row| StoredRow {
                main: row.main,
                sub: row.sub,
                tombstone: row.location.is_tombstone(),
                record: row.record(),
            }));
        }
        Some(rows)
    }

    /// Extends the CRC-32C `crc` with the bbolt key and the record of every row of
    /// [`Self::history`], without reading values. Returns `None` if a Raft snapshot has
    /// replaced the store.
    pub(crate) fn append_checksum(&self, crc: u32) -> Option<u32> {
        let mut hasher = Hasher::continuing(crc);
        let mut next = Some((0, 0));
        while let Some(from) = next {
            let (batch, after_batch) = self.read_batch(from, PIN_BATCH_ROWS.get())?;
            next = after_batch;
            hasher.add_all(batch.rows());
        }
        Some(hasher.sum())
    }

    /// See [`View::find_damaged_value`].
    pub(crate) fn find_damaged_value(&self) -> Option<FileDamage> {
        let (mut next, mut first) = (Some((0, 0)), None);
        while let Some(from) =
            next.filter(|_| first.is_none() || !self.view.shared.damage.is_full())
        {
            let (batch, after_batch) = self.read_batch(from, PIN_BATCH_ROWS.get())?;
            next = after_batch;
            for value in batch.damaged_values() {
                self.view.shared.damage.add(&value);
                first.get_or_insert(value.damage);
            }
        }
        first
    }

    /// Reads a row of [`Self::stored_history`], or takes its value from `find_copy` if it is
    /// damaged. Without a copy, all other values are checked too, so that the next scan does not
    /// fail on them.
    pub(crate) fn load(
        &self,
        row: StoredRow,
        find_copy: impl FnOnce(ValueId) -> Option<Bytes>,
    ) -> Result<Row, FileDamage> {
        let (main, sub, damage) = (row.main, row.sub, &self.view.shared.damage);
        row.load().or_else(|value| {
            // The node reports the damage, and may find a copy later.
            if damage.count() == 0 {
                damage.add(&value);
            }
            let Some(key_value) = find_copy(value.id) else {
                self.find_damaged_value();
                damage.add(&value);
                return Err(value.damage);
            };
            Ok(Row {
                main,
                sub,
                tombstone: false,
                key_value,
            })
        })
    }

    /// Examines up to `limit` rows, starting at the (main, sub) revision `from`. Returns those that
    /// belong to [`Self::history`], and the revision at which to continue unless no row was left.
    /// Returns `None` if a Raft snapshot has replaced the store.
    pub(super) fn read_batch(&self, from: (i64, i64), limit: usize) -> Option<PinnedBatch> {
        let state = self.view.shared.read();
        if !self.matches_epoch(&state) {
            return None;
        }
        let State { history, arena, .. } = &*state;
        let rows = history.iter(history.seek(arena, from)).take(limit);
        let mut rows: Vec<_> = rows.collect();
        rows.truncate(rows.partition_point(|row| arena.main(*row) <= self.revision.0));
        let last = rows.last().map(|last| arena.revision(*last));
        rows.retain(|row| state.survives(*row, self.compact_revision.0));
        let next = last.map(|(main, sub)| (main, sub + 1));
        Some((arena.read_batch(rows), next))
    }

    /// Returns whether the key versions that this guard protects from compaction can still be read.
    /// Returns `false` once a Raft snapshot has replaced the store.
    pub fn holds(&self) -> bool {
        self.matches_epoch(&self.view.shared.read())
    }

    /// Returns `false` if a snapshot has replaced the store's `state` since this `Pin` was created.
    pub(super) fn matches_epoch(&self, state: &State) -> bool {
        state.epoch == self.epoch
    }
}

impl Clone for Pin {
    fn clone(&self) -> Self {
        self.view.shared.pin(self.pinned);
        let view = self.view.clone();
        Self { view, ..*self }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.view.shared.unpin(self.pinned);
    }
}

/// One version of a key in the MVCC history. Its value is read only on demand, because
/// scans often need only the key.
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

    pub(super) fn record_len(&self) -> usize {
        self.record.record_len()
    }

    /// Reads the value, and returns its ID if it is damaged.
    pub(crate) fn find_damage(&self) -> Option<ValueId> {
        Some(self.record.file_value()?.verify().err()?.id)
    }

    fn load(self) -> Verified<Row> {
        Ok(Row {
            main: self.main,
            sub: self.sub,
            tombstone: self.tombstone,
            key_value: self.record.into_encoded()?,
        })
    }
}

/// Returns up to `limit` rows in revision order, starting at the (main, sub) revision `from`. Rows
/// written by an unfinished transaction are excluded.
fn committed_rows(state: &State, from: (i64, i64), limit: usize) -> Vec<StoredRow> {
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
    let rows = state.history.iter(position).take(limit).map(row_of);
    rows.take_while(|row| row.main <= state.revision).collect()
}
