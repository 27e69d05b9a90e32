//! Cache-efficient search in a sorted key list, using prefix truncation and abbreviated keys.
//!
//! The common prefix is stored once, and each key is abbreviated to its next seven bytes in a
//! contiguous `u64` array. The caller owns the full keys, and compares them only to break ties.
//!
//! The pods of one Kubernetes deployment differ only at the end of a long key, so they all tie. The
//! eighth byte is therefore a *fingerprint*, a hash that singles out a key among its ties.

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

/// The bits of an abbreviation that hold the fingerprint. The list is sorted by the other bits.
const FINGERPRINT_BITS: u64 = 0xff;

/// A compact form of a sorted list of keys. It holds the keys' common prefix and an 8-byte
/// abbreviation of each key.
#[derive(Debug, Default)]
pub(super) struct AbbreviatedKeys {
    /// A prefix that all keys share.
    prefix: Box<[u8]>,
    /// The abbreviation of each key: the first seven bytes that follow `prefix`, and then the
    /// fingerprint, read as a big-endian integer. A key with fewer bytes is padded with zeros.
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
            .map(|position| abbreviate(key(position), prefix.len()))
            .collect();
        Self { prefix, abbrevs }
    }

    /// Creates the list from a common prefix, and each key's next eight bytes and fingerprint.
    pub(super) fn from_parts(prefix: &[u8], keys: impl Iterator<Item = (u64, u8)>) -> Self {
        Self {
            prefix: prefix.into(),
            abbrevs: keys.map(|(head, hash)| join(head, hash)).collect(),
        }
    }

    /// Returns the range of positions at which `key` could be. The search compares only the prefix
    /// that all keys share and the next seven bytes of each key. Keys before the range are smaller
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
        let lowest = join(head_of(&key[shared..]), 0);
        let start = count_below(&self.abbrevs, lowest);
        let is_tie = |other: &u64| other & !FINGERPRINT_BITS == lowest;
        // There are usually either very few ties, or so many that counting them would be slow.
        let rest = &self.abbrevs[start..];
        let ties = match rest.get(BLOCK).is_some_and(is_tie) {
            true => rest.partition_point(is_tie),
            false => rest.iter().take_while(|other| is_tie(other)).count(),
        };
        start..start + ties
    }

    /// Returns the positions among `ties` whose fingerprint is that of `key`.
    pub(super) fn candidates(&self, ties: Range<usize>, key: &[u8]) -> impl Iterator<Item = usize> {
        let hash = fingerprint(key);
        let abbrevs = self.abbrevs[ties.clone()].iter().zip(ties);
        abbrevs.filter_map(move |(abbrev, at)| (*abbrev as u8 == hash).then_some(at))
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
                let head = head_of(&other(position)[self.prefix.len()..]);
                *abbrev = join(head, *abbrev as u8);
            }
        }
        if self.abbrevs.len() == self.abbrevs.capacity() {
            self.abbrevs
                .reserve_exact(GROWTH.max(self.abbrevs.len() / 8));
        }
        self.abbrevs.insert(at, abbreviate(key, self.prefix.len()));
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
            let key = key(position);
            assert!(
                key.starts_with(&self.prefix),
                "all keys begin with the prefix"
            );
            assert_eq!(
                *abbrev,
                abbreviate(key, self.prefix.len()),
                "the abbreviation matches its key"
            );
        }
    }
}

/// Returns how many elements of `abbrevs` are less than `abbrev`. Those must come first.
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

pub(super) fn fingerprint(key: &[u8]) -> u8 {
    crc32c::crc32c(key) as u8
}

fn abbreviate(key: &[u8], prefix_len: usize) -> u64 {
    join(head_of(&key[prefix_len..]), fingerprint(key))
}

fn join(head: u64, fingerprint: u8) -> u64 {
    head & !FINGERPRINT_BITS | u64::from(fingerprint)
}

/// Returns the first eight bytes of `rest`, padded with zeros.
fn head_of(rest: &[u8]) -> u64 {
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
    fn fingerprints_single_out_keys_that_differ_only_at_the_end() {
        let key = |number: usize| format!("/pods/{}/a-long-deployment-{number:04}", number / 250);
        let keys: Vec<_> = (0..500).map(key).collect();
        let list = AbbreviatedKeys::build(keys.len(), |at| keys[at].as_bytes());
        let mut compared = 0;
        for (at, key) in keys.iter().enumerate() {
            let ties = list.search(key.as_bytes());
            assert_eq!(ties, if at < 250 { 0..250 } else { 250..500 });
            let mut candidates = list.candidates(ties, key.as_bytes());
            compared += 1 + candidates.position(|it| it == at).unwrap();
        }
        // A binary search would compare eight keys per lookup.
        assert!(compared < 2 * keys.len(), "{compared}");
    }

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
