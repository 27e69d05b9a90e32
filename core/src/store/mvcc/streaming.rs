//! Prevents slow readers of range responses from pinning deleted files on disk.
//!
//! A range response ([`Listing`]) can refer to values in a checkpoint or WAL segment instead
//! of copying them. A deleted file keeps its disk space while such a reference exists, and each
//! stalled client could pin a different checkpoint. The [`Relocator`] therefore revisits the unsent
//! rows (key-value pairs) of every open response:
//!
//! - If the store still has the row, the response switches to the store's copy, which is in a
//!   current file.
//! - Rows that were compacted in the meantime are copied to memory, up to [`COPY_BYTES_MAX`].
//! - If the compacted rows exceed that limit, they stay in the old files until two checkpoints have
//!   been written since the range was read, or the member needs the disk space. They are then
//!   copied despite the limit, as soon as the client reads.
//! - A response is canceled only if its client reads nothing while the member needs that space.
//!
//! The bytes of a response never change, and a client that keeps reading always gets all of them.

use std::sync::{Arc, RwLockWriteGuard, Weak};

use prost::Message as _;

use super::View;
use super::listing::{Listing, Projection};
use super::state::Shared;
use super::stored_record::StoredRecord;
use crate::primitives::sizes::Size;
use crate::primitives::sync::{RwLock, SMALL_SIZES};

/// The limit on the compacted values that one range response copies to memory right away, in bytes.
///
/// While a response is being sent, compaction can remove its unsent values from the store. The
/// response then copies them to memory, so that the files that hold them can be freed. If their
/// total size exceeds this limit, they are copied later, and only if the client is still reading.
const COPY_BYTES_MAX: usize = if SMALL_SIZES { 16 << 10 } else { 16 << 20 };

/// The number of new checkpoints after which a range response that is being read must stop
/// referring to deleted files. Such references keep the files' disk space allocated.
const CHECKPOINTS_MAX: u32 = 2;

/// A client counts as stalled if it reads none of its range response during this many consecutive
/// calls to [`Relocator::tick`]. In the server, they span 1.5 s, because writes may be waiting.
const STALLED_TICKS: u32 = 6;

/// The number of [`Relocator::tick`] calls between two scans of a range response. A scan looks for
/// unsent values that still refer to deleted files. Most responses finish before their first scan.
const PASS_TICKS: u32 = 20;

/// The `Relocator` moves the unsent values of a range response out of old files. It processes at
/// most this many key-value pairs per step, which bounds how long the response and the store are
/// locked.
const STEP_ROWS: Size = Size::new("streaming step rows", if SMALL_SIZES { 4 } else { 64 });

/// The result of a range read (a [`Listing`]) that is being sent to a client, as fast as the client
/// reads it.
#[derive(Debug)]
pub struct StreamedListing {
    rows: Arc<Rows>,
    is_tracked: bool,
}

/// The key-value pairs of a range response that have not been sent yet, or `None` once the response
/// is canceled.
type Rows = RwLock<Option<Listing>>;

/// The error returned when the server cancels a range response because the client stopped reading.
/// The server cancels the response to free disk space: its unsent values still refer to checkpoint
/// or WAL files that have been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the response was canceled because the client stopped reading it and its revision has been \
     compacted; retry the request"
)]
#[non_exhaustive]
pub struct Canceled;

impl StreamedListing {
    /// Wraps the result of a range read that is about to be sent to a client.
    pub fn new(listing: Listing) -> Self {
        Self {
            rows: Arc::new(RwLock::new(Some(listing))),
            is_tracked: false,
        }
    }

    /// Calls `write` with the key-value pairs that have not been sent to the client yet. Fails if
    /// the response has been canceled.
    pub fn with_rows<T>(&self, write: impl FnOnce(&mut Listing) -> T) -> Result<T, Canceled> {
        lock(&self.rows).as_mut().map(write).ok_or(Canceled)
    }

    /// Registers this response with the store that it was read from. Unsent values can refer to a
    /// checkpoint or WAL file that is later deleted. Registration allows those values to be moved
    /// elsewhere, so that the file's disk space is freed.
    ///
    /// Call this method before waiting for the client. Repeated calls do nothing.
    pub fn track(&mut self, view: &View) {
        if !std::mem::replace(&mut self.is_tracked, true) {
            lock(&view.shared.streams.0).push(Arc::downgrade(&self.rows));
        }
    }
}

/// A queue of newly started range responses. [`StreamedListing::track`] adds a response, and
/// [`Relocator::tick`] takes it out. The relocator then ensures that a slow response does not keep
/// a deleted file's disk space in use.
#[derive(Debug, Default)]
pub(super) struct Registry(RwLock<Vec<Weak<Rows>>>);

/// Frees the disk space of deleted files that in-progress range responses still refer to.
///
/// A value that has not been sent yet can refer to a checkpoint or WAL segment that has since been
/// deleted. The `Relocator` points such a value at a current file, or copies the value to memory.
/// It does this work in small steps.
#[derive(Debug)]
pub(crate) struct Relocator {
    shared: Arc<Shared>,
    responses: Vec<OpenResponse>,
    pub(crate) copy_bytes_max: usize,
    /// The number of further ticks for which the member needs the space of replaced files.
    urgent_ticks: u32,
}

#[derive(Debug)]
struct OpenResponse {
    rows: Weak<Rows>,
    /// The number of key-value pairs that were still unsent at the last call to `Relocator::tick`.
    /// That method runs periodically, and uses this number to detect whether the client is still
    /// reading.
    unsent: usize,
    ticks: u32,
    idle_ticks: u32,
    /// The number of checkpoints written since this range response was last known not to keep old
    /// files on disk. Unsent rows can keep such files alive if compaction has removed those rows
    /// from the store. The count is reset to 0 when a scan finds no such row that refers to a file.
    checkpoints: u32,
    /// Whether this response prevents the space of old checkpoint or WAL files from being freed.
    /// Unsent values that have since been compacted can still refer to those files. Such values are
    /// normally copied to memory. This flag is set if the last scan of the response found them too
    /// large in total to copy.
    holds_files: bool,
    pass: Option<Pass>,
}

/// One pass over the unsent rows of a range response. If a row's value is stored in a deleted file,
/// the pass points the row at a current file or copies the value to memory.
///
/// The pass goes from the last row to the first, because rows are removed from the front as they
/// are sent.
#[derive(Debug, Default)]
struct Pass {
    visited: usize,
    /// Controls how this pass treats an unsent row (key-value pair) of the response, if compaction
    /// has removed that row from the store. With `true`, the pass copies the row to memory. With
    /// `false`, the pass only adds the row's size to `compacted_bytes`.
    should_copy: bool,
    compacted_bytes: usize,
}

impl Pass {
    fn copying() -> Self {
        Self {
            should_copy: true,
            ..Self::default()
        }
    }
}

impl Relocator {
    pub(crate) fn new(view: &View) -> Self {
        Self {
            shared: Arc::clone(&view.shared),
            responses: Vec::new(),
            copy_bytes_max: COPY_BYTES_MAX,
            urgent_ticks: 0,
        }
    }

    /// Returns `true` if no range response was being sent to a client when [`Self::tick`] last ran.
    pub(crate) fn is_idle(&self) -> bool {
        self.responses.is_empty()
    }

    /// Checks, for every open range response, whether its client is still reading. Call this a few
    /// times a second.
    pub(crate) fn tick(&mut self) {
        let tracked = std::mem::take(&mut *lock(&self.shared.streams.0));
        self.responses
            .extend(tracked.into_iter().map(OpenResponse::new));
        self.responses
            .retain_mut(|response| response.tick(self.urgent_ticks > 0).is_some());
        self.urgent_ticks = self.urgent_ticks.saturating_sub(1);
    }

    /// Stops waiting for further checkpoints before responses must give up their files.
    pub(crate) fn on_space_needed(&mut self) {
        self.urgent_ticks = STALLED_TICKS;
    }

    /// Records that a new checkpoint has replaced the previous one.
    pub(crate) fn on_checkpoint(&mut self) {
        for response in &mut self.responses {
            response.checkpoints += 1;
        }
    }

    /// Starts a scan of every open range response. The scan updates the unsent values so that they
    /// no longer refer to deleted checkpoint or WAL files. Call this method once the store's own
    /// values refer to the newest checkpoint.
    pub(crate) fn on_store_moved(&mut self) {
        for response in &mut self.responses {
            response.pass.get_or_insert_default();
        }
    }

    /// Does a small amount of work to detach in-progress range responses from old checkpoint and
    /// WAL files. For each response, moves a few unsent values out of those files. Returns whether
    /// work remains before the next [`Self::tick`].
    pub(crate) fn step(&mut self) -> bool {
        let mut has_more = false;
        for response in &mut self.responses {
            response.pass = response.step(&self.shared, self.copy_bytes_max);
            has_more |= response.pass.is_some();
        }
        has_more
    }
}

impl OpenResponse {
    fn new(rows: Weak<Rows>) -> Self {
        Self {
            rows,
            unsent: 0,
            ticks: 0,
            idle_ticks: 0,
            checkpoints: 0,
            holds_files: false,
            pass: None,
        }
    }

    /// Checks whether the client has read any of the range response since the last call. The unsent
    /// key-value pairs can refer to old checkpoint or WAL files, and so keep those files on disk.
    /// To free the files, this method can start a scan that moves the values elsewhere, or cancel
    /// the response if the client has stalled.
    ///
    /// Returns `None` once the response has finished or is canceled.
    fn tick(&mut self, is_urgent: bool) -> Option<()> {
        let rows = self.rows.upgrade()?;
        let unsent = lock(&rows).as_ref()?.len();
        let is_idle = std::mem::replace(&mut self.unsent, unsent) == unsent;
        self.idle_ticks = if is_idle { self.idle_ticks + 1 } else { 0 };
        self.ticks += 1;
        let (checkpoints_max, pass_ticks) = match is_urgent {
            true => (0, STALLED_TICKS / 2),
            false => (CHECKPOINTS_MAX, PASS_TICKS),
        };
        if self.holds_files && self.checkpoints >= checkpoints_max {
            if is_urgent && self.idle_ticks >= STALLED_TICKS {
                // Freeing the response's unsent key-value pairs can be slow. Hold the lock only to
                // take them out, and drop them after the lock is released.
                let canceled = lock(&rows).take();
                drop(canceled);
                return None;
            }
            if !is_idle {
                self.pass = Some(Pass::copying());
                self.holds_files = false;
            }
        }
        if self.ticks.is_multiple_of(pass_ticks) {
            self.pass.get_or_insert_default();
        }
        Some(())
    }

    /// Runs one step of a scan over the response's unsent key-value pairs. Values in old checkpoint
    /// or WAL files are replaced with copies in current files or in memory, so that the old files
    /// can be freed. Returns the state for the next step, or `None` if no work is left.
    fn step(&mut self, shared: &Shared, copy_bytes_max: usize) -> Option<Pass> {
        let mut pass = self.pass.take()?;
        let rows = self.rows.upgrade()?;
        let (projection, file_backed) = {
            let guard = lock(&rows);
            let listing = guard.as_ref()?;
            let unsent = listing.rows.as_slice().iter().rev().enumerate();
            let next = unsent.skip(pass.visited).take(STEP_ROWS.get());
            if next.len() == 0 {
                return self.end_pass(&pass, copy_bytes_max);
            }
            let next = next.filter(|(_, row)| row.is_file_backed());
            let next: Vec<_> = next.map(|(at, row)| (at, row.clone())).collect();
            (listing.projection, next)
        };
        pass.visited += STEP_ROWS.get();
        for (from_end, row) in &file_backed {
            let Some(relocated) = relocate(shared, row, projection, pass.should_copy) else {
                pass.compacted_bytes += row.record_len();
                continue;
            };
            let mut guard = lock(&rows);
            let unsent = guard.as_mut()?.rows.as_mut_slice();
            if let Some(slot) = unsent.iter_mut().nth_back(*from_end) {
                *slot = relocated;
            }
        }
        Some(pass)
    }

    fn end_pass(&mut self, pass: &Pass, copy_bytes_max: usize) -> Option<Pass> {
        self.holds_files = pass.compacted_bytes > copy_bytes_max;
        if pass.compacted_bytes == 0 {
            self.checkpoints = 0;
            return None;
        }
        self.holds_files |= pass.should_copy;
        (!self.holds_files).then(Pass::copying)
    }
}

/// Returns a replacement for `row` that has the same contents, but does not refer to any file that
/// the store has stopped using.
///
/// If compaction has removed the row from the store, the only possible replacement is an in-memory
/// copy. Returns that copy if `should_copy` is set, and `None` otherwise.
fn relocate(
    shared: &Shared,
    row: &StoredRecord,
    projection: Projection,
    should_copy: bool,
) -> Option<StoredRecord> {
    let in_memory = StoredRecord::inline;
    if projection != Projection::Record {
        return Some(in_memory(
            projection.apply(row.clone()).ok()?.encode_to_vec().into(),
        ));
    }
    let modified = |row: &StoredRecord| row.metadata().modified;
    let current = {
        let state = shared.read();
        state.find(row.key(), modified(row).max(state.compacted))
    };
    // A key and a mod revision are enough to identify a row (one version of a key). The length and
    // checksum are compared only as a safeguard against bugs.
    let identity = |row: &StoredRecord| (modified(row), row.record_len(), row.append_checksum(0));
    let current = current.filter(|current| identity(current) == identity(row));
    // A damaged row stays in place, and fails the response when the client reaches it.
    current.or_else(|| should_copy.then(|| row.clone().into_encoded().ok().map(in_memory))?)
}

fn lock<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write()
        .expect("the lock is never poisoned, because a panic exits the process")
}
