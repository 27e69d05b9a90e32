//! Prevents a client that reads a range response slowly from keeping deleted files allocated on
//! disk.
//!
//! A large value in a [`Listing`] can be a reference into the checkpoint or WAL segment that held
//! the value when the range was read. If the client stalls, such references keep a deleted
//! checkpoint allocated on disk, possibly a different checkpoint for each client. The [`Relocator`]
//! therefore revisits the unsent rows (key-value pairs) of every response that stays open:
//!
//! - If the store still has the row, the response switches to the store's copy, which is in a
//!   current file.
//! - Rows that were compacted in the meantime are copied to memory, up to [`COPY_BYTES_MAX`].
//! - If the compacted rows exceed that limit, they can keep referring to the old files until the
//!   second checkpoint after the range was read. At that point, the rows are copied despite the
//!   limit if the client is still reading. Otherwise the response is canceled.
//!
//! The bytes of a response never change, and a client that keeps reading always gets all of them.

use std::sync::{Arc, RwLock, RwLockWriteGuard, Weak};

use prost::Message as _;

use super::View;
use super::listing::{Listing, Projection};
use super::state::Shared;
use super::stored_record::{self, StoredRecord};

/// The maximum total size of the values that one range response copies to memory right away when a
/// compaction removes them from the store. If the values exceed this size, they are copied later,
/// and only if the client is still reading the response.
const COPY_BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 16 << 20 };

/// The number of new checkpoints after which an unfinished range response must release the deleted
/// files that hold its values.
///
/// A response may keep its files after the first new checkpoint. At that point, all stalled
/// responses refer to the same replaced checkpoint, so only one old checkpoint stays on disk.
const CHECKPOINTS_MAX: u32 = 2;

/// The number of [`Relocator::tick`] calls without progress after which a client counts as stalled.
/// This is ten seconds in the server.
const STALLED_TICKS: u32 = 40;

/// How often the unsent rows of a response are scanned for references to deleted files, counted in
/// [`Relocator::tick`] calls. Most responses finish before their first scan.
const PASS_TICKS: u32 = 20;

/// The number of unsent key-value pairs that the `Relocator` processes in one step, as it moves
/// their values out of old files. This limit bounds how long the response and the store are locked.
const STEP_ROWS: usize = if cfg!(test) { 4 } else { 64 };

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

/// The error for a range response that the server canceled because the client stopped reading it.
/// The response's unsent values referred to deleted checkpoint or WAL files, so the disk space of
/// those files could not be freed.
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

    /// Registers this response with the store that it was read from. Unsent values that refer to a
    /// deleted checkpoint or WAL file can then be moved, which frees the file's disk space. Call
    /// this method before waiting for the client. Repeated calls do nothing.
    pub fn track(&mut self, view: &View) {
        if !std::mem::replace(&mut self.is_tracked, true) {
            lock(&view.shared.streams.0).push(Arc::downgrade(&self.rows));
        }
    }
}

/// The range responses that have been registered with [`StreamedListing::track`], and that
/// [`Relocator::tick`] has not picked up yet. The relocator keeps slow responses from holding
/// deleted files on disk.
#[derive(Debug, Default)]
pub(super) struct Registry(RwLock<Vec<Weak<Rows>>>);

/// Keeps range responses that are still being sent from holding deleted files on disk. An unsent
/// value can refer to a checkpoint or WAL segment that has since been deleted. The relocator points
/// such a value at a current file, or copies it to memory. It works in small steps.
#[derive(Debug)]
pub(crate) struct Relocator {
    shared: Arc<Shared>,
    responses: Vec<OpenResponse>,
}

#[derive(Debug)]
struct OpenResponse {
    rows: Weak<Rows>,
    /// The number of unsent rows at the last call to `Relocator::tick`, which periodically checks
    /// whether the client is still reading.
    unsent: usize,
    ticks: u32,
    idle_ticks: u32,
    /// The number of checkpoints (`db` files) written while the response might be keeping old files
    /// on disk. It is reset to 0 when a scan of the unsent rows finds that no compacted row refers
    /// to a file.
    checkpoints: u32,
    /// Whether this response still keeps old files on disk. That happens if the last pass over its
    /// unsent rows found too many bytes of compacted rows to copy them to memory.
    holds_files: bool,
    pass: Option<Pass>,
}

/// One pass over the unsent rows of a range response. The pass redirects their file-backed values
/// from deleted files to current files or to memory. It goes from the last row to the first,
/// because rows are removed from the front as they are sent.
#[derive(Debug, Default)]
struct Pass {
    visited: usize,
    /// Controls what happens to an unsent row that compaction has removed from the store. If
    /// `true`, the row is copied to memory. If `false`, the row is left as it is, and its size is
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
            .retain_mut(|response| response.tick().is_some());
    }

    /// Records that a new checkpoint has replaced the previous one.
    pub(crate) fn on_checkpoint(&mut self) {
        for response in &mut self.responses {
            response.checkpoints += 1;
        }
    }

    /// Starts moving the unsent values of all open range responses out of deleted checkpoint and
    /// WAL files. Call this method after the store has moved its own values to the newest
    /// checkpoint.
    pub(crate) fn on_store_moved(&mut self) {
        for response in &mut self.responses {
            response.pass.get_or_insert_default();
        }
    }

    /// Processes a few unsent rows of each open range response, so that their values no longer
    /// refer to old checkpoint or WAL files. Returns whether there is more to do before the next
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

    /// Records whether the client has read any of the response since the last call. If needed,
    /// cancels the response, or starts a scan that updates its unsent key-value pairs so that they
    /// no longer refer to old checkpoint or WAL files. Returns `None` once the response has
    /// finished or is canceled.
    fn tick(&mut self) -> Option<()> {
        let rows = self.rows.upgrade()?;
        let unsent = lock(&rows).as_ref()?.len();
        let is_idle = std::mem::replace(&mut self.unsent, unsent) == unsent;
        self.idle_ticks = if is_idle { self.idle_ticks + 1 } else { 0 };
        self.ticks += 1;
        if self.holds_files && self.checkpoints >= CHECKPOINTS_MAX {
            if self.idle_ticks >= STALLED_TICKS {
                // Freeing the rows can be slow, so take them out under the lock and drop them after
                // releasing it.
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

    /// Updates the next few unsent key-value pairs so that their values no longer refer to old
    /// checkpoint or WAL files. Returns the state of the scan for the next call to continue, or
    /// `None` if no work is left.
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
    // Two rows with the same key and mod revision must have the same contents. The length and
    // checksum are compared as well, but only to guard against a bug.
    let identity = |row: &StoredRecord| (modified(row), row.record_len(), row.append_checksum(0));
    let current = current.filter(|current| identity(current) == identity(row));
    current.or_else(|| should_copy.then(|| in_memory(row.clone().into_encoded())))
}

fn lock<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write()
        .expect("the lock is never poisoned, because a panic exits the process")
}
