//! File-backed values: offloads large, incompressible values from the heap to the memory-mapped WAL
//! and checkpoint.
//!
//! A value starts on the heap. Once the WAL segment that contains it is closed, the heap copy can
//! be replaced by a reference into that segment. When a checkpoint includes the value, the
//! reference is redirected to that checkpoint, and later to each newer one.
//!
//! Offloading writes nothing to disk and never affects a response. A purged or replaced file still
//! uses disk space until all references into it have been redirected to a newer file. If a file is
//! unreadable, offloading skips it and leaves error handling to the code that needs the file.

mod files;
#[cfg(test)]
mod tests;

use self::files::BackingFiles;
use crate::disk::Disk;
use crate::mvcc::{OffloadHandle, Relocator, View};
use crate::wal;

/// The maximum total size of the incompressible values that stay on the heap. The newest values are
/// kept, and older ones are read from disk. Most stores never reach this limit.
const RESIDENT_BYTES: usize = 32 << 20;

/// The number of calls to [`Offloader::poll`] between cleanups. A cleanup releases the
/// memory-mapped pages that reads have loaded. It also looks for values that are still read from a
/// file made obsolete by the newest checkpoint, and points those values at the new checkpoint
/// instead.
const CLEANUP_POLLS: u64 = 20;

/// Saves memory by replacing a store's incompressible values with references into the WAL and
/// checkpoint files. The store's background compressor determines which values are incompressible.
/// The offloader can run on any thread.
#[derive(Debug)]
pub struct Offloader<D> {
    offloads: OffloadHandle,
    files: BackingFiles<D>,
    resident_bytes: usize,
    /// The position of the running scan, or `None` if no scan is running. A scan visits the values
    /// that the store reads from files, and points them at the newest checkpoint file.
    scan_cursor: Option<usize>,
    polls: u64,
    /// Whether a memory-mapped file was read since the last poll. If so, the next poll releases the
    /// pages that were read into memory.
    has_read: bool,
    relocator: Relocator,
    /// The name of the newest `.snap` file. Each checkpoint gets a new name, so a change of name
    /// shows that the checkpoint was replaced. When that happens, unfinished range responses must
    /// drop their references to the old checkpoint file.
    ///
    /// The name is tracked only while there are unfinished range responses, and is `None`
    /// otherwise.
    newest_snap: Option<String>,
}

impl<D: Disk> Offloader<D> {
    /// Creates an offloader, which replaces large values in memory with references into the WAL and
    /// checkpoint files on `disk`. `view` gives access to the store that holds the values.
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

    /// Removes the offloader's size and age thresholds. The offloader then replaces even small or
    /// recent in-memory values with references to files. Tests use this method so that even a small
    /// store has values that are read from files.
    pub fn eager(mut self) -> Self {
        (self.offloads.value_bytes_min, self.files.value_bytes_min) = (1, 1);
        self.resident_bytes = 0;
        self
    }

    /// Sets how many bytes of compacted values an unfinished range response may copy to memory
    /// right away. The default suits production. A small limit lets tests reach cancellation.
    pub fn with_copy_limit(mut self, bytes: usize) -> Self {
        self.relocator.copy_bytes_max = bytes;
        self
    }

    /// Refreshes the list of WAL and checkpoint files from which large values can be read, and
    /// unmaps files that are no longer used. Call this a few times per second.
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
        // Some values are not held in memory, but refer to a WAL segment or checkpoint file. A scan
        // of the store redirects these references to the newest checkpoint. Start a scan after each
        // new checkpoint.
        //
        // Also start a scan during the periodic cleanup if values still refer to an old file. The
        // previous scan might have missed a value, because compaction can move a value into a part
        // of the store that was already scanned.
        if has_new_checkpoint
            || is_cleanup_due && self.scan_cursor.is_none() && self.files.has_outdated()
        {
            self.scan_cursor = Some(0);
        }
    }

    /// Does one step of offloading, which replaces large values in memory with references to their
    /// copies in the WAL or the checkpoint. A step covers one chunk of the store's memory. It takes
    /// under a millisecond, unless a new WAL segment must be indexed.
    ///
    /// Returns whether the caller should call `step` again before the next [`Self::poll`].
    pub fn step(&mut self) -> bool {
        let last = self.files.last().filter(|_| self.is_over_budget());
        let Self {
            offloads, files, ..
        } = self;
        // Advance both of these tasks by one step, so that neither starves:
        //
        // - Replace values on the heap with references into files, which frees memory.
        // - Redirect existing references to the newest checkpoint, which frees old files.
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
