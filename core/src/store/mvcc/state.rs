//! The MVCC store's data, and the reader-writer lock that protects it.
//!
//! Every method of [`State`] runs under the lock and returns quickly. For example, a range scan
//! examines one batch of keys and older versions per call, and then returns a key to resume
//! from. Readers ignore the writes of an unfinished transaction, because those writes have a
//! revision above `State::revision`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockReadGuard, RwLockWriteGuard, TryLockError};

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use super::HashKv;
use super::arena::{Arena, Lane, Location, NewRow};
use super::budget::Budget;
use super::damage::DamageList;
use super::history::History;
use super::index::{Index, IndexPosition};
use super::offload::FileChanges;
use super::record::{self, Fields};
use super::stored_record::StoredRecord;
use super::streaming::Registry;
use super::versions::VersionSamples;
use crate::primitives::error::RequestError;
use crate::primitives::sync::{AtomicBool, AtomicI64, RwLock};

/// The per-row overhead in a checkpoint: the 17-byte bbolt key and the 16-byte leaf element.
pub(super) const CHECKPOINT_ROW_BYTES: u64 = 17 + 16;

/// Summing the cached key counts of this many index leaves takes about as long as visiting a row.
const LEAVES_PER_ROW: usize = 64;

/// The range of keys that a request's `key` and `range_end` select.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRange<'a> {
    pub(super) from: &'a [u8],
    end: End<'a>,
}

#[derive(Clone, Copy, Debug)]
enum End<'a> {
    /// The range contains only the start key.
    Single,
    /// The range ends before this key.
    Before(&'a [u8]),
    /// The range has no upper bound.
    Unbounded,
}

impl<'a> KeyRange<'a> {
    /// Interprets `range_end` as etcd does: empty means a single key, and `\0` means no upper
    /// bound.
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        let end = match range_end {
            [] => End::Single,
            [0] => End::Unbounded,
            end => End::Before(end),
        };
        Self { from: key, end }
    }
}

/// The store's state and its locks, shared by the writer and all readers.
#[derive(Debug)]
pub(super) struct Shared {
    state: RwLock<State>,
    /// Prevents writer starvation. The writer holds `turnstile` while it waits for `state`, and new
    /// readers block on `turnstile`. Without this lock, a long scan reacquires `state` between its
    /// batches before the writer wakes up, and can starve the writer for 100 ms.
    turnstile: RwLock<()>,
    /// Whether the writer is waiting for `state`. Readers skip `turnstile` when this is false.
    is_writer_waiting: AtomicBool,
    /// For each pinned revision, the number of readers that have pinned it. A reader pins a
    /// revision to stop compaction from removing the key versions that the reader needs. The
    /// protection holds even while the reader does not hold the store's lock.
    pins: RwLock<BTreeMap<i64, usize>>,
    /// The range responses that are still being sent to clients. A response can refer to values in
    /// a file that has since been deleted. The `Relocator` visits these responses and replaces such
    /// references, so that the file's disk space can be freed.
    pub(super) streams: Registry,
    pub(super) damage: Arc<DamageList>,
    /// A copy of `State::revision` that can be read without the lock.
    revision: AtomicI64,
    /// A copy of `State::compacted` that can be read without the lock.
    compacted: AtomicI64,
}

impl Shared {
    pub(super) fn new(state: State) -> Self {
        let (revision, compacted) = (state.revision.into(), state.compacted.into());
        Self {
            state: RwLock::new(state),
            turnstile: RwLock::default(),
            is_writer_waiting: AtomicBool::new(false),
            pins: RwLock::default(),
            streams: Registry::default(),
            damage: Arc::default(),
            revision,
            compacted,
        }
    }

    #[cfg_attr(feature = "interleave", track_caller)]
    pub(super) fn read(&self) -> RwLockReadGuard<'_, State> {
        if self.is_writer_waiting.load(Ordering::Relaxed) {
            drop(self.turnstile.read());
        }
        self.state.read().expect("no writer has panicked")
    }

    /// Acquires the write lock with priority over readers. The thread that applies requests uses
    /// this method. New readers are blocked while the writer waits, so the writer waits only for
    /// the readers that already hold the lock.
    #[cfg_attr(feature = "interleave", track_caller)]
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, State> {
        match self.state.try_write() {
            Err(TryLockError::WouldBlock) => {}
            state => return state.expect("no writer has panicked"),
        }
        let _turnstile = self.turnstile.write();
        self.is_writer_waiting.store(true, Ordering::Relaxed);
        let state = self.state.write();
        self.is_writer_waiting.store(false, Ordering::Relaxed);
        state.expect("no writer has panicked")
    }

    /// Acquires the write lock for background work. Unlike `write`, this method does not make new
    /// readers wait behind it.
    #[cfg_attr(feature = "interleave", track_caller)]
    pub(super) fn write_background(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().expect("no writer has panicked")
    }

    /// Returns the current key-value pair for `key`. The pair is decoded after the store's lock is
    /// released.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, RequestError> {
        let state = self.read();
        let found = state.find(key, state.revision);
        drop(state);
        self.damage
            .check(found.map(StoredRecord::decode).transpose())
    }

    /// Publishes the current and compact revisions to lock-free readers. Call it under the write
    /// lock.
    #[cfg_attr(feature = "interleave", track_caller)]
    pub(super) fn publish(&self, state: &State) {
        self.compacted.store(state.compacted, Ordering::Release);
        self.revision.store(state.revision, Ordering::Release);
    }

    #[cfg_attr(feature = "interleave", track_caller)]
    pub(super) fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    #[cfg_attr(feature = "interleave", track_caller)]
    pub(super) fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// Prevents compaction from removing the key versions that are visible at `revision`. The
    /// caller must hold the store's read lock, which guarantees that no compaction step is running.
    #[cfg_attr(feature = "interleave", track_caller)]
    pub(super) fn pin(&self, revision: i64) {
        let mut pins = self.pins.write().expect("the pins lock is never poisoned");
        *pins.entry(revision).or_default() += 1;
    }

    pub(super) fn unpin(&self, revision: i64) {
        let mut pins = self.pins.write().expect("the pins lock is never poisoned");
        let count = pins.get_mut(&revision).expect("the revision was pinned");
        *count -= 1;
        if *count == 0 {
            pins.remove(&revision);
        }
    }

    /// Returns whether any reader has called `pin` to protect a revision below `revision` from
    /// compaction, and has not released that revision yet. The caller must hold the store's write
    /// lock.
    pub(super) fn is_pinned_below(&self, revision: i64) -> bool {
        let pins = self.pins.read().expect("the pins lock is never poisoned");
        pins.keys().next().is_some_and(|lowest| *lowest < revision)
    }

    pub(super) fn pin_count(&self) -> usize {
        let pins = self.pins.read().expect("the pins lock is never poisoned");
        pins.values().sum()
    }
}

/// The `HashKV` result that was computed during a compaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompactionHash {
    pub(super) hash: HashKv,
    /// Whether this hash can be compared with the hashes of other members. It is `false` if no live
    /// key exists at the compaction's revision. In that case, as in etcd, a member that has already
    /// compacted and a member that has not would report different hashes for that revision.
    pub(super) is_comparable: bool,
}

/// The contents of the MVCC store: all stored key versions (called rows), the indexes that locate
/// them, and the revision counters.
#[derive(Debug)]
pub(super) struct State {
    pub(super) arena: Arena,
    pub(super) index: Index,
    pub(super) history: History,
    pub(super) samples: VersionSamples,
    /// The current revision, which is that of the last committed transaction.
    pub(super) revision: i64,
    /// The main revision (as opposed to the sub revision) of the most recently written key version.
    /// This field normally equals `revision`. It is higher while a transaction is writing. It can
    /// be lower after a restore from a checkpoint, if compaction had removed the newest version.
    pub(super) newest: i64,
    /// The compact revision, below which reads fail, or -1 if the store was never compacted.
    pub(super) compacted: i64,
    /// The revision of the most recent compaction that has actually begun removing old key
    /// versions. A read below this revision could miss some of the versions that it needs.
    pub(super) floor: i64,
    /// The revision up to which compaction has flagged or removed every dead row, or -1. The first
    /// compaction after a restore visits all rows, because a `db` file can hold leftover rows.
    pub(super) marked: i64,
    /// The revision up to which the rows that were loaded from a checkpoint are known to include no
    /// dead row, or -1.
    pub(super) loaded_clean: i64,
    /// The revision of the last requested compaction.
    pub(super) scheduled: Option<i64>,
    /// The revision of the most recent finished compaction. A compaction is finished once it has
    /// removed all the rows (versions of keys) that it makes obsolete.
    pub(super) finished: Option<i64>,
    /// The `HashKV` results that were computed during the most recent compactions, oldest first.
    pub(super) hashes: VecDeque<CompactionHash>,
    /// The total size, in bytes, that all stored versions of all keys would take up in a checkpoint
    /// (`db` file).
    pub(super) checkpoint_bytes: u64,
    /// The number of rows that transactions have added to this state.
    pub(super) rows_written: u64,
    /// The number of times that a snapshot has replaced the store's contents.
    pub(super) epoch: u64,
    pub(super) file_changes: FileChanges,
}

impl State {
    pub(super) fn new() -> Self {
        Self {
            arena: Arena::default(),
            index: Index::new(),
            history: History::default(),
            samples: VersionSamples::default(),
            revision: 1,
            newest: 0,
            compacted: -1,
            floor: -1,
            marked: -1,
            loaded_clean: -1,
            scheduled: None,
            finished: None,
            hashes: VecDeque::new(),
            checkpoint_bytes: 0,
            rows_written: 0,
            epoch: 0,
            file_changes: FileChanges::default(),
        }
    }

    /// Returns the revision at which to serve a read; `requested <= 0` means `current`. Fails if
    /// the revision is compacted or in the future.
    pub(super) fn resolve_revision(
        &self,
        requested: i64,
        current: i64,
    ) -> Result<i64, RequestError> {
        if requested > current {
            return Err(RequestError::FutureRev);
        }
        let revision = if requested <= 0 { current } else { requested };
        if revision < self.compacted {
            Err(RequestError::Compacted)
        } else {
            Ok(revision)
        }
    }

    /// Returns the newest row of `key` at or below `revision`. The result is a tombstone or
    /// [`Location::NONE`] if the key does not exist at that revision.
    pub(super) fn get(&self, key: &[u8], revision: i64) -> Location {
        match self.index.find(&self.arena, key) {
            Ok(position) => self.row_at(self.index.row(position), revision, &mut 0),
            Err(_) => Location::NONE,
        }
    }

    /// Returns the stored `KeyValue` of `key` at `revision`, or `None` if the key does not exist
    /// then.
    pub(super) fn find(&self, key: &[u8], revision: i64) -> Option<StoredRecord> {
        let row = self.get(key, revision);
        (!row.is_tombstone()).then(|| self.arena.share(row))
    }

    /// Returns the version of a key before the transaction that wrote its row at the (main, sub)
    /// `revision`. Watches read recent rows, so the history is in the CPU cache, unlike the index.
    pub(super) fn find_replaced(&self, revision: (i64, i64)) -> Option<StoredRecord> {
        let Self { history, arena, .. } = self;
        let row = history.iter(history.seek(arena, revision)).next();
        let row = row.filter(|row| arena.revision(*row) == revision)?;
        let replaced = self.row_at(row, revision.0 - 1, &mut 0);
        (!replaced.is_tombstone()).then(|| arena.share(replaced))
    }

    /// Returns the newest version at or below `revision` of the key whose newest row is `newest`.
    /// Adds the number of other versions visited to `steps`.
    pub(super) fn row_at(&self, newest: Location, revision: i64, steps: &mut usize) -> Location {
        if self.newest <= revision || self.arena.main(newest) <= revision {
            return newest;
        }
        let bound = (revision, i64::MAX);
        let next = self.samples.first_after(&self.arena, newest, bound, steps);
        self.arena.previous(next)
    }

    /// Returns whether the key whose newest row is `newest` existed at `revision`. Older versions
    /// are visited only if the key has been deleted or created since.
    fn exists_at(&self, newest: Location, revision: i64, steps: &mut usize) -> bool {
        if self.arena.main(newest) <= revision {
            return !newest.is_tombstone();
        }
        let created = (!newest.is_tombstone()).then(|| self.arena.metadata(newest).create);
        created.is_some_and(|created| (1..=revision).contains(&created))
            || !self.row_at(newest, revision, steps).is_tombstone()
    }

    /// Returns whether a compaction at revision `compacted` keeps `row`, however far that
    /// compaction has progressed. No later compaction may have started.
    pub(super) fn survives(&self, row: Location, compacted: i64) -> bool {
        let main = self.arena.main(row);
        if main > compacted || self.marked.max(self.loaded_clean) >= compacted {
            return !self.arena.is_dead(row);
        }
        (!row.is_tombstone() || main == compacted)
            && self.get(self.arena.key(row), compacted) == row
    }

    /// Scans the keys in `keys` that exist at `revision`, in key order. For each key, calls `visit`
    /// with the location of the version that is visible at `revision`. Stops if `visit` returns
    /// `false`.
    ///
    /// One call examines one batch of keys and older versions, and charges them to `budget`. If the
    /// scan is unfinished by then, returns the key to pass as `resume` in the next call. Returns
    /// `None` if the scan is complete or `visit` stopped it.
    pub(super) fn walk(
        &self,
        keys: KeyRange<'_>,
        resume: Option<&Bytes>,
        revision: i64,
        budget: &mut Budget,
        mut visit: impl FnMut(Location) -> bool,
    ) -> Option<Bytes> {
        let (from, to) = self.index_bounds(keys, resume);
        let (mut steps, steps_max) = (0, budget.batch_rows());
        let (mut last, mut resume) = (Location::NONE, None);
        for (_, newest) in self.index.iter(from, to) {
            if steps >= steps_max {
                resume = Some(self.arena.share_key(last));
                break;
            }
            steps += 1;
            let row = self.row_at(newest, revision, &mut steps);
            if !row.is_tombstone() && !visit(row) {
                break;
            }
            last = newest;
        }
        budget.spend(steps);
        resume
    }

    /// Returns whether `revision` has deleted the key of `row`, before it wrote that row.
    pub(super) fn was_deleted_in(&self, mut row: Location, revision: i64) -> bool {
        while !row.is_none() && self.arena.main(row) == revision {
            if row.is_tombstone() {
                return true;
            }
            row = self.arena.previous(row);
        }
        false
    }

    /// Returns the number of live keys in `keys` at `revision`, using the counts cached in the key
    /// index. Those counts are valid only for the newest state, so this returns `None` if the store
    /// has a write above `revision`.
    pub(super) fn count_without_scan(
        &self,
        keys: KeyRange<'_>,
        revision: i64,
        budget: &mut Budget,
    ) -> Option<u64> {
        if self.newest > revision {
            return None;
        }
        let (from, to) = self.index_bounds(keys, None);
        budget.spend(Index::leaf_count(from, to) / LEAVES_PER_ROW);
        Some(self.index.count_live(from, to))
    }

    /// Counts one batch of the keys in `keys` that exist at `revision`. Each leaf of the key index
    /// caches its key count. A leaf is scanned only if one of its keys has changed since
    /// `revision`.
    ///
    /// Returns the count and, like [`Self::walk`], the key to pass as `resume` in the next call.
    pub(super) fn count(
        &self,
        keys: KeyRange<'_>,
        resume: Option<&Bytes>,
        revision: i64,
        budget: &mut Budget,
    ) -> (u64, Option<Bytes>) {
        let (from, to) = self.index_bounds(keys, resume);
        let (mut count, mut steps, steps_max) = (0, 0, budget.batch_rows());
        let (mut last, mut resume) = (Location::NONE, None);
        for part in self.index.leaves(from, to) {
            if steps >= steps_max && !last.is_none() {
                resume = Some(self.arena.share_key(last));
                break;
            }
            steps += 1;
            if part.main_max <= revision {
                count += part.live();
            } else {
                for newest in part.rows {
                    steps += 1;
                    count += u64::from(self.exists_at(*newest, revision, &mut steps));
                }
            }
            last = part.rows.last().copied().unwrap_or(last);
        }
        budget.spend(steps);
        (count, resume)
    }

    /// Returns the start and end positions of `keys` in the index, starting after `resume` if it is
    /// set.
    fn index_bounds(
        &self,
        keys: KeyRange<'_>,
        resume: Option<&Bytes>,
    ) -> (IndexPosition, IndexPosition) {
        let from = match resume {
            None => self.index.find(&self.arena, keys.from),
            Some(last) => self.index.find(&self.arena, last).map(Index::after),
        };
        let to = match keys.end {
            End::Single => from.map(Index::after),
            End::Before(end) => self.index.find(&self.arena, end),
            End::Unbounded => Ok(self.index.end()),
        };
        (
            from.unwrap_or_else(|position| position),
            to.unwrap_or_else(|position| position),
        )
    }

    /// Returns the metadata that a put of `key` at revision `main` would store: the create
    /// revision, mod revision and version. Also returns the ID of the lease that the key currently
    /// has.
    pub(super) fn next_metadata(&self, key: &[u8], main: i64) -> (Fields, i64) {
        let found = self.index.find(&self.arena, key);
        let newest = found.map_or(Location::NONE, |position| self.index.row(position));
        self.metadata_after(newest, main)
    }

    fn metadata_after(&self, newest: Location, main: i64) -> (Fields, i64) {
        // A key that does not exist is created at revision `main` and has no previous lease. Its
        // previous version counts as 0, so the new version is 1.
        let (create, version, lease) = if newest.is_tombstone() {
            (main, 0, 0)
        } else {
            let old = self.arena.metadata(newest);
            (old.create, old.version, old.lease)
        };
        let new = Fields {
            create,
            modified: main,
            version: version + 1,
            ..Fields::default()
        };
        (new, lease)
    }

    /// Appends a new version of `key`, and returns the ID of the lease that the key was attached to
    /// before.
    pub(super) fn put(
        &mut self,
        revision: (i64, i64),
        key: &[u8],
        value: &[u8],
        lease: i64,
    ) -> i64 {
        let found = self.index.find(&self.arena, key);
        let newest = found.map_or(Location::NONE, |position| self.index.row(position));
        let (mut metadata, old_lease) = self.metadata_after(newest, revision.0);
        metadata.lease = lease;
        let row = NewRow::new(newest, revision, false);
        let len_max = record::len_max(key, value);
        let location = self.arena.append(Lane::New, row, len_max, |out| {
            record::encode(out, key, &metadata, value)
        });
        self.link(found, key, revision, location);
        old_lease
    }

    /// Like [`Self::put`], but `encode` builds the record from its revisions and version.
    pub(super) fn put_stored(
        &mut self,
        revision: (i64, i64),
        key: &[u8],
        encode: impl FnOnce(Fields) -> StoredRecord,
    ) -> i64 {
        let found = self.index.find(&self.arena, key);
        let newest = found.map_or(Location::NONE, |position| self.index.row(position));
        let (metadata, old_lease) = self.metadata_after(newest, revision.0);
        let row = NewRow::new(newest, revision, false);
        let location = self.arena.append_stored(Lane::New, row, encode(metadata));
        self.link(found, key, revision, location);
        old_lease
    }

    /// Deletes one batch of the keys in `keys`, by appending tombstones whose (main, sub) revisions
    /// start at `first`. Calls `on_delete` with each deleted key and its lease ID.
    ///
    /// Returns the number of deleted keys and, like [`Self::walk`], the key to pass as `resume` in
    /// the next call.
    pub(super) fn delete_batch(
        &mut self,
        keys: KeyRange<'_>,
        resume: Option<&Bytes>,
        first: (i64, i64),
        budget: &mut Budget,
        mut on_delete: impl FnMut(&[u8], i64),
    ) -> (i64, Option<Bytes>) {
        let (from, to) = self.index_bounds(keys, resume);
        let batch_rows = budget.batch_rows();
        // A tombstone replaces a row in the index, so the positions stay valid.
        let mut batch: Vec<_> = self
            .index
            .iter_live(from, to)
            .take(batch_rows + 1)
            .collect();
        let has_more = batch.len() > batch_rows;
        batch.truncate(batch_rows);
        let last = batch.last().filter(|_| has_more);
        let leaves = Index::leaf_count(from, last.map_or(to, |(position, _)| *position));
        budget.spend(1 + batch.len() + leaves / LEAVES_PER_ROW);
        let resume = last.map(|(_, row)| self.arena.share_key(*row));
        let (mut deleted, mut key) = (0, Vec::new());
        for (position, newest) in batch {
            self.arena.key(newest).clone_into(&mut key);
            on_delete(&key, self.arena.metadata(newest).lease);
            let revision = (first.0, first.1 + deleted);
            let row = NewRow::new(newest, revision, true);
            let len_max = record::len_max(&key, &[]);
            let location = self.arena.append(Lane::New, row, len_max, |out| {
                record::encode_tombstone(out, &key)
            });
            self.link(Ok(position), &key, revision, location);
            budget.spend_bytes(key.len());
            deleted += 1;
        }
        (deleted, resume)
    }

    fn link(
        &mut self,
        found: Result<IndexPosition, IndexPosition>,
        key: &[u8],
        revision: (i64, i64),
        row: Location,
    ) {
        match found {
            Ok(position) => self.index.replace(&self.arena, position, row),
            Err(position) => self.index.insert(&self.arena, position, key, row),
        }
        self.history.push(revision, row);
        self.samples.add(&self.arena, row);
        self.newest = revision.0;
        self.rows_written += 1;
        self.checkpoint_bytes += self.checkpoint_row_bytes(row);
    }

    /// Returns the size of a row in a checkpoint, in bytes.
    pub(super) fn checkpoint_row_bytes(&self, row: Location) -> u64 {
        CHECKPOINT_ROW_BYTES + u64::from(row.is_tombstone()) + self.arena.record_len(row) as u64
    }
}
