//! The mutator: transactions, one at a time.

use std::collections::VecDeque;
use std::sync::{Arc, RwLockWriteGuard};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::arena::{LARGE_RECORD_BYTES, Location};
use super::backing_file::BackingFile;
use super::compact::CompactionJob;
use super::counts::Counts;
use super::index::PREFETCHED_KEYS;
use super::range::{self, TotalCount};
use super::record::Fields;
use super::state::{KeyRange, Shared, State};
use super::stored_record::StoredRecord;
use super::view::View;
use super::{compare, compressor, record};
use crate::error::RequestError;
use crate::types::{Index, LeaseId, Revision};

/// What an empty database image takes.
const CHECKPOINT_BYTES_MIN: u64 = 20 << 10;

/// The store, as its only writer holds it. Reading is done through a [`View`].
#[derive(Debug)]
pub struct Store {
    pub(super) shared: Arc<Shared>,
    /// Compactions whose rows are still to be removed, oldest first.
    pub(super) jobs: VecDeque<CompactionJob>,
    /// Whether the last step of a compaction had to wait for a reader.
    pub(super) is_compaction_blocked: bool,
    /// Whether the last transaction left more unpacked than may be.
    is_compression_behind: bool,
    /// Where the values of puts lie, while that is a file.
    source: Option<Arc<BackingFile>>,
    /// The entry of the log that is being applied.
    entry: Index,
    /// How it was used; what another store did before it took this one's place is not counted.
    pub(super) counts: Counts,
}

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}

impl Store {
    /// An empty store at revision 1.
    pub fn new() -> Self {
        Self {
            shared: Arc::new(Shared::new(State::new())),
            jobs: VecDeque::new(),
            is_compaction_blocked: false,
            is_compression_behind: false,
            source: None,
            entry: Index(0),
            counts: Counts::default(),
        }
    }

    /// How it was used so far.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// A reading handle.
    pub fn view(&self) -> View {
        View {
            shared: Arc::clone(&self.shared),
        }
    }

    /// The current main revision.
    pub fn revision(&self) -> Revision {
        Revision(self.shared.revision())
    }

    /// Reads below this are refused; -1 when never compacted.
    pub fn compact_revision(&self) -> Revision {
        Revision(self.shared.compacted())
    }

    /// Takes the contents of another store, as when a snapshot arrives. Views stay valid and show the new contents.
    pub fn replace(&mut self, other: Self) {
        self.jobs = other.jobs;
        let mut other = other.shared.write();
        let mut state = self.shared.write();
        let epoch = state.epoch + 1;
        std::mem::swap(&mut *state, &mut *other);
        state.epoch = epoch;
        self.shared.publish(&state);
    }

    /// The key as it is now.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let found = {
            let state = self.shared.read();
            state.find(key, state.revision)
        };
        found.map(StoredRecord::decode)
    }

    /// From now on the values of puts lie in this file, and long ones are left there; or no longer.
    pub(crate) fn set_backing_file(&mut self, source: Option<Arc<BackingFile>>) {
        self.source = source;
    }

    /// What is put from now on is in this entry of the log.
    pub(crate) fn begin_entry(&mut self, entry: Index) {
        self.entry = entry;
    }

    /// These keys will be written or compared next, which is quicker after this.
    pub(crate) fn prefetch(&self, keys: &[Option<&[u8]>; PREFETCHED_KEYS]) {
        let state = self.shared.read();
        state.index.prefetch(&state.arena, keys);
    }

    /// Begins a transaction.
    pub fn begin(&mut self) -> WriteTxn<'_> {
        if std::mem::take(&mut self.is_compression_behind) {
            compressor::catch_up(&self.shared);
        }
        let start_revision = self.shared.revision();
        WriteTxn {
            shared: &self.shared,
            guard: None,
            start_revision,
            changes: 0,
            txn_counts: Counts::default(),
            counts: &mut self.counts,
            is_compression_behind: &mut self.is_compression_behind,
            source: self.source.as_ref(),
            entry: self.entry,
        }
    }

    /// Whether all conditions hold now.
    pub(crate) fn all_hold(&self, compares: &[pb::Compare]) -> bool {
        compare::all_hold(&self.shared, self.shared.revision(), compares)
    }

    /// Whether a range inside a transaction may be read now.
    pub(crate) fn check_txn_range(&self, request: &pb::RangeRequest) -> Result<(), RequestError> {
        compare::check_range(&self.shared, self.shared.revision(), request)
    }

    /// An honest estimate of the size of the database image, rows that a compaction still has to remove included.
    pub fn size_bytes(&self) -> u64 {
        self.shared.read().size_bytes()
    }

    /// Panics if the index is not sound. Looks at every key.
    pub fn check(&self) {
        let state = self.shared.read();
        state.index.check(&state.arena);
        assert!(
            state.floor <= state.compacted,
            "rows are removed only below the compaction"
        );
        assert!(
            state.compacted <= state.revision,
            "compaction never passes the revision"
        );
        assert_eq!(
            state.revision,
            self.shared.revision(),
            "the published revision is the state's"
        );
    }
}

/// A transaction of the store: its changes become visible together, when it ends. It cannot be undone, so all that
/// may be refused is checked before; dropping it ends it.
#[derive(Debug)]
pub struct WriteTxn<'a> {
    shared: &'a Shared,
    /// The lock is kept from one change to the next, but not while ranges are read.
    guard: Option<RwLockWriteGuard<'a, State>>,
    /// The revision before the transaction.
    start_revision: i64,
    changes: i64,
    /// What it has done so far.
    txn_counts: Counts,
    /// Where that is added at the end.
    counts: &'a mut Counts,
    is_compression_behind: &'a mut bool,
    source: Option<&'a Arc<BackingFile>>,
    entry: Index,
}

impl<'a> WriteTxn<'a> {
    /// The revision that reads of the transaction see: one more than before once something changed.
    pub fn revision(&self) -> Revision {
        Revision(self.start_revision + i64::from(self.changes > 0))
    }

    /// The key as the transaction sees it.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let found = match &self.guard {
            Some(state) => state.find(key, self.revision().0),
            None => self.shared.read().find(key, self.revision().0),
        };
        found.map(StoredRecord::decode)
    }

    /// Answers a range as the transaction sees it.
    pub fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, RequestError> {
        self.guard = None;
        self.txn_counts.ranges += 1;
        range::range(
            self.shared,
            Some(self.revision().0),
            request,
            TotalCount::Exact,
        )
    }

    /// Writes a key; returns the lease that it had, 0 for none.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> LeaseId {
        self.count_put(key, value);
        if key.len() + value.len() >= LARGE_RECORD_BYTES {
            return self.put_large(key, lease, |metadata| {
                let mut encoded = Vec::with_capacity(record::len_max(key, value));
                record::encode(&mut encoded, key, metadata, value);
                encoded.shrink_to_fit();
                let (bytes, base) = (Bytes::from(encoded), None);
                StoredRecord { bytes, base }
            });
        }
        let revision = self.next_revision();
        LeaseId(self.state().put(revision, key, value, lease.0))
    }

    /// The same with a value that may be kept instead of copied; see [`Store::borrow_from`].
    pub(crate) fn put_shared(&mut self, key: &[u8], value: &Bytes, lease: LeaseId) -> LeaseId {
        let is_large = value.len() >= compressor::VALUE_BYTES_MIN;
        let Some(source) = self.source.filter(|_| is_large) else {
            return self.put(key, value, lease);
        };
        self.count_put(key, value);
        self.put_large(key, lease, |metadata| {
            StoredRecord::file_backed_put(key, metadata, value.clone(), source)
        })
    }

    /// Deletes keys, calling `deleted` with each and its lease, in key order; returns their number.
    pub fn delete_range(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        mut on_delete: impl FnMut(&[u8], LeaseId),
    ) -> i64 {
        self.txn_counts.deletes += 1;
        let keys = KeyRange::new(key, range_end);
        let mut resume = None;
        let mut count = 0;
        loop {
            let revision = self.revision().0;
            let mut rows: Vec<Location> = Vec::new();
            let state = self.state();
            resume = state.walk(keys, resume.as_ref(), revision, |row| {
                rows.push(row);
                true
            });
            for row in rows {
                let revision = self.next_revision();
                let row = self.state().delete(revision, row);
                on_delete(row.key(), LeaseId(row.lease()));
                count += 1;
            }
            if resume.is_none() {
                return count;
            }
            self.guard = None; // Readers go on between slices; what they must not see is above their revision.
        }
    }

    /// Makes the changes visible; returns the revision of the store, which is the old one if nothing changed.
    pub fn end(self) -> Revision {
        self.revision()
    }

    fn count_put(&mut self, key: &[u8], value: &[u8]) {
        self.txn_counts.puts += 1;
        self.txn_counts.put_bytes += (key.len() + value.len()) as u64;
    }

    /// A long record is made without holding the lock.
    fn put_large(
        &mut self,
        key: &[u8],
        lease: LeaseId,
        encode: impl FnOnce(&Fields) -> StoredRecord,
    ) -> LeaseId {
        self.guard = None;
        let revision = self.next_revision();
        let (mut metadata, old_lease) = self.shared.read().next_metadata(key, revision.0);
        metadata.lease = lease.0;
        let record = encode(&metadata);
        self.state().put_stored(revision, key, record);
        LeaseId(old_lease)
    }

    fn state(&mut self) -> &mut State {
        self.guard.get_or_insert_with(|| {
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
        // Half a transaction that a panic left must not be seen.
        if self.changes > 0 && !std::thread::panicking() {
            let revision = self.revision().0;
            let shared = self.shared;
            let state = self.state();
            state.revision = revision;
            shared.publish(state);
            *self.is_compression_behind = compressor::is_behind(&state.arena);
        }
    }
}

impl State {
    /// Bytes of the database image.
    pub(super) fn size_bytes(&self) -> u64 {
        // Pages are filled to about 98 %, and one page in a few hundred is a branch.
        CHECKPOINT_BYTES_MIN + self.checkpoint_bytes + self.checkpoint_bytes / 40
    }
}
