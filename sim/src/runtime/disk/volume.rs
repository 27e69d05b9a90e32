//! The size of a simulated disk.

use quorate_core::files::checkpoint;
use quorate_core::primitives::disk::{DiskError, DiskErrorKind};

use super::{Operation, SimDisk};

/// Returns the space that a file must leave free. Like the server's disk, this one keeps an incoming
/// snapshot from taking the space that its installation needs: a WAL segment and a `.snap` file.
pub(super) fn reserve_for(path: &str) -> u64 {
    let name = path.strip_prefix(checkpoint::DIRECTORY);
    if name.is_some_and(|it| it.starts_with("/tmp.")) {
        6 << 10
    } else {
        0
    }
}

impl SimDisk {
    /// Sets the disk's capacity in bytes, or removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.borrow_mut().faults.capacity_bytes = bytes;
    }

    /// Returns the total size of all files, in bytes.
    pub fn bytes_used(&self) -> u64 {
        self.state.borrow().tree.bytes_used() as u64
    }

    /// Enlarges the volume to at least `bytes`. A disk without a size gets this one.
    pub(crate) fn grow_volume(&self, bytes: u64) {
        let volume = &mut self.state.borrow_mut().volume_bytes;
        *volume = Some(bytes).max(*volume);
    }

    /// Lets another program take all but `free_bytes` of the free space.
    pub(crate) fn fill(&self, free_bytes: u64) {
        self.set_capacity(Some(self.bytes_used() + free_bytes));
        // The member must see the space return.
        self.state.borrow_mut().volume_bytes.get_or_insert(1 << 40);
    }

    /// Returns whether another program has taken some of the volume.
    pub(crate) fn is_filled(&self) -> bool {
        self.state.borrow().faults.capacity_bytes.is_some()
    }

    /// Returns the space that the member's files can use, if it is limited.
    pub(crate) fn capacity(&self) -> Option<u64> {
        let state = self.state.borrow();
        let limits = [state.faults.capacity_bytes, state.volume_bytes];
        limits.into_iter().flatten().min()
    }

    pub(super) fn check_capacity(
        &self,
        operation: Operation<'_>,
        extra_bytes: u64,
    ) -> Result<(), DiskError> {
        if self
            .capacity()
            .is_some_and(|it| self.bytes_used() + extra_bytes > it)
        {
            self.state.borrow_mut().counts.full += 1;
            return Err(operation.error(DiskErrorKind::Full, "no space left on device"));
        }
        Ok(())
    }
}
