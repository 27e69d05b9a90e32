//! Keeps slow clients of range responses from holding deleted files on disk.
//!
//! Large values in a [`Listing`] can be references into the checkpoint or WAL segment that held
//! them when the range was read. If the client stalls, those references keep a deleted checkpoint
//! allocated on disk, possibly a different one for each client. The [`Relocator`] therefore
//! revisits the unsent rows of every response that stays open:
//!
//! - A row that the store still has is replaced by the store's row, which is in a current file.
//! - Rows that were compacted in the meantime are copied to memory, up to [`COPY_BYTES_MAX`].
//! - If the compacted rows exceed that limit, they may hold their files until the second checkpoint
//!   after the range was read. They are then copied anyway if the client is still reading.
//!   Otherwise the response is canceled.
//!
//! The bytes of a response never change, and a client that keeps reading always gets all of them.

use std::sync::{Arc, RwLock, RwLockWriteGuard, Weak};

use prost::Message as _;

use super::View;
use super::listing::{Listing, Projection};
use super::state::Shared;
use super::stored_record::{self, StoredRecord};

/// The maximum size of the compacted values that one response copies to memory right away. Larger
/// amounts are copied only later, and only if the client is still reading.
const COPY_BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 16 << 20 };

/// The number of checkpoints after which a range response must stop referring to deleted files. One
/// checkpoint is tolerated, because it only replaces the file that the responses started with, so
/// all stalled clients together retain a single old checkpoint.
const CHECKPOINTS_MAX: u32 = 2;

/// The number of [`Relocator::tick`] calls without progress after which a client counts as stalled.
/// This is ten seconds in the server.
const STALLED_TICKS: u32 = 40;

/// The number of [`Relocator::tick`] calls between two passes over a response's unsent rows. Most
/// responses finish before their first pass.
const PASS_TICKS: u32 = 20;

/// The number of rows relocated per step, which bounds how long the response and store are locked.
const STEP_ROWS: usize = if cfg!(test) { 4 } else { 64 };

/// A [`Listing`] that is being sent to a client, at the client's pace.
#[derive(Debug)]
pub struct StreamedListing {
    rows: Arc<Rows>,
    is_tracked: bool,
}

/// The unsent rows, or `None` once the response is canceled.
type Rows = RwLock<Option<Listing>>;

/// The error for a range response that was canceled because its client stopped reading while the
/// unsent values kept deleted files on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the response was canceled because the client stopped reading it and its revision has been \
     compacted; retry the request"
)]
#[non_exhaustive]
pub struct Canceled;

impl StreamedListing {
    /// Wraps rows that are about to be sent.
    pub fn new(listing: Listing) -> Self {
        Self {
            rows: Arc::new(RwLock::new(Some(listing))),
            is_tracked: false,
        }
    }

    /// Runs `write` on the unsent rows.
    pub fn with_rows<T>(&self, write: impl FnOnce(&mut Listing) -> T) -> Result<T, Canceled> {
        lock(&self.rows).as_mut().map(write).ok_or(Canceled)
    }

    /// Registers the response with the store that it was read from, so that its values can be moved
    /// out of deleted files. Call it before waiting for the client; repeated calls do nothing.
    pub fn track(&mut self, view: &View) {
        if !std::mem::replace(&mut self.is_tracked, true) {
            lock(&view.shared.streams.0).push(Arc::downgrade(&self.rows));
        }
    }
}

/// The responses that [`StreamedListing::track`] has registered since the last [`Relocator::tick`].
#[derive(Debug, Default)]
pub(super) struct Registry(RwLock<Vec<Weak<Rows>>>);

/// Redirects the unsent values of open range responses from deleted files to current files or to
/// memory, in small steps.
#[derive(Debug)]
pub(crate) struct Relocator {
    shared: Arc<Shared>,
    responses: Vec<OpenResponse>,
}

#[derive(Debug)]
struct OpenResponse {
    rows: Weak<Rows>,
    /// The number of unsent rows at the last tick.
    unsent: usize,
    ticks: u32,
    idle_ticks: u32,
    /// The number of checkpoints written since the last pass that found no compacted row referring
    /// to a file.
    checkpoints: u32,
    /// Whether the last pass left compacted rows that keep their old files on disk.
    holds_files: bool,
    pass: Option<Pass>,
}

/// One pass over a response's unsent rows, which moves their values out of old files. It runs from
/// the last row to the first, because the sender removes rows at the front.
#[derive(Debug, Default)]
struct Pass {
    visited: usize,
    /// Whether rows that the store has compacted are copied to memory. Otherwise their size is only
    /// added to `compacted_bytes`.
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
        }
    }

    /// Whether no response was open at the last [`Self::tick`].
    pub(crate) fn is_idle(&self) -> bool {
        self.responses.is_empty()
    }

    /// Checks the progress of every client. Call it a few times a second.
    pub(crate) fn tick(&mut self) {
        let tracked = std::mem::take(&mut *lock(&self.shared.streams.0));
        self.responses
            .extend(tracked.into_iter().map(OpenResponse::new));
        self.responses
            .retain_mut(|response| response.tick().is_some());
    }

    /// Records that a new checkpoint has replaced the previous one.
    pub(crate) fn on_checkpoint(&mut self) {
        for response in &mut self.responses {
            response.checkpoints += 1;
        }
    }

    /// Starts moving the unsent rows of every response to current files. Call it once the store's
    /// own values refer to the newest checkpoint.
    pub(crate) fn on_store_moved(&mut self) {
        for response in &mut self.responses {
            response.pass.get_or_insert_default();
        }
    }

    /// Relocates a few rows of each response. Returns whether there is more to do before the next
    /// [`Self::tick`].
    pub(crate) fn step(&mut self) -> bool {
        let mut has_more = false;
        for response in &mut self.responses {
            response.pass = response.step(&self.shared);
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

    /// Records whether the client has read anything since the last call. If needed, starts a pass
    /// that moves the unsent rows out of old files, or cancels the response. Returns `None` once
    /// the response has finished or is canceled.
    fn tick(&mut self) -> Option<()> {
        let rows = self.rows.upgrade()?;
        let unsent = lock(&rows).as_ref()?.len();
        let is_idle = std::mem::replace(&mut self.unsent, unsent) == unsent;
        self.idle_ticks = if is_idle { self.idle_ticks + 1 } else { 0 };
        self.ticks += 1;
        if self.holds_files && self.checkpoints >= CHECKPOINTS_MAX {
            if self.idle_ticks >= STALLED_TICKS {
                // Freeing the rows can take long, so it happens after the lock is released.
                let canceled = lock(&rows).take();
                drop(canceled);
                return None;
            }
            if !is_idle {
                (self.pass, self.holds_files) = (Some(Pass::copying()), false);
            }
        }
        if self.ticks.is_multiple_of(PASS_TICKS) {
            self.pass.get_or_insert_default();
        }
        Some(())
    }

    /// Moves the next few unsent rows out of old files. Returns the pass that the next step should
    /// continue, or `None` if no work is left.
    fn step(&mut self, shared: &Shared) -> Option<Pass> {
        let mut pass = self.pass.take()?;
        let rows = self.rows.upgrade()?;
        let (projection, file_backed) = {
            let guard = lock(&rows);
            let listing = guard.as_ref()?;
            let unsent = listing.rows.as_slice().iter().rev().enumerate();
            let next = unsent.skip(pass.visited).take(STEP_ROWS);
            if next.len() == 0 {
                return self.end_pass(&pass);
            }
            let next = next.filter(|(_, row)| row.is_file_backed());
            let next: Vec<_> = next.map(|(at, row)| (at, row.clone())).collect();
            (listing.projection, next)
        };
        pass.visited += STEP_ROWS;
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

    fn end_pass(&mut self, pass: &Pass) -> Option<Pass> {
        self.holds_files = pass.compacted_bytes > COPY_BYTES_MAX;
        if pass.compacted_bytes == 0 {
            self.checkpoints = 0;
            return None;
        }
        (!self.holds_files).then(Pass::copying)
    }
}

/// Returns an equivalent of `row` that refers only to memory or to files that the store still uses.
/// If the store has compacted the row, returns an in-memory copy if `should_copy` is set, and
/// otherwise `None`.
fn relocate(
    shared: &Shared,
    row: &StoredRecord,
    projection: Projection,
    should_copy: bool,
) -> Option<StoredRecord> {
    let in_memory = |bytes| StoredRecord { bytes, base: None };
    if projection != Projection::Record {
        return Some(in_memory(
            projection.apply(row.clone()).encode_to_vec().into(),
        ));
    }
    let modified =
        |row: &StoredRecord| stored_record::fields(&row.bytes, row.is_out_of_line()).modified;
    let current = {
        let state = shared.read();
        state.find(row.key(), modified(row).max(state.compacted))
    };
    // The same key and mod revision already imply the same contents. The length and checksum are
    // compared only to guard against a bug.
    let identity = |row: &StoredRecord| (modified(row), row.record_len(), row.append_checksum(0));
    let current = current.filter(|current| identity(current) == identity(row));
    current.or_else(|| should_copy.then(|| in_memory(row.clone().into_encoded())))
}

fn lock<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write()
        .expect("the lock is never poisoned, because a panic exits the process")
}
