//! Long values that do not compress are read from the member's own files, so that they take no memory.
//!
//! ```text
//!   put ─► in memory ─► its segment is closed ─► lent by the segment ─► a checkpoint ─► lent by the image ─► by the next ...
//! ```
//!
//! Nothing is written for this, and no answer depends on it. A file that was purged or replaced keeps its space until its
//! values have moved on. A file that cannot be read lends nothing: whoever needs it for more will say so.

mod files;
#[cfg(test)]
mod tests;

use self::files::BackingFiles;
use crate::disk::Disk;
use crate::mvcc::{OffloadHandle, Relocator, View};
use crate::wal;

/// The newest of such values stay in memory, as all of them do in most stores.
const RESIDENT_BYTES: usize = 32 << 20;

/// After so many looks what readers have brought into memory is given back, and old files that still lend are seen to.
const CLEANUP_POLLS: u64 = 20;

/// Finds places in files for the values of a store. A driver calls it on whatever thread it likes, beside a
/// [`Packer`](crate::mvcc::Packer), which finds out what does not compress.
#[derive(Debug)]
pub struct Offloader<D> {
    offloads: OffloadHandle,
    files: BackingFiles<D>,
    resident_bytes: usize,
    /// Where the walk goes on that moves values to the newest image.
    scan_cursor: Option<usize>,
    polls: u64,
    /// Whether it has read files since the last look.
    has_read: bool,
    relocator: Relocator,
    /// The newest `.snap` file, while responses are open. A change indicates a new checkpoint.
    newest_snap: Option<String>,
}

impl<D: Disk> Offloader<D> {
    /// One for the store of the member that has this disk and log.
    pub fn new(view: &View, disk: D, log: wal::Options) -> Self {
        let offloads = view.offload_handle();
        Self {
            files: BackingFiles::new(disk, log, offloads.value_bytes_min),
            offloads,
            resident_bytes: RESIDENT_BYTES,
            scan_cursor: None,
            polls: 0,
            has_read: false,
            relocator: Relocator::new(view),
            newest_snap: None,
        }
    }

    /// Makes it lend every value that it can, however short or new: so that a small store in a test has such, too.
    pub fn eager(mut self) -> Self {
        (self.offloads.value_bytes_min, self.files.value_bytes_min) = (1, 1);
        self.resident_bytes = 0;
        self
    }

    /// Looks which files there are, and lets go of old ones. To be called a few times a second.
    pub fn poll(&mut self) {
        self.check_responses();
        if !self.is_over_budget() && self.files.is_unused() {
            return;
        }
        self.polls += 1;
        let is_cleanup_due = self.polls.is_multiple_of(CLEANUP_POLLS);
        if std::mem::take(&mut self.has_read) || is_cleanup_due {
            self.files.release();
        }
        let has_new_checkpoint = self.files.refresh();
        // A compaction may have moved a row behind the last walk.
        if has_new_checkpoint
            || is_cleanup_due && self.scan_cursor.is_none() && self.files.has_outdated()
        {
            self.scan_cursor = Some(0);
        }
    }

    /// Finds places for the values of one chunk: under a millisecond, but some more for the first of a segment. Returns
    /// whether there may be more to do before the next look.
    pub fn step(&mut self) -> bool {
        let last = self.files.last().filter(|_| self.is_over_budget());
        let Self {
            offloads, files, ..
        } = self;
        // Both: neither memory nor old files are to wait for the other.
        let has_offloaded = last.is_some_and(|last| offloads.offload_next(last, files));
        let scan = self.scan_cursor.zip(files.checkpoint_index());
        self.scan_cursor = scan.and_then(|(from, until)| {
            offloads.rescan_step(from, until, &mut files.checkpoint_only())
        });
        let has_worked = has_offloaded || self.scan_cursor.is_some();
        self.has_read |= has_worked;
        if scan.is_some() && self.scan_cursor.is_none() {
            self.relocator.on_store_moved();
        }
        self.relocator.step() || has_worked
    }

    fn check_responses(&mut self) {
        let previous = self.newest_snap.take();
        if !self.relocator.is_idle() {
            self.newest_snap = self.files.newest_snap();
            if previous.is_some() && previous != self.newest_snap {
                self.relocator.on_checkpoint();
            }
        }
        self.relocator.tick();
    }

    fn is_over_budget(&self) -> bool {
        self.offloads.pending_bytes() > self.resident_bytes
    }
}
