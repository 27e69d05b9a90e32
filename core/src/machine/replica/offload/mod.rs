//! The value cache: keeps the values on the heap within a budget, and leaves the others to be read
//! from the memory-mapped WAL and checkpoint.
//!
//! A value starts on the heap. Once the WAL segment that contains it is closed, the heap copy can
//! be replaced by a reference into that segment. When a checkpoint includes the value, the
//! reference is redirected to that checkpoint, and later to each newer one. While the budget has
//! space, as after a restart, the newest file-backed values are copied to the heap.
//!
//! A compacted value that a slow watch still needs is in no new checkpoint, so it returns to the
//! heap if the budget allows.
//!
//! Offloading writes nothing to disk and never affects a response. A purged or replaced file still
//! uses disk space until all references into it have been redirected to a newer file. If a file is
//! unreadable, offloading skips it and leaves error handling to the code that needs the file.

mod budget;
mod files;
#[cfg(test)]
mod tests;

pub use self::budget::CacheBudget;
use self::files::{BackingFiles, NewestSnap};
use crate::files::wal;
use crate::primitives::disk::Disk;
use crate::primitives::types::Index;
use crate::store::mvcc::{OffloadHandle, Relocator, SizeClass, Tier, ValueUsage, View};

/// The growth of a full cache after which to look for new files without waiting for the next poll.
const REFRESH_BYTES: usize = 4 << 20;

/// The number of calls to [`Offloader::poll`] between cleanups. A cleanup releases the
/// memory-mapped pages that reads have loaded. It also looks for values that are still read from a
/// file made obsolete by the newest checkpoint, and points those values at the new checkpoint
/// instead.
const CLEANUP_POLLS: u64 = 20;

/// The compacted values of slow watches cannot be evicted, so they get only this fraction of the
/// budget. That is well within the margin that a member keeps below its memory limit.
const RETAINED_DIVISOR: usize = 8;

/// Moves a store's values between memory and the WAL and checkpoint files. It can run on any thread.
#[derive(Debug)]
pub struct Offloader<D> {
    offloads: OffloadHandle,
    files: BackingFiles<D>,
    budget: CacheBudget,
    is_eager: bool,
    /// The smallest size of the cache since the files were last listed.
    low_water_bytes: usize,
    /// The position of the running scan, or `None` if no scan is running. A scan visits the values
    /// that the store reads from files, and points them at the newest checkpoint file.
    scan_cursor: Option<usize>,
    /// The compacted values that were copied to memory since a compaction last finished in full.
    retained_bytes: usize,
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
    newest_snap: Option<NewestSnap>,
}

impl<D: Disk> Offloader<D> {
    /// Creates an offloader with the default budget, for the store of `view` and the files on `disk`.
    pub fn new(view: &View, disk: D, log: wal::Options) -> Self {
        Self {
            offloads: view.offload_handle(),
            files: BackingFiles::new(disk, log),
            budget: CacheBudget::default(),
            is_eager: false,
            low_water_bytes: 0,
            scan_cursor: None,
            retained_bytes: 0,
            polls: 0,
            has_read: false,
            relocator: Relocator::new(view),
            newest_snap: None,
        }
    }

    /// Sets the budget to zero, and moves even the tiniest and newest values, for tests.
    pub fn eager(mut self) -> Self {
        self.is_eager = true;
        self.budget = CacheBudget::new(0);
        self
    }

    /// Changes the budget. The values that no closed file holds yet stay in memory regardless.
    pub fn set_budget(&mut self, budget: CacheBudget) {
        self.budget = budget;
    }

    /// Sets how many bytes of compacted values an unfinished range response may copy to memory
    /// right away. The default suits production. A small limit lets tests reach cancellation.
    pub fn with_copy_limit(mut self, bytes: usize) -> Self {
        self.relocator.copy_bytes_max = bytes;
        self
    }

    /// Executes `SpaceCommand::ReleaseReplacedFiles` for the unfinished range responses.
    pub fn release_replaced_files(&mut self) {
        self.relocator.on_space_needed();
    }

    /// Refreshes the list of WAL and checkpoint files from which values can be read, and
    /// unmaps files that are no longer used. Call this a few times per second.
    pub fn poll(&mut self) {
        self.check_responses();
        if !self.offloads.is_compacting() {
            self.retained_bytes = 0;
        }
        if self.is_eager {
            self.offloads.freeze_all();
        }
        let has_changes = self.files.apply(self.offloads.take_file_changes());
        self.polls += 1;
        let is_cleanup_due = self.polls.is_multiple_of(CLEANUP_POLLS);
        if std::mem::take(&mut self.has_read) || is_cleanup_due {
            self.files.release();
        }
        let usage = self.offloads.usage();
        if usage.file_backed_bytes() > 0 || self.is_over_budget(&usage) {
            self.refresh(&usage);
        } else {
            self.files.close();
        }
        // A scan misses a value that compaction moves to a part that was already scanned.
        if (is_cleanup_due || has_changes) && self.files.has_outdated() {
            self.scan_cursor.get_or_insert(0);
        }
        self.files.unmap_unused();
    }

    /// Moves about one chunk of values. A step takes under a millisecond, unless it waits for the
    /// disk or indexes a WAL segment.
    ///
    /// Returns whether the caller should call `step` again before the next [`Self::poll`].
    pub fn step(&mut self) -> bool {
        let usage = self.offloads.usage();
        // Eviction comes first, because only the other tasks can wait without using up memory.
        let has_worked = self.evict(&usage) || self.admit(&usage) || self.relocate();
        self.has_read |= has_worked;
        self.relocator.step() || has_worked
    }

    /// Returns the size of the replaced files that values are still read from, or `None` while a
    /// scan is moving values out of them.
    pub fn replaced_bytes(&self) -> Option<u64> {
        let is_idle = self.scan_cursor.is_none();
        is_idle.then(|| self.files.outdated_bytes())
    }

    fn refresh(&mut self, usage: &ValueUsage) {
        self.low_water_bytes = usage.cached_bytes();
        if self.files.refresh() {
            self.offloads.requeue();
            self.scan_cursor = Some(0);
        }
    }

    fn evict(&mut self, usage: &ValueUsage) -> bool {
        self.low_water_bytes = self.low_water_bytes.min(usage.cached_bytes());
        if usage.cached_bytes() - self.low_water_bytes >= REFRESH_BYTES
            && self.is_over_budget(usage)
        {
            self.refresh(usage);
        }
        let Some(until) = self.files.last() else {
            return false;
        };
        self.classes().iter().rev().any(|&class| {
            self.budget.is_exceeded(class, usage)
                && self.offloads.evict(class, until, &mut self.files)
        })
    }

    fn admit(&self, usage: &ValueUsage) -> bool {
        self.classes().iter().any(|&class| {
            let bytes_max = self.budget.admissible_bytes(class, usage);
            bytes_max.min(usage.get(Tier::File, class)) > 0 && self.offloads.admit(class, bytes_max)
        })
    }

    fn relocate(&mut self) -> bool {
        let Some(from) = self.scan_cursor else {
            return false;
        };
        let allowance = match self.offloads.is_compacting() {
            true => (self.budget.bytes() / RETAINED_DIVISOR).saturating_sub(self.retained_bytes),
            false => 0,
        };
        let mut bytes_left = allowance;
        self.scan_cursor = self
            .offloads
            .relocate(from, &mut self.files, &mut bytes_left);
        self.retained_bytes += allowance - bytes_left;
        if self.scan_cursor.is_none() {
            self.relocator.on_store_moved();
        }
        true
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

    fn is_over_budget(&self, usage: &ValueUsage) -> bool {
        self.classes()
            .iter()
            .any(|&class| self.budget.is_exceeded(class, usage))
    }

    /// Returns the size classes whose values are moved, smallest first.
    fn classes(&self) -> &'static [SizeClass] {
        match self.is_eager {
            true => &[SizeClass::Tiny, SizeClass::Small, SizeClass::Large],
            false => &[SizeClass::Small, SizeClass::Large],
        }
    }

    /// Lists the resources that an eager offloader with a budget of zero must eventually release
    /// once the checkpoint at this index is durable, and whether each is held.
    pub fn resources(&self, checkpoint: Index) -> Vec<(&'static str, bool)> {
        let mut resources = self.offloads.resources(checkpoint);
        resources.extend([
            (
                "a mapping of a replaced file",
                self.files.maps_file_obsolete_at(checkpoint),
            ),
            ("a scan for replaced files", self.scan_cursor.is_some()),
        ]);
        resources
    }
}
