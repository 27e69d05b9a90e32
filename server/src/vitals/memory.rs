//! The latest measurement of the member's memory usage. The measurement is exported as metrics. It
//! also determines whether the member rejects writes for lack of memory.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The latest sample of memory usage. All fields are zero or false while no memory limit is known.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    used_bytes: AtomicU64,
    threshold_bytes: AtomicU64,
    is_full: AtomicBool,
}

impl Memory {
    /// Whether writes that grow the data must be rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// The memory usage that counts against the tightest cgroup limit or rlimit.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// The memory usage at which writes are rejected.
    pub(crate) fn threshold_bytes(&self) -> u64 {
        self.threshold_bytes.load(Ordering::Relaxed)
    }

    #[cfg(not(madsim))]
    pub(crate) fn set(&self, used_bytes: u64, threshold_bytes: u64, is_full: bool) {
        self.used_bytes.store(used_bytes, Ordering::Relaxed);
        self.threshold_bytes
            .store(threshold_bytes, Ordering::Relaxed);
        self.is_full.store(is_full, Ordering::Relaxed);
    }
}
