//! The single writer of the MVCC store, and its write transactions.

use std::collections::VecDeque;
use std::sync::{Arc, RwLockWriteGuard};
use std::task::Poll;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::arena::LARGE_RECORD_BYTES;
use super::backing_file::BackingFile;
use super::budget::Budget;
use super::compact::CompactionJob;
use super::compare::PausedCompare;
use super::counts::Counts;
use super::index::PREFETCHED_KEYS;
use super::range::{self, PausedRange};
use super::state::{KeyRange, Shared, State};
use super::stored_record::StoredRecord;
use super::view::View;
use super::{compare, record};
use crate::primitives::error::RequestError;
use crate::primitives::sizes::Size;
use crate::primitives::sync::{SMALL_SIZES, race};
use crate::primitives::types::{Index, LeaseId, Revision};

/// The size in bytes of a checkpoint (the `db` file) of an empty store.
const CHECKPOINT_BYTES_MIN: u64 = 20 << 10;

/// The number of changes after which a transaction briefly releases the store's lock.
const LOCKED_CHANGES_MAX: Size =
    Size::new("store locked changes", if SMALL_SIZES { 4 } else { 128 });

/// The write handle of the MVCC store. Other threads read through a [`View`].
#[derive(Debug)]
pub struct Store {
    pub(super) shared: Arc<Shared>,
    /// The compaction that is removing rows or waiting to start. Later requests only raise the
    /// compact revision, and are served together when this one has finished.
    pub(super) compaction: Option<CompactionJob>,
    /// Whether the last compaction step was blocked by a reader that still needs the compacted
    /// revisions.
    pub(super) is_compaction_blocked: bool,
    /// The mapped files whose entries are being replayed, starting with the one last used.
    replayed: VecDeque<Arc<BackingFile>>,
    /// The index of the Raft entry that is being applied.
    entry: Index,
    /// Operation counters for metrics. They keep counting when a snapshot replaces the store's
    /// contents.
    pub(super) counts: Counts,
}

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}

impl Store {
    /// Creates an empty store at revision 1.
    pub fn new() -> Self {
        Self {
            shared: Arc::new(Shared::new(State::new())),
            compaction: None,
            is_compaction_blocked: false,
            replayed: VecDeque::new(),
            entry: Index(0),
            counts: Counts::default(),
        }
    }

    /// Returns the operation counters.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns a handle for reading the store from other threads.
    pub fn view(&self) -> View {
        View {
            shared: Arc::clone(&self.shared),
        }
    }

    /// Returns the current revision.
    pub fn revision(&self) -> Revision {
        Revision(self.shared.revision())
    }

    /// Returns the compact revision, below which reads fail, or -1 if the store was never
    /// compacted.
    pub fn compact_revision(&self) -> Revision {
        Revision(self.shared.compacted())
    }

    /// Replaces this store's contents with those of `other`, to install a snapshot. Existing read
    /// handles (`View`s) see the new contents.
    pub fn replace(&mut self, other: Self) {
        self.compaction = other.compaction;
        let mut other = other.shared.write();
        let mut state = self.shared.write();
        let epoch = state.epoch + 1;
        std::mem::swap(&mut *state, &mut *other);
        state.epoch = epoch;
        self.shared.publish(&state);
    }

    /// Returns whether `key` exists.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let state = self.shared.read();
        !state.get(key, state.revision).is_tombstone()
    }

    /// Declares that the values of later puts may be slices of `file`, and need not be copied.
    pub(crate) fn add_replayed_file(&mut self, file: Arc<BackingFile>) {
        self.shared
            .write()
            .file_changes
            .loaded
            .push(Arc::clone(&file));
        self.replayed.push_back(file);
    }

    /// Forgets the files of [`Self::add_replayed_file`], so that they can be unmapped.
    pub(crate) fn end_replay(&mut self) {
        self.replayed.clear();
    }

    /// Reports that a repair has replaced the checkpoint with another one at the same `index`.
    pub(crate) fn on_checkpoint_rewritten(&mut self, index: Index) {
        self.shared.write().file_changes.rewritten = Some(index);
    }

    /// Sets the index of the Raft entry that subsequent writes come from.
    pub(crate) fn begin_entry(&mut self, entry: Index) {
        self.entry = entry;
    }

    /// Prefetches the parts of the key index that a lookup of `keys` will read, so that they are in
    /// the CPU cache when the keys are written or compared.
    pub(crate) fn prefetch(&self, keys: &[Option<&[u8]>; PREFETCHED_KEYS]) {
        let state = self.shared.read();
        state.index.prefetch(&state.arena, keys);
    }

    /// Begins a write transaction.
    pub fn begin(&mut self) -> WriteTxn<'_> {
        self.resume(PausedTxn::default())
    }

    /// Continues a write transaction that [`WriteTxn::pause`] has interrupted.
    pub(crate) fn resume(&mut self, paused: PausedTxn) -> WriteTxn<'_> {
        let start_revision = self.shared.revision();
        WriteTxn {
            shared: &self.shared,
            guard: None,
            start_revision,
            changes: paused.changes,
            changes_at_lock: 0,
            txn_counts: paused.counts,
            counts: &mut self.counts,
            replayed: &mut self.replayed,
            entry: self.entry,
        }
    }

    /// Returns whether `compare` is true at the current revision. Pauses once `budget` is spent, and
    /// leaves the progress in `paused`.
    pub(crate) fn poll_compare(
        &self,
        compare: &pb::Compare,
        paused: &mut Option<PausedCompare>,
        budget: &mut Budget,
    ) -> Poll<Result<bool, RequestError>> {
        let revision = self.shared.revision();
        compare::poll_compare(&self.shared, revision, compare, paused, budget)
    }

    /// Validates the revision of `request`, a range request that is part of a transaction.
    pub(crate) fn check_txn_range(&self, request: &pb::RangeRequest) -> Result<(), RequestError> {
        compare::check_range(&self.shared, self.shared.revision(), request)
    }

    /// Estimates the size of a checkpoint in bytes. The estimate includes old versions of keys that
    /// compaction has not removed yet.
    pub fn size_bytes(&self) -> u64 {
        self.shared.read().size_bytes()
    }

    /// Panics if the index or the revisions are inconsistent. Visits every key.
    pub fn check(&self) {
        let state = self.shared.read();
        state.index.check(&state.arena);
        state.samples.check(&state.arena);
        assert!(
            state.floor <= state.compacted,
            "rows are removed only up to the compact revision"
        );
        assert!(
            state.compacted <= state.revision,
            "the compact revision is at most the current revision"
        );
        assert_eq!(
            state.revision,
            self.shared.revision(),
            "the published revision matches the state"
        );
    }

    /// Returns whether a paused transaction has written rows that readers do not see yet.
    pub(crate) fn is_mid_transaction(&self) -> bool {
        let state = self.shared.read();
        state.newest > state.revision
    }

    pub(crate) fn has_replayed_files(&self) -> bool {
        !self.replayed.is_empty()
    }
}

/// A write transaction, whose changes become visible atomically when it is ended or dropped. There
/// is no rollback, so the caller must validate the request first.
#[derive(Debug)]
pub struct WriteTxn<'a> {
    shared: &'a Arc<Shared>,
    /// The store's write lock. The transaction holds the lock for a batch of changes, and
    /// releases it to run a range read.
    guard: Option<RwLockWriteGuard<'a, State>>,
    /// The store's revision when the transaction began.
    start_revision: i64,
    changes: i64,
    /// The value of `changes` when `guard` was acquired.
    changes_at_lock: i64,
    /// The operation counters of this transaction.
    txn_counts: Counts,
    /// The store's counters, to which `txn_counts` is added on drop.
    counts: &'a mut Counts,
    replayed: &'a mut VecDeque<Arc<BackingFile>>,
    entry: Index,
}

/// A write transaction between two of its steps. Readers do not see its changes yet, and no other
/// transaction may begin. The default value has no changes.
#[derive(Debug, Default)]
pub(crate) struct PausedTxn {
    changes: i64,
    counts: Counts,
}

/// An unfinished deletion of a key range. Every call must pass the same range.
#[derive(Debug, Default)]
pub(crate) struct PausedDelete {
    /// The last key visited.
    resume: Option<Bytes>,
    deleted: i64,
}

impl<'a> WriteTxn<'a> {
    /// Returns the revision at which the transaction reads. This is the starting revision until the
    /// transaction makes a change, and the starting revision plus one afterward.
    pub fn revision(&self) -> Revision {
        Revision(self.start_revision + i64::from(self.changes > 0))
    }

    /// Returns the current version of `key`, including this transaction's own writes. Omits the
    /// value unless `needs_value` is set. Pauses for a cold value, and fails on a damaged one.
    pub(crate) fn poll_get(
        &mut self,
        key: &[u8],
        needs_value: bool,
        budget: &mut Budget,
    ) -> Poll<Result<Option<KeyValue>, RequestError>> {
        let record = match self.find(key) {
            Some(record) if needs_value => record,
            found => return Poll::Ready(Ok(found.map(StoredRecord::decode_without_value))),
        };
        self.guard.take_if(|_| record.is_file_backed());
        if budget.pauses_for(&record) {
            return Poll::Pending;
        }
        Poll::Ready(self.shared.damage.check(record.decode()).map(Some))
    }

    fn find(&self, key: &[u8]) -> Option<StoredRecord> {
        match &self.guard {
            Some(state) => state.find(key, self.revision().0),
            None => self.shared.read().find(key, self.revision().0),
        }
    }

    /// Executes a range request that sees this transaction's own writes.
    pub fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, RequestError> {
        self.guard = None;
        self.txn_counts.ranges += 1;
        range::range(self.shared, Some(self.revision().0), request)
    }

    /// Like [`Self::range`], but pauses once `budget` is spent, and leaves the progress in `paused`.
    pub(crate) fn poll_range(
        &mut self,
        request: &pb::RangeRequest,
        paused: &mut Option<PausedRange>,
        budget: &mut Budget,
    ) -> Poll<Result<pb::RangeResponse, RequestError>> {
        self.guard = None;
        let result = range::poll_range(self.shared, self.revision().0, request, paused, budget);
        self.txn_counts.ranges += u64::from(result.is_ready());
        result
    }

    /// Writes a key, and returns its previous lease, or 0 if it had none.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> LeaseId {
        self.count_put(key, value);
        if key.len() + value.len() >= LARGE_RECORD_BYTES {
            return self.put_large(key, value, lease);
        }
        let revision = self.next_revision();
        LeaseId(self.state().put(revision, key, value, lease.0))
    }

    /// Like [`Self::put`], but can leave `value` in a file; see [`Store::add_replayed_file`].
    pub(crate) fn put_shared(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> LeaseId {
        let Some(file) = self.file_for(value) else {
            return self.put(key, value, lease);
        };
        self.count_put(key, value);
        let revision = self.next_revision();
        LeaseId(self.state().put_stored(revision, key, |mut metadata| {
            metadata.lease = lease.0;
            StoredRecord::file_backed_put(key, &metadata, value, &file)
        }))
    }

    fn file_for(&mut self, value: &[u8]) -> Option<Arc<BackingFile>> {
        if self.replayed.is_empty() || !self.state().arena.prefers_file(value.len()) {
            return None;
        }
        let found = self
            .replayed
            .iter()
            .position(|it| it.offset_of(value).is_some())?;
        self.replayed.rotate_left(found);
        self.replayed.front().cloned()
    }

    /// Deletes the keys in a range, and returns how many were deleted. Calls `on_delete` with each
    /// deleted key and its lease ID, in key order.
    pub fn delete_range(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        on_delete: impl FnMut(&[u8], LeaseId),
    ) -> i64 {
        let paused = &mut PausedDelete::default();
        Budget::unlimited(|budget| {
            self.poll_delete_range(key, range_end, paused, budget, on_delete)
        })
    }

    /// Like [`Self::delete_range`], but pauses once `budget` is spent, and leaves the progress in
    /// `paused`.
    pub(crate) fn poll_delete_range(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        paused: &mut PausedDelete,
        budget: &mut Budget,
        mut on_delete: impl FnMut(&[u8], LeaseId),
    ) -> Poll<i64> {
        let keys = KeyRange::new(key, range_end);
        while !budget.is_spent() {
            let (from, first) = (
                paused.resume.take(),
                (self.start_revision + 1, self.changes),
            );
            let on_delete = |key: &[u8], lease| on_delete(key, LeaseId(lease));
            let state = self.state();
            let (deleted, resume) =
                state.delete_batch(keys, from.as_ref(), first, budget, on_delete);
            self.changes += deleted;
            paused.deleted += deleted;
            if resume.is_none() {
                self.txn_counts.deletes += 1;
                return Poll::Ready(std::mem::take(&mut paused.deleted));
            }
            paused.resume = resume;
            self.guard = None;
        }
        Poll::Pending
    }

    /// Commits the transaction. Returns the store's revision, which is unchanged if nothing was
    /// written.
    pub fn end(self) -> Revision {
        self.revision()
    }

    /// Interrupts the transaction without committing it. [`Store::resume`] continues it.
    pub(crate) fn pause(mut self) -> PausedTxn {
        PausedTxn {
            changes: std::mem::take(&mut self.changes),
            counts: std::mem::take(&mut self.txn_counts),
        }
    }

    fn count_put(&mut self, key: &[u8], value: &[u8]) {
        self.txn_counts.puts += 1;
        self.txn_counts.put_bytes += (key.len() + value.len()) as u64;
    }

    /// Writes a large value, which is copied without the lock so that readers are not blocked.
    fn put_large(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> LeaseId {
        self.guard = None;
        let revision = self.next_revision();
        let (mut metadata, old_lease) = self.shared.read().next_metadata(key, revision.0);
        metadata.lease = lease.0;
        let mut encoded = Vec::with_capacity(record::len_max(key, value));
        record::encode(&mut encoded, key, &metadata, value);
        encoded.shrink_to_fit();
        self.state()
            .put_stored(revision, key, |_| StoredRecord::inline(encoded.into()));
        LeaseId(old_lease)
    }

    fn state(&mut self) -> &mut State {
        // Let readers in between batches. They ignore uncommitted rows.
        if self.changes - self.changes_at_lock >= LOCKED_CHANGES_MAX.get() as i64 {
            race!(EarlyPublish => self.guard.iter_mut().for_each(|it| it.revision = self.start_revision + 1));
            self.guard = None;
        }
        self.guard.get_or_insert_with(|| {
            self.changes_at_lock = self.changes;
            let mut state = self.shared.write();
            state.arena.entry = self.entry;
            state
        })
    }

    fn next_revision(&mut self) -> (i64, i64) {
        self.changes += 1;
        (self.start_revision + 1, self.changes - 1)
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        self.counts.end_txn(&self.txn_counts);
        // Do not publish a partial transaction while unwinding from a panic.
        if self.changes > 0 && !std::thread::panicking() {
            let revision = self.revision().0;
            let shared = self.shared;
            let state = self.state();
            state.revision = revision;
            race!(EarlyUnlock => let state = { self.guard = None; self.state() });
            shared.publish(state);
        }
    }
}

impl State {
    /// Estimates the size of a checkpoint of this state, in bytes.
    pub(super) fn size_bytes(&self) -> u64 {
        // Add 2.5% for bbolt's overhead: pages are over 98% full, and a few are branch pages.
        CHECKPOINT_BYTES_MIN + self.checkpoint_bytes + self.checkpoint_bytes / 40
    }
}
