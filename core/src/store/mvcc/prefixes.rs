//! Measures the size of the keys under given prefixes, with their history, by reading the store.
//!
//! New rows are added as they appear. Only a compaction, which removes rows, needs a full scan.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::View;
use super::view::{PIN_BATCH_ROWS, StoredRow};
use crate::primitives::types::Revision;

/// The space that a row takes in a checkpoint in addition to its record: its revision and its
/// element header.
const ROW_OVERHEAD_BYTES: u64 = 33;

/// The sizes of a fixed list of prefixes, which can overlap.
#[derive(Debug)]
pub struct PrefixSizes {
    prefixes: PrefixSet,
    sizes: Vec<u64>,
    /// The compact revision at the last full scan.
    compacted: Option<Revision>,
    /// The (main, sub) revision of the first row that has not been counted.
    next: (i64, i64),
}

/// Finds the prefixes of a key with one lookup for each distinct prefix length.
#[derive(Clone, Debug, Default)]
pub struct PrefixSet {
    positions: BTreeMap<Bytes, usize>,
    lengths: BTreeSet<usize>,
}

impl PrefixSet {
    /// Creates a set of distinct `prefixes`.
    pub fn new(prefixes: impl IntoIterator<Item = Bytes>) -> Self {
        let positions: BTreeMap<Bytes, usize> = prefixes.into_iter().zip(0..).collect();
        let lengths = positions.keys().map(Bytes::len).collect();
        Self { positions, lengths }
    }

    /// Returns the positions of the prefixes of `key` in the original list.
    pub fn matching(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let lengths = self.lengths.range(..=key.len());
        lengths.filter_map(|length| self.positions.get(&key[..*length]).copied())
    }
}

impl PrefixSizes {
    /// Creates a measurement that has not read the store yet.
    pub fn new(prefixes: PrefixSet) -> Self {
        Self {
            sizes: vec![0; prefixes.positions.len()],
            prefixes,
            compacted: None,
            next: (0, 0),
        }
    }

    /// Catches up with `view`, and returns the size of each prefix in bytes. Reads no value.
    pub fn update(&mut self, view: &View) -> &[u64] {
        // A pin omits the rows that a running compaction has yet to remove.
        let mut pin = view.pin();
        loop {
            if self.compacted.replace(pin.compact_revision) != Some(pin.compact_revision) {
                self.sizes.fill(0);
                self.next = (0, 0);
            }
            match pin.stored_history(self.next, PIN_BATCH_ROWS.get()) {
                Some(rows) if rows.is_empty() => return &self.sizes,
                Some(rows) => rows.iter().for_each(|row| self.add(row)),
                // A snapshot has replaced the store.
                None => {
                    pin = view.pin();
                    self.compacted = None;
                }
            }
        }
    }

    fn add(&mut self, row: &StoredRow) {
        for position in self.prefixes.matching(row.key()) {
            self.sizes[position] += ROW_OVERHEAD_BYTES + row.record_len() as u64;
        }
        self.next = (row.main, row.sub + 1);
    }
}
