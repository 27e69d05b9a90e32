//! The policy of the value cache: which values to evict, and how many to copy back to memory.

use crate::store::mvcc::{SizeClass, Tier, ValueUsage};

/// Limits on the bytes of values that a store keeps in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheBudget {
    total: usize,
    large: usize,
}

impl Default for CacheBudget {
    /// Large values get a small share, because the page cache serves them almost as fast.
    fn default() -> Self {
        Self {
            total: 512 << 20,
            large: 8 << 20,
        }
    }
}

impl CacheBudget {
    /// Creates a budget that values of any size can use.
    pub fn new(bytes: usize) -> Self {
        Self {
            total: bytes,
            large: bytes,
        }
    }

    /// Lowers the budget to at most `bytes`.
    pub fn at_most(self, bytes: usize) -> Self {
        Self {
            total: self.total.min(bytes),
            large: self.large.min(bytes),
        }
    }

    /// Returns the limit on all values together.
    pub fn bytes(self) -> usize {
        self.total
    }

    /// Returns how many bytes a full cache would hold, in a store with `scale` times these values.
    pub fn bytes_used_for(self, usage: &ValueUsage, scale: f64) -> usize {
        let all = |class| usage.get(Tier::Memory, class) + usage.get(Tier::File, class);
        let all = |class| (all(class) as f64 * scale) as usize;
        (all(SizeClass::Small) + all(SizeClass::Large).min(self.large)).min(self.total)
    }

    pub(super) fn is_exceeded(self, class: SizeClass, usage: &ValueUsage) -> bool {
        let (used, limit) = self.share(class, usage);
        used > limit
    }

    /// Returns the bytes of `class` that may be copied to memory. A quarter of the budget is left
    /// for new writes, so that no value moves back and forth.
    pub(super) fn admissible_bytes(self, class: SizeClass, usage: &ValueUsage) -> usize {
        let (used, limit) = self.share(class, usage);
        (limit / 4 * 3).saturating_sub(used)
    }

    /// Returns the usage and the limit of `class`. Large values get what the small ones leave.
    fn share(self, class: SizeClass, usage: &ValueUsage) -> (usize, usize) {
        let small = usage.get(Tier::Memory, SizeClass::Small);
        let limit = match class {
            SizeClass::Large => self.large.min(self.total.saturating_sub(small)),
            SizeClass::Small | SizeClass::Tiny => self.total,
        };
        (usage.get(Tier::Memory, class), limit)
    }
}
