//! Incremental mark-and-sweep compaction of the MVCC history.
//!
//! The compact revision advances immediately, and rows (versions of keys) are removed later in
//! small steps. As in etcd, each key keeps its newest row at or below the compact revision, unless
//! that row is a tombstone below the compact revision.
//!
//! The mark phase visits every key, marks the row to keep, and unlinks the older rows.
//!
//! The sweep phase visits all rows in revision order, one segment (a short array of rows) at a
//! time. For each segment, the sweep does three things:
//!
//! - It adds the rows to the compaction hash, which is the same hash that etcd computes.
//! - It moves marked rows out of memory chunks that hold mostly dead rows, so that those chunks can
//!   be freed.
//! - It removes the unmarked rows.
//!
//! Only the store's single writer runs compaction steps. The data that a step reads under the read
//! lock therefore cannot change before the step takes the write lock. Between any two steps, a
//! reader can register that it still needs an older revision, which pauses the compaction.

use bytes::Bytes;

use super::HashKv;
use super::arena::{Location, NewRow};
use super::hash::Hasher;
use super::state::{CompactionHash, Shared, State};
use super::store::Store;
use crate::error::RequestError;
use crate::museum::failpoint;
use crate::types::Revision;

/// The maximum number of rows (versions of keys) that compaction examines in one batch, when it
/// moves surviving rows to other memory chunks. Compaction holds the store's lock for one batch at
/// a time.
const MOVE_ROWS: usize = if cfg!(test) { 3 } else { 64 };
/// A compaction computes a hash of the key-value data. The store keeps this many of the most recent
/// hashes.
const HASHES_MAX: usize = 10;

/// The progress of a compaction that is still removing old versions of keys.
#[derive(Debug)]
pub(super) struct CompactionJob {
    revision: i64,
    /// The previous compact revision.
    previous: i64,
    /// Whether to record the compaction hash. As in etcd, the hash is recorded only if the previous
    /// compaction had finished when this one was requested.
    records_hash: bool,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Mark {
        /// The last key that the mark phase has visited. The next step continues after this key.
        resume: Option<Bytes>,
        kept: KeptRows,
    },
    Sweep(Sweep),
}

/// A summary of the rows (key versions) that a mark-and-sweep compaction has marked to keep.
#[derive(Clone, Copy, Debug, Default)]
struct KeptRows {
    /// Whether any row is kept.
    any: bool,
    /// Whether any kept row is not a tombstone.
    live: bool,
}

#[derive(Debug)]
struct Sweep {
    segment: usize,
    /// The key history is stored in segments, and `segment` is the index of the one being
    /// compacted. Its surviving rows are moved to the earlier segment with this index, if they fit.
    target: usize,
    stage: Stage,
    kept: KeptRows,
    hasher: Hasher,
    /// The number of rows removed so far.
    removed: usize,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Hash,
    Move { row: usize },
    Remove,
}

/// The result of one compaction step.
enum Progress {
    /// The step did nothing, because a reader still needs a revision below the compact revision.
    Pinned,
    /// The step processed this number of rows or keys.
    Rows(usize),
    /// The compaction has finished.
    Done,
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
        let job = begin(&mut state, revision.0, records_hash);
        self.shared.publish(&state);
        drop(state);
        self.jobs.push_back(job);
        Ok(())
    }

    /// Returns whether a compaction still has rows to remove.
    pub fn is_compacting(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Returns whether the last [`Self::compact_step`] made no progress because a reader still
    /// needs the compacted revisions. An immediate retry is then pointless.
    pub fn is_compaction_blocked(&self) -> bool {
        self.is_compaction_blocked
    }

    /// Runs one step of compaction, which processes about `rows_max` keys or key versions. Returns
    /// whether compaction has finished.
    ///
    /// A reader can protect key versions from compaction by holding a [`super::Pin`]. The step
    /// makes no progress while the versions to remove are protected.
    pub fn compact_step(&mut self, rows_max: usize) -> bool {
        let mut rows = 0;
        self.is_compaction_blocked = false;
        while rows < rows_max
            && let Some(job) = self.jobs.front_mut()
        {
            match job.step(&self.shared) {
                Progress::Pinned => {
                    self.is_compaction_blocked = true;
                    return false;
                }
                Progress::Rows(more) => rows += more,
                Progress::Done => {
                    self.counts.rows_compacted += job.rows_removed() as u64;
                    self.jobs.pop_front();
                }
            }
        }
        self.jobs.is_empty()
    }

    /// Returns the revision of the last requested compaction (etcd's `scheduledCompactRev`).
    pub fn scheduled_compaction(&self) -> Option<Revision> {
        self.shared.read().scheduled.map(Revision)
    }

    /// Returns the revision of the last completed compaction (etcd's `finishedCompactRev`).
    pub fn finished_compaction(&self) -> Option<Revision> {
        self.shared.read().finished.map(Revision)
    }
}

/// Sets the compact revision of `state` to `revision`. Returns a job that later removes the
/// compacted versions of keys.
pub(super) fn begin(state: &mut State, revision: i64, records_hash: bool) -> CompactionJob {
    let previous = std::mem::replace(&mut state.compacted, revision);
    state.scheduled = Some(revision);
    CompactionJob {
        revision,
        previous,
        records_hash,
        phase: Phase::Mark {
            resume: None,
            kept: KeptRows::default(),
        },
    }
}

impl CompactionJob {
    fn step(&mut self, shared: &Shared) -> Progress {
        match &mut self.phase {
            Phase::Mark { resume, kept } => {
                let mut state = shared.write();
                if shared.is_pinned_below(self.revision) {
                    return Progress::Pinned;
                }
                if resume.is_none() {
                    state.floor = self.revision;
                    state.arena.reset_kept_bytes();
                }
                let rows = mark_leaf(&mut state, self.revision, resume, kept);
                if rows == 0 {
                    self.phase = Phase::Sweep(Sweep {
                        segment: 0,
                        target: 0,
                        stage: Stage::Hash,
                        kept: *kept,
                        hasher: Hasher::new(),
                        removed: 0,
                    });
                }
                Progress::Rows(rows)
            }
            Phase::Sweep(sweep) => {
                if sweep.is_done(&shared.read(), self.revision) {
                    self.finish(shared);
                    return Progress::Done;
                }
                sweep.step(shared, self.revision, self.previous)
            }
        }
    }

    fn rows_removed(&self) -> usize {
        match &self.phase {
            Phase::Mark { .. } => 0,
            Phase::Sweep(sweep) => sweep.removed,
        }
    }

    fn finish(&mut self, shared: &Shared) {
        let Phase::Sweep(sweep) = &self.phase else {
            panic!("a compaction can finish only in the sweep phase")
        };
        let mut state = shared.write();
        state.history.drop_empty();
        state.finished = Some(self.revision);
        if self.records_hash {
            let hash = HashKv {
                hash: sweep.hasher.sum(),
                compact_revision: Revision(self.previous),
                hash_revision: Revision(self.revision),
            };
            let is_comparable = sweep.kept.live;
            state.hashes.push_back(CompactionHash {
                hash,
                is_comparable,
            });
            if state.hashes.len() > HASHES_MAX {
                state.hashes.pop_front();
            }
        }
    }
}

/// Compacts one leaf of the key index, starting with the first key after `resume`. For each key,
/// marks the row that survives the compaction and unlinks the older rows. Returns the number of
/// keys visited, or 0 if no keys are left.
fn mark_leaf(
    state: &mut State,
    compacted: i64,
    resume: &mut Option<Bytes>,
    kept: &mut KeptRows,
) -> usize {
    let State { arena, index, .. } = state;
    let Some((leaf, first)) = index.next_leaf(arena, resume.as_deref()) else {
        return 0;
    };
    let rows = index.leaf(leaf).to_vec();
    *resume = Some(arena.share_key(*rows.last().expect("the next leaf has keys left")));
    let mut dropped = vec![false; rows.len()];
    for (number, newest) in rows.iter().enumerate().skip(first) {
        let mut newer = Location::NONE;
        let mut row = *newest;
        while !row.is_none() && arena.main(row) > compacted {
            newer = row;
            row = arena.previous(row);
        }
        if row.is_none() {
            continue;
        }
        let is_kept = !row.is_tombstone() || arena.main(row) == compacted;
        failpoint!(DeletionAtBoundaryCompacted if is_kept && row.is_tombstone() => let is_kept = false);
        if is_kept {
            arena.mark_kept(row);
            arena.set_previous(row, Location::NONE);
            kept.any = true;
            kept.live |= !row.is_tombstone();
        } else if newer.is_none() {
            dropped[number] = true;
        } else {
            arena.set_previous(newer, Location::NONE);
        }
    }
    if dropped.contains(&true) {
        index.retain(leaf, |row| !dropped[row]);
    }
    index.merge_with_previous(arena, leaf);
    rows.len() - first
}

impl Sweep {
    fn is_done(&self, state: &State, compacted: i64) -> bool {
        let State { history, arena, .. } = state;
        let is_above = |row: &Location| arena.main(*row) > compacted;
        self.segment == history.segment_count()
            || history.segment(self.segment).first().is_some_and(is_above)
    }

    fn step(&mut self, shared: &Shared, compacted: i64, previous: i64) -> Progress {
        if let Stage::Hash = self.stage {
            self.hash(&shared.read(), compacted, previous);
            self.stage = Stage::Move { row: 0 };
        }
        let mut state = shared.write();
        if shared.is_pinned_below(compacted) {
            return Progress::Pinned;
        }
        let rows = state.history.segment(self.segment).len();
        match self.stage {
            Stage::Hash => panic!("the hash stage was completed above"),
            Stage::Move { row } if row < rows => {
                let end = rows.min(row + MOVE_ROWS);
                for row in row..end {
                    move_row(&mut state, compacted, self.segment, row);
                }
                self.stage = Stage::Move { row: end };
                Progress::Rows(end - row)
            }
            Stage::Move { .. } => {
                self.stage = Stage::Remove;
                Progress::Rows(0)
            }
            Stage::Remove => {
                let retained = sweep_segment(&mut state, compacted, self.segment);
                self.removed += rows - retained.len();
                self.target = state.history.shrink(self.segment, self.target, retained);
                self.segment += 1;
                self.stage = Stage::Hash;
                Progress::Rows(rows)
            }
        }
    }

    /// Adds one batch of rows (key versions) up to revision `compacted` to the hash. `previous` is
    /// the revision of the previous compaction. The rows are selected as in etcd:
    ///
    /// - A row newer than `previous` is always hashed.
    /// - An older row, or one at `previous`, is hashed if this compaction keeps that row or keeps
    ///   nothing at all. A tombstone at `previous` is never hashed.
    fn hash(&mut self, state: &State, compacted: i64, previous: i64) {
        for row in state.history.segment(self.segment) {
            let main = state.arena.main(*row);
            if main > compacted {
                break;
            }
            let is_included = main > previous || !self.kept.any || state.arena.is_kept(*row);
            if is_included && !(main == previous && row.is_tombstone()) {
                self.hasher.add(&state.arena, *row);
            }
        }
    }
}

/// Moves a row (one version of a key) out of its arena chunk so that the chunk can be freed, and
/// updates all references to the row. The row is moved only if the compaction keeps the row but
/// removes most of the chunk's other data.
///
/// `state.history` lists the rows in segments. The row to move is at offset `number` in the segment
/// with index `segment`.
fn move_row(state: &mut State, compacted: i64, segment: usize, number: usize) {
    let (arena, index) = (&mut state.arena, &mut state.index);
    let old = state.history.segment(segment)[number];
    if arena.main(old) > compacted || !arena.is_kept(old) || !arena.is_sparse(old, compacted) {
        return;
    }

    // The moved row needs no link to a previous version of its key, because the compaction has
    // already unlinked all older versions in its mark phase.
    let new = NewRow::new(Location::NONE, arena.revision(old), old.is_tombstone());
    let moved = arena.move_to_survivors(old, new);
    let position = index
        .find(arena, arena.key(moved))
        .expect("the key of a kept row is in the index");
    let mut newer = index.row(position);
    if newer == old {
        index.replace(arena, position, moved);
    } else {
        while arena.previous(newer) != old {
            newer = arena.previous(newer);
        }
        arena.set_previous(newer, moved);
    }
    state.history.set(segment, number, moved);
    arena.remove(old);
}

/// Frees the compacted rows (versions of keys) in one segment of the revision index, and returns
/// the remaining rows. The caller replaces the segment's contents with the returned rows.
fn sweep_segment(state: &mut State, compacted: i64, segment: usize) -> Vec<Location> {
    let rows = state.history.segment(segment).to_vec();
    let mut retained = Vec::with_capacity(rows.len());
    for row in rows {
        if state.arena.main(row) > compacted {
            retained.push(row);
        } else if state.arena.is_kept(row) {
            state.arena.clear_kept(row);
            retained.push(row);
        } else {
            state.checkpoint_bytes -= state.checkpoint_row_bytes(row);
            state.arena.remove(row);
        }
    }
    retained.shrink_to_fit();
    retained
}
