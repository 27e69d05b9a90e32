//! Cache-efficient search in a sorted key list, using prefix truncation and abbreviated keys.
//!
//! The common prefix is stored once, and each key is abbreviated to its next eight bytes in a
//! contiguous `u64` array. The caller owns the full keys, and compares them only to break ties.

use std::cmp::Ordering;
use std::ops::Range;

use crate::primitives::sync::SMALL_SIZES;

/// The minimum capacity that is added to a full list of abbreviated keys, in elements. Doubling the
/// capacity instead would waste memory, because there are many such lists: one for each leaf of the
/// key index.
const GROWTH: usize = 32;

/// [`count_below`] searches a list of abbreviated keys (8 bytes each) in blocks of this many
/// elements, and scans a block linearly. Outside tests, a block fills four CPU cache lines.
const BLOCK: usize = if SMALL_SIZES { 3 } else { 32 };

/// A compact form of a sorted list of keys. It holds the keys' common prefix and an 8-byte
/// abbreviation of each key.
#[derive(Debug, Default)]
pub(super) struct AbbreviatedKeys {
    /// A prefix that all keys share.
    prefix: Box<[u8]>,
    /// The abbreviation of each key: the first eight bytes that follow `prefix`, read as a
    /// big-endian integer. A key with fewer bytes is padded with zeros.
    abbrevs: Vec<u64>,
}

impl AbbreviatedKeys {
    /// Builds the list from `len` sorted keys, which `key` returns by position.
    pub(super) fn build<'a>(len: usize, key: impl Fn(usize) -> &'a [u8]) -> Self {
        let prefix: Box<[u8]> = if len == 0 {
            Box::default()
        } else {
            common_prefix(key(0), key(len - 1)).into()
        };
        let abbrevs = (0..len)
            .map(|position| abbreviate(&key(position)[prefix.len()..]))
            .collect();
        Self { prefix, abbrevs }
    }

    /// Creates the list from a common prefix and the already abbreviated keys.
    pub(super) fn from_parts(prefix: &[u8], abbrevs: Vec<u64>) -> Self {
        Self {
            prefix: prefix.into(),
            abbrevs,
        }
    }

    /// Returns the range of positions at which `key` could be. The search compares only the prefix
    /// that all keys share and the next eight bytes of each key. Keys before the range are smaller
    /// than `key`, and keys after the range are greater.
    pub(super) fn search(&self, key: &[u8]) -> Range<usize> {
        let len = self.abbrevs.len();
        let shared = key.len().min(self.prefix.len());
        match key[..shared].cmp(&self.prefix[..shared]) {
            Ordering::Less => return 0..0,
            Ordering::Greater => return len..len,
            Ordering::Equal if shared < self.prefix.len() => return 0..0,
            Ordering::Equal => {}
        }
        let abbrev = abbreviate(&key[shared..]);
        let low = count_below(&self.abbrevs, abbrev);
        let equal = self.abbrevs[low..]
            .iter()
            .take_while(|other| **other == abbrev)
            .count();
        low..low + equal
    }

    /// Warms the CPU cache with the memory that `search` reads first. Returns a meaningless sum,
    /// which the caller passes to `black_box` so that the loads are not optimized away.
    pub(super) fn prefetch(&self) -> u64 {
        let ends = self
            .abbrevs
            .chunks_exact(BLOCK)
            .map(|block| block[BLOCK - 1]);
        let first = self.prefix.first().copied().unwrap_or(0);
        ends.fold(u64::from(first), u64::wrapping_add)
    }

    /// Inserts `key` at position `at`. The callback `other(i)` must return the full key that was at
    /// position `i` before this insertion.
    pub(super) fn insert<'a>(&mut self, at: usize, key: &[u8], other: impl Fn(usize) -> &'a [u8]) {
        if self.abbrevs.is_empty() {
            self.prefix = key.into();
        } else if !key.starts_with(&self.prefix) {
            self.prefix = common_prefix(key, &self.prefix).into();
            for (position, abbrev) in self.abbrevs.iter_mut().enumerate() {
                *abbrev = abbreviate(&other(position)[self.prefix.len()..]);
            }
        }
        if self.abbrevs.len() == self.abbrevs.capacity() {
            self.abbrevs
                .reserve_exact(GROWTH.max(self.abbrevs.len() / 8));
        }
        self.abbrevs
            .insert(at, abbreviate(&key[self.prefix.len()..]));
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.abbrevs.remove(at);
    }

    pub(super) fn shrink(&mut self) {
        self.abbrevs.shrink_to_fit();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.prefix.len() + self.abbrevs.capacity() * size_of::<u64>()
    }

    /// Checks that the stored 8-byte abbreviations match the full keys, and panics if they do not.
    /// There are `len` keys, and `key(i)` returns the one at position `i`.
    pub(super) fn check<'a>(&self, len: usize, key: impl Fn(usize) -> &'a [u8]) {
        assert_eq!(self.abbrevs.len(), len, "there is one abbreviation per key");
        for (position, abbrev) in self.abbrevs.iter().enumerate() {
            let rest = key(position).strip_prefix(&*self.prefix);
            let rest = rest.expect("all keys begin with the prefix");
            assert_eq!(
                *abbrev,
                abbreviate(rest),
                "the abbreviation matches its key"
            );
        }
    }
}

/// Returns how many elements of `abbrevs` are less than `abbrev`. `abbrevs` must be sorted.
///
/// The list in a leaf of the key index is rarely in the CPU cache, so each step of a binary search
/// would wait for a cache miss. Short lists are therefore searched with two linear scans, in which
/// the CPU can overlap the memory loads. The first scan reads the last element of each [`BLOCK`] to
/// find the right block. The second scan searches that block.
fn count_below(abbrevs: &[u64], abbrev: u64) -> usize {
    // Only the root node of the key index has this many abbreviated keys. Every lookup reads the
    // root, so its list stays in the CPU cache and binary search is fast.
    if abbrevs.len() > BLOCK * BLOCK {
        return abbrevs.partition_point(|other| *other < abbrev);
    }
    let blocks = abbrevs.chunks_exact(BLOCK);
    let start = BLOCK * blocks.filter(|block| block[BLOCK - 1] < abbrev).count();
    let block = abbrevs[start..].iter().take(BLOCK);
    start + block.filter(|other| **other < abbrev).count()
}

pub(super) fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    let len = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    &one[..len]
}

fn abbreviate(rest: &[u8]) -> u64 {
    if let Some(abbrev) = rest.first_chunk() {
        return u64::from_be_bytes(*abbrev);
    }
    let mut abbrev = [0; 8];
    abbrev[..rest.len()].copy_from_slice(rest);
    u64::from_be_bytes(abbrev)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_below_matches_binary_search() {
        for len in 0..=BLOCK * BLOCK + 1 {
            let abbrevs: Vec<_> = (0..len as u64).map(|it| 1 + it / 2 * 2).collect();
            for abbrev in 0..len as u64 + 2 {
                let found = abbrevs.partition_point(|other| *other < abbrev);
                assert_eq!(count_below(&abbrevs, abbrev), found, "{abbrev} among {len}");
            }
        }
    }
}
