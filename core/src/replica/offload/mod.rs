//! File-backed values: offloads large, incompressible values from the heap to the memory-mapped WAL
//! and checkpoint.
//!
//! A value starts on the heap. Once its WAL segment is closed, the value can be replaced by a
//! reference into that segment. The reference later moves to the checkpoint that includes the
//! value, and from there to each newer checkpoint.
//!
//! Offloading writes nothing and never affects a response. A purged or replaced file keeps its disk
//! space until its values have moved to a newer file. An unreadable file is skipped, and the error
//! is left to code that depends on that file.

mod files;
#[cfg(test)]
mod tests;

use self::files::BackingFiles;
use crate::disk::Disk;
use crate::mvcc::{OffloadHandle, Relocator, View};
use crate::wal;

/// The newest incompressible values stay on the heap, up to this many bytes in total. Most stores
/// never exceed it.
const RESIDENT_BYTES: usize = 32 << 20;

/// The number of calls to [`Offloader::poll`] between cleanups. A cleanup releases the mapped pages
/// that readers touched, and moves values out of files that the newest checkpoint supersedes.
const CLEANUP_POLLS: u64 = 20;

/// Replaces a store's incompressible values with references into its WAL and checkpoint files. A
/// driver may run it on any thread. It relies on the store's background compressor to find out
/// which values are incompressible.
#[derive(Debug)]
pub struct Offloader<D> {
    offloads: OffloadHandle,
    files: BackingFiles<D>,
    resident_bytes: usize,
    /// The position of the scan over the store that moves values to the newest checkpoint, or
    /// `None` if no scan is running.
    scan_cursor: Option<usize>,
    polls: u64,
    /// Whether any mapped file was read since the last poll.
    has_read: bool,
    relocator: Relocator,
    /// The name of the newest `.snap` file, which changes with each new checkpoint. It is tracked
    /// only while range responses are still being sent, because those must release the replaced
    /// checkpoint.
    newest_snap: Option<String>,
}

impl<D: Disk> Offloader<D> {
    /// Creates an offloader for the store behind `view`, whose files are on `disk`.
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

    /// Offloads every eligible value regardless of size or age, so that small test stores have
    /// file-backed values too.
    pub fn eager(mut self) -> Self {
        (self.offloads.value_bytes_min, self.files.value_bytes_min) = (1, 1);
        self.resident_bytes = 0;
        self
    }

    /// Refreshes the list of files and unmaps unused ones. Call a few times per second.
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
        // Scan the store to move values to the new checkpoint. Scan again on a cleanup if an old
        // file is still in use: a compaction may have moved a value to a position that the last
        // scan had already passed.
        if has_new_checkpoint
            || is_cleanup_due && self.scan_cursor.is_none() && self.files.has_outdated()
        {
            self.scan_cursor = Some(0);
        }
    }

    /// Offloads the values in one chunk of the store's memory, which takes under a millisecond
    /// unless a new WAL segment must be indexed. Returns whether to call `step` again before the
    /// next [`Self::poll`].
    pub fn step(&mut self) -> bool {
        let last = self.files.last().filter(|_| self.is_over_budget());
        let Self {
            offloads, files, ..
        } = self;
        // Advance two tasks by one step each, so that neither starves. Offloading heap values frees
        // memory, and the scan that moves values to the newest checkpoint frees old files.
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
