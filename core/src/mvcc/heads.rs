//! A sorted list of keys, searched by numbers that lie side by side.
//!
//! What all keys begin with is kept once; of each key only the next eight bytes are here. The keys themselves are
//! the owner's, and are looked at only where those numbers are equal.

use std::cmp::Ordering;
use std::ops::Range;

/// Grown by so many numbers, since there are very many lists.
const GROWTH: usize = 32;

/// Numbers that are compared together: four lines of the processor's cache.
const BLOCK: usize = if cfg!(test) { 3 } else { 32 };

/// The numbers of a sorted list of keys.
#[derive(Debug, Default)]
pub(super) struct Heads {
    /// All keys begin with this.
    prefix: Box<[u8]>,
    /// The eight bytes of each key after the prefix, big-endian, padded with zeros.
    heads: Vec<u64>,
}

impl Heads {
    /// Of this many keys, which are sorted.
    pub(super) fn build<'a>(len: usize, key: impl Fn(usize) -> &'a [u8]) -> Self {
        let prefix: Box<[u8]> = if len == 0 {
            Box::default()
        } else {
            common(key(0), key(len - 1)).into()
        };
        let heads = (0..len)
            .map(|number| head_of(&key(number)[prefix.len()..]))
            .collect();
        Self { prefix, heads }
    }

    /// Of keys whose numbers are known; all begin with the prefix.
    pub(super) fn of(prefix: &[u8], heads: Vec<u64>) -> Self {
        Self {
            prefix: prefix.into(),
            heads,
        }
    }

    /// The keys that may equal this one: those below the range are less, those above are greater.
    pub(super) fn search(&self, key: &[u8]) -> Range<usize> {
        let len = self.heads.len();
        let shared = key.len().min(self.prefix.len());
        match key[..shared].cmp(&self.prefix[..shared]) {
            Ordering::Less => return 0..0,
            Ordering::Greater => return len..len,
            Ordering::Equal if shared < self.prefix.len() => return 0..0,
            Ordering::Equal => {}
        }
        let head = head_of(&key[shared..]);
        let low = count_below(&self.heads, head);
        let equal = self.heads[low..]
            .iter()
            .take_while(|other| **other == head)
            .count();
        low..low + equal
    }

    /// Reads what every search begins with; see [`super::index::Index::prefetch`].
    pub(super) fn prefetch(&self) -> u64 {
        let ends = self.heads.chunks_exact(BLOCK).map(|block| block[BLOCK - 1]);
        let first = self.prefix.first().copied().unwrap_or(0);
        ends.fold(u64::from(first), u64::wrapping_add)
    }

    /// Adds a key. `other` gives the keys that are there, by their number before the insertion.
    pub(super) fn insert<'a>(&mut self, at: usize, key: &[u8], other: impl Fn(usize) -> &'a [u8]) {
        if self.heads.is_empty() {
            self.prefix = key.into();
        } else if !key.starts_with(&self.prefix) {
            self.prefix = common(key, &self.prefix).into();
            for (number, head) in self.heads.iter_mut().enumerate() {
                *head = head_of(&other(number)[self.prefix.len()..]);
            }
        }
        if self.heads.len() == self.heads.capacity() {
            self.heads.reserve_exact(GROWTH.max(self.heads.len() / 8));
        }
        self.heads.insert(at, head_of(&key[self.prefix.len()..]));
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.heads.remove(at);
    }

    /// Keeps only the keys for which the answer is true, in order.
    pub(super) fn retain(&mut self, mut wanted: impl FnMut(usize) -> bool) {
        let mut number = 0;
        self.heads.retain(|_| {
            number += 1;
            wanted(number - 1)
        });
    }

    pub(super) fn shrink(&mut self) {
        self.heads.shrink_to_fit();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.prefix.len() + self.heads.capacity() * size_of::<u64>()
    }

    /// Panics unless these are the numbers of these keys.
    pub(super) fn check<'a>(&self, len: usize, key: impl Fn(usize) -> &'a [u8]) {
        assert_eq!(self.heads.len(), len, "one number a key");
        for (number, head) in self.heads.iter().enumerate() {
            let rest = key(number).strip_prefix(&*self.prefix);
            let rest = rest.expect("all keys begin with the prefix");
            assert_eq!(*head, head_of(rest), "the number of a key");
        }
    }
}

/// How many of the sorted numbers are less than this one.
///
/// A leaf is seldom in the cache, and each step of a binary search waits for memory before the next one is known. Here are
/// two steps, whose loads go on side by side: the ends of all blocks, and one block.
fn count_below(heads: &[u64], head: u64) -> usize {
    // Longer lists are those above the leaves, which every search keeps in the cache.
    if heads.len() > BLOCK * BLOCK {
        return heads.partition_point(|other| *other < head);
    }
    let blocks = heads.chunks_exact(BLOCK);
    let start = BLOCK * blocks.filter(|block| block[BLOCK - 1] < head).count();
    let block = heads[start..].iter().take(BLOCK);
    start + block.filter(|other| **other < head).count()
}

pub(super) fn common<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    let len = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    &one[..len]
}

fn head_of(rest: &[u8]) -> u64 {
    if let Some(head) = rest.first_chunk() {
        return u64::from_be_bytes(*head);
    }
    let mut head = [0; 8];
    head[..rest.len()].copy_from_slice(rest);
    u64::from_be_bytes(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_find_what_a_binary_search_finds() {
        for len in 0..=BLOCK * BLOCK + 1 {
            let heads: Vec<_> = (0..len as u64).map(|it| 1 + it / 2 * 2).collect();
            for head in 0..len as u64 + 2 {
                let found = heads.partition_point(|other| *other < head);
                assert_eq!(count_below(&heads, head), found, "{head} among {len}");
            }
        }
    }
}
