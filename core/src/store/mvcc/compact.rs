//! Incremental compaction of the MVCC history, at a cost that does not depend on the number of keys.
//!
//! The compact revision advances immediately, and rows (versions of keys) are removed later in
//! small steps. As in etcd, each key keeps its newest row at or below the compact revision, unless
//! that row is a tombstone below the compact revision. A compaction has three phases:
//!
//! 1. *Mark* visits the rows written since the previous compaction. Each of them makes its key's
//!    previous row dead. Dead rows are flagged, and unlinked from their keys.
//! 2. *Sweep* removes the dead rows from the history, and computes the same hash as etcd's
//!    compaction. That hash covers all kept rows, so each history segment caches its checksum. Only
//!    the segments that are new or have lost a row are read.
//! 3. *Evacuate* moves the rows out of memory chunks that are now mostly empty, to free the chunks.
//!
//! A compaction starts once no reader needs an older revision, and then never pauses: a new reader
//! cannot ask for a compacted revision. Requests that arrive in the meantime are merged into one
//! further compaction. Readers and compactions therefore cannot starve each other.
//!
//! Only the store's single writer runs compaction steps. The data that a step reads under the read
//! lock therefore cannot change before the step takes the write lock.

use super::HashKv;
use super::arena::{Location, NewRow};
use super::hasher::Hasher;
use super::state::{CompactionHash, Shared, State};
use super::store::Store;
use crate::bugs::failpoint;
use crate::primitives::error::RequestError;
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;
use crate::primitives::types::Revision;

/// The number of rows that compaction marks or moves under one acquisition of the store's lock.
const BATCH_ROWS: Size = Size::new("compact batch rows", if SMALL_SIZES { 3 } else { 64 });
/// The store keeps the hashes of this many of the most recent compactions, as etcd does.
const HASHES_MAX: usize = 10;

/// The progress of a compaction that is still removing old versions of keys.
#[derive(Debug)]
pub(super) struct CompactionJob {
    revision: i64,
    /// The revision of the previous compaction.
    previous: i64,
    /// Whether to record the compaction hash. As in etcd, the hash is recorded only if the previous
    /// compaction had finished when this one was requested.
    records_hash: bool,
    hash: HashState,
    /// The number of rows removed so far.
    removed: usize,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// A reader might still need a revision below the compaction's.
    Wait,
    Mark {
        /// The (main, sub) revision at which to continue.
        next: (i64, i64),
    },
    Sweep {
        segment: usize,
        /// The last earlier segment that has rows. It absorbs the rows of `segment` if they fit.
        target: usize,
    },
    Evacuate {
        /// The lowest chunk number that has not been examined.
        next_chunk: usize,
        /// The rows that remain to be moved out of the current chunk.
        rows: Vec<Location>,
    },
    Done,
}

/// The compaction hash of the segments swept so far. The rows are selected as in etcd:
///
/// - A row newer than the previous compaction is always hashed.
/// - Any other row is hashed if this compaction keeps that row or keeps nothing at all. A tombstone
///   at the previous compact revision is never hashed.
#[derive(Debug)]
struct HashState {
    hasher: Hasher,
    /// The hash for the case that nothing is kept. `None` once a kept row has been seen.
    if_nothing_kept: Option<Hasher>,
    /// Whether a kept row is a key that `HashKV` certainly counts at the compact revision.
    keeps_live_key: bool,
}

impl Store {
    /// Advances the compact revision, so that reads below `revision` fail. [`Self::compact_step`]
    /// removes the rows later.
    pub fn compact(&mut self, revision: Revision) -> Result<(), RequestError> {
        let mut state = self.shared.write();
        if revision.0 <= state.compacted {
            return Err(RequestError::Compacted);
        }
        if revision.0 > state.revision {
            return Err(RequestError::FutureRev);
        }
        let records_hash = state.scheduled == state.finished;
        let previous = std::mem::replace(&mut state.compacted, revision.0);
        state.scheduled = Some(revision.0);
        self.shared.publish(&state);
        self.compaction
            .get_or_insert_with(|| CompactionJob::new(previous, revision.0, records_hash));
        Ok(())
    }

    /// Returns whether a compaction still has rows to remove.
    pub fn is_compacting(&self) -> bool {
        self.compaction.is_some()
    }

    /// Returns whether the last [`Self::compact_step`] made no progress because a reader still
    /// needs the compacted revisions. An immediate retry is then pointless.
    pub(crate) fn is_compaction_blocked(&self) -> bool {
        self.is_compaction_blocked
    }

    /// Runs one step of compaction, which visits about `rows_max` key versions. Returns whether all
    /// requested compactions have finished.
    ///
    /// A reader can protect key versions from compaction by holding a [`super::Pin`]. The step
    /// makes no progress while the versions to remove are protected.
    pub fn compact_step(&mut self, rows_max: usize) -> bool {
        let mut rows = 0;
        self.is_compaction_blocked = false;
        while rows < rows_max
            && let Some(job) = &mut self.compaction
        {
            let Some(visited) = job.step(&self.shared) else {
                self.is_compaction_blocked = true;
                return false;
            };
            rows += visited;
            if matches!(job.phase, Phase::Done) {
                self.counts.rows_compacted += job.removed as u64;
                self.compaction = job.finish(&mut self.shared.write());
            }
        }
        self.compaction.is_none()
    }

    /// Returns a count of the rows that writes have added. A snapshot resets it.
    pub(crate) fn rows_written(&self) -> u64 {
        self.shared.read().rows_written
    }

    /// Returns the revision of the last requested compaction (etcd's `scheduledCompactRev`).
    pub(crate) fn scheduled_compaction(&self) -> Option<Revision> {
        self.shared.read().scheduled.map(Revision)
    }

    /// Returns the revision of the last completed compaction (etcd's `finishedCompactRev`).
    pub fn finished_compaction(&self) -> Option<Revision> {
        self.shared.read().finished.map(Revision)
    }
}

impl CompactionJob {
    pub(super) fn new(previous: i64, revision: i64, records_hash: bool) -> Self {
        Self {
            revision,
            previous,
            records_hash,
            hash: HashState {
                hasher: Hasher::new(),
                if_nothing_kept: Some(Hasher::new()),
                keeps_live_key: false,
            },
            removed: 0,
            phase: Phase::Wait,
        }
    }

    /// Does a little work, and returns the number of rows visited. Returns `None` if a reader
    /// blocks the compaction.
    fn step(&mut self, shared: &Shared) -> Option<usize> {
        let revision = self.revision;
        let (visited, next) = match &mut self.phase {
            Phase::Wait => {
                let mut state = shared.write();
                if shared.is_pinned_below(revision) {
                    return None;
                }
                state.floor = revision;
                // Start at the last marked revision, not after it, because its tombstones were
                // kept.
                let next = (state.marked, 0);
                (0, Phase::Mark { next })
            }
            Phase::Mark { next } => mark_batch(&mut shared.write(), revision, *next),
            &mut Phase::Sweep { segment, target } => self.sweep(shared, segment, target),
            Phase::Evacuate { next_chunk, rows } => {
                let rows = std::mem::take(rows);
                evacuate(&mut shared.write(), revision, *next_chunk, rows)
            }
            Phase::Done => (0, Phase::Done),
        };
        self.phase = next;
        Some(visited)
    }

    /// Hashes one segment of the history and removes its dead rows.
    fn sweep(&mut self, shared: &Shared, segment: usize, mut target: usize) -> (usize, Phase) {
        let state = shared.read();
        let is_above = |row: &Location| state.arena.main(*row) > self.revision;
        let rows = state.history.segment(segment);
        let Some(rows) = rows.filter(|rows| !rows.first().is_some_and(is_above)) else {
            drop(state);
            shared.write().history.drop_empty();
            let (next_chunk, rows) = (0, Vec::new());
            return (1, Phase::Evacuate { next_chunk, rows });
        };
        let mut visited = 1;
        if let Some(checksum) = state.history.checksum(segment) {
            self.hash.add_unchanged(checksum);
            drop(state);
        } else {
            visited += rows.len();
            let checksum = self.hash.add(&state, rows, self.previous, self.revision);
            // The checksum of an old segment covers exactly the rows that remain in it.
            let is_old = |last: &Location| state.arena.main(*last) <= self.previous;
            let checksum = rows.last().is_some_and(is_old).then_some(checksum);
            drop(state);
            self.removed += remove_dead(&mut shared.write(), segment, checksum);
        }
        if shared.read().history.can_merge(segment, target) {
            shared.write().history.merge(segment, target);
        } else {
            target = segment;
        }
        let segment = segment + 1;
        (visited, Phase::Sweep { segment, target })
    }

    /// Records the finished compaction. Returns one job for all requests that have arrived since
    /// this one.
    fn finish(&self, state: &mut State) -> Option<Self> {
        state.finished = Some(self.revision);
        if self.records_hash {
            let hash = HashKv {
                hash: self.hash.if_nothing_kept.unwrap_or(self.hash.hasher).sum(),
                compact_revision: Revision(self.previous),
                hash_revision: Revision(self.revision),
            };
            let is_comparable = self.hash.keeps_live_key;
            state.hashes.push_back(CompactionHash {
                hash,
                is_comparable,
            });
            if state.hashes.len() > HASHES_MAX {
                state.hashes.pop_front();
            }
        }
        (state.compacted > self.revision).then(|| Self::new(self.revision, state.compacted, false))
    }
}

impl HashState {
    /// Adds the rows of one segment, up to revision `compacted`. Returns the checksum of the rows
    /// that were hashed.
    fn add(&mut self, state: &State, rows: &[Location], previous: i64, compacted: i64) -> Hasher {
        let arena = &state.arena;
        let mut checksum = Hasher::default();
        for row in rows.iter().take_while(|row| arena.main(**row) <= compacted) {
            let (main, is_kept) = (arena.main(*row), !arena.is_dead(*row));
            if is_kept {
                self.if_nothing_kept = None;
                // The compact revision may have deleted this key first. See `View::has_keys_at`.
                let may_be_recreated = main == compacted && arena.revision(*row).1 > 0;
                self.keeps_live_key |= !row.is_tombstone() && !may_be_recreated;
            }
            if main == previous && row.is_tombstone() {
                continue;
            }
            if main > previous || is_kept {
                checksum.add(arena, *row);
            }
            if let Some(hasher) = &mut self.if_nothing_kept {
                hasher.add(arena, *row);
            }
        }
        self.hasher.append(checksum);
        checksum
    }

    /// Adds a segment whose rows are all old, kept and live.
    fn add_unchanged(&mut self, checksum: Hasher) {
        self.hasher.append(checksum);
        self.if_nothing_kept = None;
        self.keeps_live_key = true;
    }
}

/// Runs the mark phase on the next rows, starting at the (main, sub) revision `next`.
fn mark_batch(state: &mut State, compacted: i64, next: (i64, i64)) -> (usize, Phase) {
    let State { history, arena, .. } = &*state;
    let rows = history
        .iter(history.seek(arena, next))
        .take(BATCH_ROWS.get());
    let rows: Vec<_> = rows.filter(|row| arena.main(*row) <= compacted).collect();
    let Some((main, sub)) = rows.last().map(|last| arena.revision(*last)) else {
        state.marked = compacted;
        let (segment, target) = (0, 0);
        return (0, Phase::Sweep { segment, target });
    };
    for row in &rows {
        mark(state, compacted, *row);
    }
    let next = (main, sub + 1);
    (rows.len(), Phase::Mark { next })
}

/// Marks the row that `row` supersedes as dead, and also `row` itself if it is an old tombstone.
fn mark(state: &mut State, compacted: i64, row: Location) {
    state.samples.remove(&state.arena, row);
    let superseded = state.arena.previous(row);
    if !superseded.is_none() {
        state.arena.set_previous(row, Location::NONE);
        mark_dead(state, superseded);
    }
    if !row.is_tombstone() {
        return;
    }
    failpoint!(LoneDeletionUnindexed if state.index.find(&state.arena, state.arena.key(row)).is_err() => return mark_dead(state, row));
    let is_kept = state.arena.main(row) == compacted;
    failpoint!(DeletionAtBoundaryCompacted if is_kept => let is_kept = false);
    if !is_kept {
        relink(state, row, Location::NONE);
        mark_dead(state, row);
    }
}

fn mark_dead(state: &mut State, row: Location) {
    state.arena.mark_dead(row);
    state.history.forget_checksum(state.arena.revision(row));
}

/// Makes the index or the next newer row, whichever refers to `old`, refer to `new` instead. If
/// `new` is [`Location::NONE`] and the key has no newer row, removes the key from the index.
fn relink(state: &mut State, old: Location, new: Location) {
    let (arena, index) = (&mut state.arena, &mut state.index);
    let found = index.find(arena, arena.key(old));
    let position = found.expect("the key of a linked row is in the index");
    let newest = index.row(position);
    if newest != old {
        let revision = arena.revision(old);
        let newer = state.samples.first_after(arena, newest, revision, &mut 0);
        arena.set_previous(newer, new);
    } else if new.is_none() {
        index.remove(arena, position);
    } else {
        index.replace(arena, position, new);
    }
}

/// Frees the dead rows of one segment, and returns their number.
fn remove_dead(state: &mut State, segment: usize, checksum: Option<Hasher>) -> usize {
    let arena = &state.arena;
    let dead = state
        .history
        .extract(segment, checksum, |row| arena.is_dead(row));
    for row in &dead {
        state.checkpoint_bytes -= state.checkpoint_row_bytes(*row);
        state.arena.remove(*row);
    }
    dead.len()
}

/// Moves some of `rows` out of their chunk. If there are none, examines the next chunk that has
/// lost rows.
fn evacuate(
    state: &mut State,
    compacted: i64,
    next_chunk: usize,
    mut rows: Vec<Location>,
) -> (usize, Phase) {
    if rows.is_empty() {
        let Some(chunk) = state.arena.next_thinned_chunk(next_chunk) else {
            return (0, Phase::Done);
        };
        let (next_chunk, rows) = (chunk + 1, state.arena.rows_to_evacuate(chunk, compacted));
        return (BATCH_ROWS.get(), Phase::Evacuate { next_chunk, rows });
    }
    let batch = rows.len().min(BATCH_ROWS.get());
    for old in rows.drain(..batch) {
        // The mark phase has unlinked all older versions, so the copy needs no link.
        let revision = state.arena.revision(old);
        let row = NewRow::new(Location::NONE, revision, old.is_tombstone());
        let moved = state.arena.copy_to_survivors(old, row);
        relink(state, old, moved);
        state.history.replace(&state.arena, revision, moved);
        state.arena.remove(old);
    }
    (batch, Phase::Evacuate { next_chunk, rows })
}
