//! Counts the bytes of values by size class, in memory and in files.

use crate::primitives::sync::SMALL_SIZES;

const SMALL_BYTES_MIN: usize = if SMALL_SIZES { 16 } else { 32 };
const LARGE_BYTES_MIN: usize = if SMALL_SIZES { 100 } else { 1 << 10 };

/// Reading a file-backed value has a fixed cost, so a byte of memory gains most for small values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SizeClass {
    /// A reference to a file would be almost as large as the value.
    Tiny,
    Small,
    Large,
}

impl SizeClass {
    pub(super) const ALL: [Self; 3] = [Self::Tiny, Self::Small, Self::Large];

    pub(crate) fn of(value_len: usize) -> Self {
        match value_len {
            ..SMALL_BYTES_MIN => Self::Tiny,
            SMALL_BYTES_MIN..LARGE_BYTES_MIN => Self::Small,
            _ => Self::Large,
        }
    }
}

/// Where a value is read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    Memory,
    File,
}

/// The size of a store's values. It omits the last 256 KiB of writes, and can include values that
/// were compacted recently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueUsage([[usize; 3]; 2]);

impl ValueUsage {
    /// Returns the bytes of the values in memory that count against the cache's budget.
    pub fn cached_bytes(&self) -> usize {
        self.get(Tier::Memory, SizeClass::Small) + self.get(Tier::Memory, SizeClass::Large)
    }

    /// Returns the bytes of the values that are read from files.
    pub fn file_backed_bytes(&self) -> usize {
        self.0[Tier::File as usize].iter().sum()
    }

    pub(crate) fn get(&self, tier: Tier, class: SizeClass) -> usize {
        self.0[tier as usize][class as usize]
    }

    pub(super) fn get_mut(&mut self, tier: Tier, class: SizeClass) -> &mut usize {
        &mut self.0[tier as usize][class as usize]
    }

    /// Iterates over the counts that are not zero.
    pub(super) fn counts(self) -> impl Iterator<Item = (Tier, SizeClass, usize)> {
        let of_tier = move |tier| SizeClass::ALL.map(|class| (tier, class, self.get(tier, class)));
        let counts = [Tier::Memory, Tier::File].into_iter().flat_map(of_tier);
        counts.filter(|(.., bytes)| *bytes > 0)
    }
}
