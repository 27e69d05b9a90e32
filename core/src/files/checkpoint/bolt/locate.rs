//! Locates damage in a file whose checksum does not match.
//!
//! The writer records the running CRC-32 at up to [`BLOCKS_MAX`] block boundaries. The first
//! boundary at which it differs identifies the damaged block. A CRC is linear, so if one byte has
//! changed, the difference also reveals that byte.
//!
//! The table is only a diagnostic aid. A file without it, or with a damaged one, is still valid.

use std::ops::Range;

use super::PAGE_SIZE;

/// The limit on the table's entries, so that the table fits in the unused part of a meta page.
const BLOCKS_MAX: usize = 512;
/// The search for a single byte takes about 10 ns per byte, so it skips blocks larger than this.
const SEARCH_BYTES_MAX: u64 = 64 << 20;
const POLYNOMIAL: u32 = 0xedb8_8320;

/// A running CRC-32, and its value at the end of each block. The block size doubles as needed.
#[derive(Clone, Debug)]
pub(super) struct BlockSums {
    hasher: crc32fast::Hasher,
    bytes: u64,
    block_bytes: u64,
    sums: Vec<u32>,
}

impl BlockSums {
    pub(super) fn new() -> Self {
        Self {
            hasher: crc32fast::Hasher::new(),
            bytes: 0,
            block_bytes: PAGE_SIZE as u64,
            sums: Vec::new(),
        }
    }

    pub(super) fn update(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let left_in_block = self.block_bytes - self.bytes % self.block_bytes;
            let (part, rest) = data.split_at(left_in_block.min(data.len() as u64) as usize);
            data = rest;
            self.hasher.update(part);
            self.bytes += part.len() as u64;
            if self.bytes.is_multiple_of(self.block_bytes) {
                self.sums.push(self.sum());
            }
            if self.sums.len() == BLOCKS_MAX {
                self.sums = self.sums.iter().copied().skip(1).step_by(2).collect();
                self.block_bytes *= 2;
            }
        }
    }

    /// Returns the number of bytes checksummed.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn sum(&self) -> u32 {
        self.hasher.clone().finalize()
    }

    /// Encodes the table, followed by its own CRC-32.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut table: Vec<u8> = self.sums.iter().flat_map(|sum| sum.to_le_bytes()).collect();
        table.extend(crc32fast::hash(&table).to_le_bytes());
        table
    }

    /// Compares these sums with the writer's table, which starts `stored`, and its final sum.
    /// Returns the first damaged block, and the byte in it that explains the difference, if any.
    pub(super) fn locate(&self, stored: &[u8], stored_sum: u32) -> (Range<u64>, Option<u64>) {
        let table = self.table(stored);
        let differences = table
            .iter()
            .zip(&self.sums)
            .map(|(a, b)| u32::from_le_bytes(*a) ^ b);
        let start_of = |block: usize| block as u64 * self.block_bytes;
        let (block, difference) = match differences.enumerate().find(|(_, it)| *it != 0) {
            Some((block, difference)) => (start_of(block)..start_of(block + 1), difference),
            None => (start_of(table.len())..self.bytes, stored_sum ^ self.sum()),
        };
        let byte = changed_byte(&block, difference);
        (block, byte)
    }

    /// Like [`Self::locate`], but returns every damaged block of `data`, the checksummed bytes.
    pub(super) fn damaged_blocks(
        &self,
        stored: &[u8],
        stored_sum: u32,
        data: &[u8],
    ) -> Vec<Range<usize>> {
        let ends = (1..).map(|block| block * self.block_bytes as usize);
        let sums = self.table(stored).iter().map(|it| u32::from_le_bytes(*it));
        let (mut start, mut before, mut damaged) = (0, 0, Vec::new());
        for (end, sum) in ends.zip(sums).chain([(data.len(), stored_sum)]) {
            let mut hasher = crc32fast::Hasher::new_with_initial(before);
            hasher.update(&data[start..end]);
            damaged.extend((hasher.finalize() != sum).then_some(start..end));
            start = end;
            before = sum;
        }
        damaged
    }

    /// Returns the writer's table, which starts `stored`, or an empty one if it is damaged.
    fn table<'a>(&self, stored: &'a [u8]) -> &'a [[u8; 4]] {
        let table = stored
            .get(..4 * self.sums.len() + 4)
            .and_then(|it| it.split_last_chunk());
        let table = table.filter(|(table, sum)| crc32fast::hash(table).to_le_bytes() == **sum);
        table.map_or(&[][..], |(table, _)| table).as_chunks().0
    }
}

/// Runs the CRC backward from the end of `block`, and returns the offset at which `difference`
/// shrinks to one byte. A flipped bit takes precedence over other changes, which are far more
/// likely to be coincidences. Returns `None` unless there is exactly one best offset.
fn changed_byte(block: &Range<u64>, mut difference: u32) -> Option<u64> {
    if block.end - block.start > SEARCH_BYTES_MAX {
        return None;
    }
    let (mut bits, mut bytes) = (Vec::new(), Vec::new());
    for offset in block.clone().rev() {
        for _ in 0..8 {
            let carry = difference >> 31;
            difference = (difference ^ (POLYNOMIAL * carry)) << 1 | carry;
        }
        match difference {
            1..=0xff if difference.is_power_of_two() => bits.push(offset),
            1..=0xff => bytes.push(offset),
            _ => {}
        }
    }
    match (&bits[..], &bytes[..]) {
        ([offset], _) | ([], [offset]) => Some(*offset),
        _ => None,
    }
}
