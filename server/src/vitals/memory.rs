//! The latest measurement of the member's memory usage. The measurement is exported as metrics. It
//! also determines whether the member rejects writes for lack of memory.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_core::machine::replica::CacheBudget;
use quorate_core::store::mvcc::ValueUsage;

/// The latest sample of memory usage. The private fields are zero or false without a memory limit.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    used_bytes: AtomicU64,
    threshold_bytes: AtomicU64,
    is_full: AtomicBool,
    cache_space_bytes: AtomicU64,
    pub(crate) cache_budget_bytes: AtomicU64,
    pub(crate) cached_bytes: AtomicU64,
    pub(crate) file_backed_bytes: AtomicU64,
}

impl Memory {
    /// Whether writes that grow the data must be rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Whether the memory that no eviction can release is within an eighth of the threshold.
    pub(crate) fn is_nearly_full(&self) -> bool {
        let (cached, threshold) = (
            self.cached_bytes.load(Ordering::Relaxed),
            self.threshold_bytes(),
        );
        self.is_full() || self.used_bytes().saturating_sub(cached) > threshold - threshold / 8
    }

    /// The memory usage that counts against the tightest cgroup limit or rlimit.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// The memory usage at which writes are rejected.
    pub(crate) fn threshold_bytes(&self) -> u64 {
        self.threshold_bytes.load(Ordering::Relaxed)
    }

    /// The memory that the value cache can have without causing writes to be rejected.
    pub(crate) fn cache_space_bytes(&self) -> u64 {
        self.cache_space_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_cache_space(&self, bytes: u64) {
        self.cache_space_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_cache(&self, budget: CacheBudget, usage: ValueUsage) {
        for (gauge, bytes) in [
            (&self.cache_budget_bytes, budget.bytes()),
            (&self.cached_bytes, usage.cached_bytes()),
            (&self.file_backed_bytes, usage.file_backed_bytes()),
        ] {
            gauge.store(bytes as u64, Ordering::Relaxed);
        }
    }

    pub(crate) fn set(&self, used_bytes: u64, threshold_bytes: u64, is_full: bool) {
        self.used_bytes.store(used_bytes, Ordering::Relaxed);
        self.threshold_bytes
            .store(threshold_bytes, Ordering::Relaxed);
        self.is_full.store(is_full, Ordering::Relaxed);
    }
}
