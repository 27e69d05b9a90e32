//! What readers and the mutator share: rows, index, history and the revisions that say what of them counts.
//!
//! Every method here runs under the lock and is short: walking a range takes at most [`SLICE_KEYS`] steps a call and
//! says where to go on. Rows of a transaction that has not ended lie above `revision`, where no reader looks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};

use bytes::Bytes;

use super::HashKv;
use super::arena::{Arena, Lane, Location, NewRow};
use super::history::History;
use super::index::{Index, IndexPosition};
use super::priority_boost::{BoostedGuard, PriorityBoost};
use super::record::{self, Fields};
use super::stored_record::StoredRecord;
use super::streaming::Registry;
use crate::error::RequestError;

/// Steps along keys or older rows that are made under one hold of the lock.
pub(super) const SCAN_STEPS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// What a row takes in the image besides its record: key, and the element in a page's table.
const CHECKPOINT_ROW_BYTES: u64 = 17 + 16;

/// The keys that a request names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRange<'a> {
    pub(super) from: &'a [u8],
    end: End<'a>,
}

#[derive(Clone, Copy, Debug)]
enum End<'a> {
    /// The one key.
    Single,
    /// Exclusive.
    Before(&'a [u8]),
    /// Every key from the first on.
    Unbounded,
}

impl<'a> KeyRange<'a> {
    /// Reads a pair of fields as etcd does.
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        let end = match range_end {
            [] => End::Single,
            [0] => End::Unbounded,
            end => End::Before(end),
        };
        Self { from: key, end }
    }
}

/// The store's data behind one lock.
#[derive(Debug)]
pub(super) struct Shared {
    state: RwLock<State>,
    /// Held by the mutator while it waits for `state`, and closed to readers meanwhile. A long read takes that lock again
    /// as soon as it has let go of it, and whoever has to be woken first would come too late for a tenth of a second.
    turnstile: RwLock<()>,
    /// Whether it is closed, so that nobody else has to look at it.
    is_writer_waiting: AtomicBool,
    /// What a thread does while it has the lock that the mutator may come to wait for.
    pub(super) priority_boost: OnceLock<PriorityBoost>,
    /// Revisions that are read for longer than one hold of the lock, each with its number of readers.
    pins: RwLock<BTreeMap<i64, usize>>,
    /// Responses in progress that the relocator has not seen yet.
    pub(super) streams: Registry,
    /// `State::revision`, for readers that need nothing else.
    revision: AtomicI64,
    /// `State::compacted`, likewise.
    compacted: AtomicI64,
}

impl Shared {
    pub(super) fn new(state: State) -> Self {
        let (revision, compacted) = (state.revision.into(), state.compacted.into());
        Self {
            state: RwLock::new(state),
            turnstile: RwLock::default(),
            is_writer_waiting: AtomicBool::new(false),
            priority_boost: OnceLock::new(),
            pins: RwLock::default(),
            streams: Registry::default(),
            revision,
            compacted,
        }
    }

    pub(super) fn read(&self) -> BoostedGuard<RwLockReadGuard<'_, State>> {
        if self.is_writer_waiting.load(Ordering::Relaxed) {
            drop(self.turnstile.read());
        }
        BoostedGuard::acquire(self.priority_boost.get(), || {
            self.state.read().expect("the mutator has not panicked")
        })
    }

    /// For the mutator: it waits for those who read now, and for no others.
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, State> {
        match self.state.try_write() {
            Err(TryLockError::WouldBlock) => {}
            state => return state.expect("the mutator has not panicked"),
        }
        let _turnstile = self.turnstile.write();
        self.is_writer_waiting.store(true, Ordering::Relaxed);
        let state = self.state.write();
        self.is_writer_waiting.store(false, Ordering::Relaxed);
        state.expect("the mutator has not panicked")
    }

    /// For work that can wait for any number of readers.
    pub(super) fn write_background(&self) -> BoostedGuard<RwLockWriteGuard<'_, State>> {
        BoostedGuard::acquire(self.priority_boost.get(), || {
            self.state.write().expect("the mutator has not panicked")
        })
    }

    /// Makes the revisions of the state known to readers that do not take the lock. Called under the write lock.
    pub(super) fn publish(&self, state: &State) {
        self.compacted.store(state.compacted, Ordering::Release);
        self.revision.store(state.revision, Ordering::Release);
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(super) fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// Keeps all that a reader at this revision sees from being removed. Called under the read lock, so that no
    /// removal is under way.
    pub(super) fn pin(&self, revision: i64) {
        *self
            .pins
            .write()
            .expect("pins are counted without panics")
            .entry(revision)
            .or_default() += 1;
    }

    pub(super) fn unpin(&self, revision: i64) {
        let mut pins = self.pins.write().expect("pins are counted without panics");
        let count = pins.get_mut(&revision).expect("who unpins has pinned");
        *count -= 1;
        if *count == 0 {
            pins.remove(&revision);
        }
    }

    /// The lowest pinned revision. Called under the write lock.
    pub(super) fn lowest_pin(&self) -> Option<i64> {
        self.pins
            .read()
            .expect("pins are counted without panics")
            .first_key_value()
            .map(|(revision, _)| *revision)
    }
}

/// A hash that a compaction has made.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompactionHash {
    pub(super) hash: HashKv,
    /// Whether it can be compared: where no key was left, a member that has compacted has another hash than one that has
    /// not, as in etcd.
    pub(super) is_comparable: bool,
}

/// The store's data.
#[derive(Debug)]
pub(super) struct State {
    pub(super) arena: Arena,
    pub(super) index: Index,
    pub(super) history: History,
    /// The current revision: that of the last transaction that has ended.
    pub(super) revision: i64,
    /// The main revision of the newest row; above `revision` while a transaction goes on, below it if the newest
    /// row was compacted.
    pub(super) newest: i64,
    /// Reads below this are refused; -1 when never compacted.
    pub(super) compacted: i64,
    /// Reads below this may miss rows, since their removal has begun.
    pub(super) floor: i64,
    /// The last compaction asked for.
    pub(super) scheduled: Option<i64>,
    /// The last compaction whose rows are gone.
    pub(super) finished: Option<i64>,
    /// Hashes made by the latest compactions, in the order of their revision.
    pub(super) hashes: VecDeque<CompactionHash>,
    /// Bytes that the rows take in the image.
    pub(super) checkpoint_bytes: u64,
    /// Counts the times that the whole store was replaced.
    pub(super) epoch: u64,
}

impl State {
    pub(super) fn new() -> Self {
        Self {
            arena: Arena::default(),
            index: Index::new(),
            history: History::default(),
            revision: 1,
            newest: 0,
            compacted: -1,
            floor: -1,
            scheduled: None,
            finished: None,
            hashes: VecDeque::new(),
            checkpoint_bytes: 0,
            epoch: 0,
        }
    }

    /// The revision to read at when a request asks for one, 0 or less being the current one.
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

    /// The row of the key that counts at a revision; a tombstone or [`Location::NONE`] if the key does not exist.
    pub(super) fn get(&self, key: &[u8], revision: i64) -> Location {
        match self.index.find(&self.arena, key) {
            Ok(position) => self.row_at(self.index.row(position), revision, &mut 0),
            Err(_) => Location::NONE,
        }
    }

    /// The record of a key that exists at a revision.
    pub(super) fn find(&self, key: &[u8], revision: i64) -> Option<StoredRecord> {
        let row = self.get(key, revision);
        (!row.is_tombstone()).then(|| self.arena.share(row))
    }

    /// From the newest row of a key, the newest that is not above a revision. Counts its steps.
    pub(super) fn row_at(&self, newest: Location, revision: i64, steps: &mut usize) -> Location {
        let mut row = newest;
        if self.newest > revision {
            while !row.is_none() && self.arena.main(row) > revision {
                row = self.arena.previous(row);
                *steps += 1;
            }
        }
        row
    }

    /// Calls `visit` with each row that exists at a revision, in key order, until it says false. After some steps
    /// it stops by itself and returns the key to go on after.
    pub(super) fn walk(
        &self,
        keys: KeyRange<'_>,
        resume: Option<&Bytes>,
        revision: i64,
        mut visit: impl FnMut(Location) -> bool,
    ) -> Option<Bytes> {
        let (from, to) = self.index_bounds(keys, resume);
        let mut steps = 0;
        let mut last = Location::NONE;
        for (_, newest) in self.index.iter(from, to) {
            if steps >= SCAN_STEPS_MAX {
                return Some(self.arena.share_key(last));
            }
            steps += 1;
            let row = self.row_at(newest, revision, &mut steps);
            if !row.is_tombstone() && !visit(row) {
                return None;
            }
            last = newest;
        }
        None
    }

    /// The number of keys that exist at a revision, if that can be told without visiting them.
    pub(super) fn count_without_scan(&self, keys: KeyRange<'_>, revision: i64) -> Option<u64> {
        if self.newest > revision {
            return None;
        }
        let (from, to) = self.index_bounds(keys, None);
        Some(self.index.count_live(from, to))
    }

    /// Adds the number of keys that exist at a revision to `count`, leaf by leaf; a leaf without newer rows knows its
    /// number. After some steps it stops and returns the key to go on after.
    pub(super) fn count(
        &self,
        keys: KeyRange<'_>,
        resume: Option<&Bytes>,
        revision: i64,
        count: &mut u64,
    ) -> Option<Bytes> {
        let (from, to) = self.index_bounds(keys, resume);
        let mut steps = 0;
        let mut last = Location::NONE;
        for part in self.index.leaves(from, to) {
            if steps >= SCAN_STEPS_MAX && !last.is_none() {
                return Some(self.arena.share_key(last));
            }
            steps += 1;
            if part.main_max <= revision {
                *count += part.live();
            } else {
                for newest in part.rows {
                    steps += 1;
                    let row = self.row_at(*newest, revision, &mut steps);
                    *count += u64::from(!row.is_tombstone());
                }
            }
            last = part.rows.last().copied().unwrap_or(last);
        }
        None
    }

    /// The bounds of a range in the index, or of what remains of it.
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

    /// The numbers that a put of this key at this revision gets, and the lease that the key has until then.
    pub(super) fn next_metadata(&self, key: &[u8], main: i64) -> (Fields, i64) {
        let newest = self
            .index
            .find(&self.arena, key)
            .map_or(Location::NONE, |position| self.index.row(position));
        self.metadata_after(newest, main)
    }

    fn metadata_after(&self, newest: Location, main: i64) -> (Fields, i64) {
        if newest.is_tombstone() {
            return (
                Fields {
                    create: main,
                    modified: main,
                    version: 1,
                    ..Fields::default()
                },
                0,
            );
        }
        let old = self.arena.metadata(newest);
        let new = Fields {
            create: old.create,
            modified: main,
            version: old.version + 1,
            ..Fields::default()
        };
        (new, old.lease)
    }

    /// Adds a put; returns the lease that the key had.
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
        let row = NewRow {
            previous: newest,
            main: revision.0,
            sub: revision.1,
            tombstone: false,
        };
        let len_max = record::len_max(key, value);
        let location = self.arena.append(Lane::New, row, len_max, |out| {
            record::encode(out, key, &metadata, value)
        });
        self.link(found, key, revision, location);
        old_lease
    }

    /// Adds a put whose record was made beforehand.
    pub(super) fn put_stored(&mut self, revision: (i64, i64), key: &[u8], record: StoredRecord) {
        let found = self.index.find(&self.arena, key);
        let newest = found.map_or(Location::NONE, |position| self.index.row(position));
        let row = NewRow {
            previous: newest,
            main: revision.0,
            sub: revision.1,
            tombstone: false,
        };
        let location = self.arena.append_stored(Lane::New, row, record);
        self.link(found, key, revision, location);
    }

    /// Deletes the key of an existing row; returns that row's record.
    pub(super) fn delete(&mut self, revision: (i64, i64), newest: Location) -> StoredRecord {
        let deleted = self.arena.share(newest);
        let key = deleted.key();
        let position = self.index.find(&self.arena, key);
        assert_eq!(
            position.map(|position| self.index.row(position)),
            Ok(newest),
            "only the newest row can be deleted"
        );
        let row = NewRow {
            previous: newest,
            main: revision.0,
            sub: revision.1,
            tombstone: true,
        };
        let len_max = record::len_max(key, &[]);
        let location = self.arena.append(Lane::New, row, len_max, |out| {
            record::encode_tombstone(out, key)
        });
        self.link(position, key, revision, location);
        deleted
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
        self.newest = revision.0;
        self.checkpoint_bytes += self.checkpoint_row_bytes(row);
    }

    /// Bytes that a row takes in the image.
    pub(super) fn checkpoint_row_bytes(&self, row: Location) -> u64 {
        CHECKPOINT_ROW_BYTES + u64::from(row.is_tombstone()) + self.arena.record_len(row) as u64
    }
}
