//! The key index: a two-level B+ tree that maps each key to the location of its newest row
//! (version).
//!
//! The root holds the lower bound of each leaf but the first, and each leaf holds row locations
//! sorted by key. Both levels are searched with [`AbbreviatedKeys`], so full keys are read only to
//! break ties. The root also has each leaf's number of live keys, so counting a range scans only
//! the two boundary leaves. Older rows of a key are not indexed; they form a linked list from the
//! newest row (see `versions`).

use std::hint::black_box;
use std::ops::Range;

use super::abbreviated_keys::{self, AbbreviatedKeys};
use super::arena::{Arena, Location};
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;

/// The maximum number of keys in a leaf.
const LEAF_KEYS_MAX: Size =
    Size::new("index leaf keys", if SMALL_SIZES { 8 } else { 512 }).at_least(2);
const LEAF_GROWTH: usize = 32;

/// The most keys that a lookup compares because their fingerprint matches. A binary search follows,
/// so keys with equal fingerprints cannot make a lookup slow.
const CANDIDATES_MAX: usize = 4;

/// The number of keys that are prefetched together. A CPU can have about this many memory loads
/// outstanding.
pub(crate) const PREFETCHED_KEYS: usize = 16;

#[derive(Debug, Default)]
struct Leaf {
    abbrevs: AbbreviatedKeys,
    rows: Vec<Location>,
    /// An upper bound on the main revision of any row (key version) in this leaf. The main revision
    /// is the first part of etcd's (main, sub) revision pair.
    main_max: i64,
}

/// The location of a row (a version of a key), together with 16 bytes of its key. Sorting compares
/// these bytes first, so it rarely has to read the full key, which would cause a cache miss.
#[derive(Clone, Copy, Debug)]
pub(super) struct SortableRow {
    /// An abbreviation of the key: its first 16 bytes after the prefix that all keys share. The
    /// bytes are padded with zeros and read as a big-endian integer.
    pub(super) abbrev: u128,
    pub(super) main: i64,
    pub(super) row: Location,
    fingerprint: u8,
}

impl SortableRow {
    /// Creates a row that can be sorted by an abbreviation of `key`. The abbreviation is the 16
    /// bytes that follow the first `prefix_len` bytes. That prefix is skipped because all keys
    /// share it.
    pub(super) fn new(key: &[u8], prefix_len: usize, main: i64, row: Location) -> Self {
        let fingerprint = abbreviated_keys::fingerprint(key);
        let mut sortable = Self {
            abbrev: 0,
            main,
            row,
            fingerprint,
        };
        sortable.abbreviate(key, prefix_len);
        sortable
    }

    /// Takes the abbreviation from another part of the row's key.
    pub(super) fn abbreviate(&mut self, key: &[u8], prefix_len: usize) {
        let rest = key.get(prefix_len..).unwrap_or(&[]);
        let mut abbrev = [0; 16];
        let len = rest.len().min(abbrev.len());
        abbrev[..len].copy_from_slice(&rest[..len]);
        self.abbrev = u128::from_be_bytes(abbrev);
    }
}

/// An ordered map from each key to the location of that key's newest version.
#[derive(Debug)]
pub(super) struct Index {
    /// `separators[i]` is greater than all keys in leaf `i`, and at most the first key in leaf
    /// `i + 1`.
    separators: Vec<Box<[u8]>>,
    separator_abbrevs: AbbreviatedKeys,
    leaves: Vec<Leaf>,
    /// For each leaf, the number of keys that currently exist, meaning that their newest version is
    /// not a tombstone.
    live: Vec<u32>,
}

/// A position in the index, valid until a key is inserted or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexPosition {
    leaf: usize,
    row: usize,
}

/// The keys of one leaf of the index that fall within a requested key range. `rows` locates the
/// newest version of each key.
#[derive(Debug)]
pub(super) struct LeafPart<'a> {
    pub(super) rows: &'a [Location],
    /// An upper bound on the main revision of every key version in `rows`. As in etcd, the main
    /// revision identifies a transaction, and the sub-revision identifies a write within it.
    pub(super) main_max: i64,
    /// The cached number of keys in `rows` that are not deleted. `None` unless `rows` covers the
    /// whole leaf.
    live: Option<u32>,
}

impl LeafPart<'_> {
    /// Returns the number of live keys: the keys whose newest version is not a tombstone.
    pub(super) fn live(&self) -> u64 {
        u64::from(self.live.unwrap_or_else(|| count_live(self.rows)))
    }
}

impl Index {
    /// Creates an empty index.
    pub(super) fn new() -> Self {
        Self {
            separators: Vec::new(),
            separator_abbrevs: AbbreviatedKeys::default(),
            leaves: vec![Leaf::default()],
            live: vec![0],
        }
    }

    /// Bulk-loads an index from `rows`, which must be sorted by key, with one row per key. All keys
    /// must have a common prefix of `prefix_len` bytes. Each row's `abbrev` field holds the first
    /// key bytes after that prefix.
    pub(super) fn build(arena: &Arena, rows: &[SortableRow], prefix_len: usize) -> Self {
        let mut index = Self::new();
        for (number, part) in rows.chunks(LEAF_KEYS_MAX.get() * 15 / 16).enumerate() {
            let leaf = Leaf::from_sorted(arena, part, prefix_len);
            let live = count_live(&leaf.rows);
            if number == 0 {
                index.leaves[0] = leaf;
                index.live[0] = live;
            } else {
                index.insert_separator(number, arena.key(part[0].row));
                index.leaves.push(leaf);
                index.live.push(live);
            }
        }
        index
    }

    /// Returns `Ok` with the position of `key`, or `Err` with the position at which to insert it.
    pub(super) fn find(&self, arena: &Arena, key: &[u8]) -> Result<IndexPosition, IndexPosition> {
        let leaf = self.leaf_of(key);
        match self.leaves[leaf].find(arena, key) {
            Ok(row) => Ok(IndexPosition { leaf, row }),
            Err(row) => Err(IndexPosition { leaf, row }),
        }
    }

    /// Prefetches into the CPU cache the memory that later lookups of `keys` will read.
    ///
    /// One lookup causes five cache misses, each of which depends on the previous one. This
    /// function runs each stage of the lookup for all keys before the next stage, so that the CPU
    /// can overlap the misses of different keys.
    pub(super) fn prefetch(&self, arena: &Arena, keys: &[Option<&[u8]>; PREFETCHED_KEYS]) {
        let leaves = keys.map(|key| key.map(|key| (key, &self.leaves[self.leaf_of(key)])));
        let abbrevs = leaves
            .iter()
            .flatten()
            .map(|(_, leaf)| leaf.abbrevs.prefetch());
        black_box(abbrevs.fold(0, u64::wrapping_add));
        let positions = leaves.map(|it| {
            let (key, leaf) = it?;
            let ties = leaf.abbrevs.search(key);
            Some((leaf, leaf.abbrevs.candidates(ties, key).next()?))
        });
        let rows = positions.map(|it| it.map(|(leaf, row)| leaf.rows[row]));
        arena.prefetch(rows.into_iter().flatten());
    }

    /// Returns the position after the last key.
    pub(super) fn end(&self) -> IndexPosition {
        IndexPosition {
            leaf: self.leaves.len(),
            row: 0,
        }
    }

    /// Returns the position that follows `position`. The argument must point at a key in the index.
    pub(super) fn after(position: IndexPosition) -> IndexPosition {
        IndexPosition {
            row: position.row + 1,
            ..position
        }
    }

    /// Returns the newest row of the key at `position`.
    pub(super) fn row(&self, position: IndexPosition) -> Location {
        self.leaves[position.leaf].rows[position.row]
    }

    /// Iterates over the position and newest row of each key in `from..to`.
    pub(super) fn iter(
        &self,
        from: IndexPosition,
        to: IndexPosition,
    ) -> impl Iterator<Item = (IndexPosition, Location)> {
        self.leaf_numbers(from, to)
            .flat_map(move |leaf| self.iter_leaf(leaf, from, to))
    }

    /// Like [`Self::iter`], but skips deleted keys. A leaf without live keys is not read.
    pub(super) fn iter_live(
        &self,
        from: IndexPosition,
        to: IndexPosition,
    ) -> impl Iterator<Item = (IndexPosition, Location)> {
        self.leaf_numbers(from, to)
            .filter(|leaf| self.live[*leaf] > 0)
            .flat_map(move |leaf| self.iter_leaf(leaf, from, to))
            .filter(|(_, row)| !row.is_tombstone())
    }

    fn leaf_numbers(&self, from: IndexPosition, to: IndexPosition) -> Range<usize> {
        from.leaf..self.leaves.len().min(to.leaf + 1)
    }

    /// Iterates over the keys of one leaf that are in `from..to`.
    fn iter_leaf(
        &self,
        leaf: usize,
        from: IndexPosition,
        to: IndexPosition,
    ) -> impl Iterator<Item = (IndexPosition, Location)> {
        let rows = &self.leaves[leaf].rows;
        let start = if leaf == from.leaf { from.row } else { 0 };
        let end = if leaf == to.leaf { to.row } else { rows.len() };
        (start..end.max(start)).map(move |row| (IndexPosition { leaf, row }, rows[row]))
    }

    /// Iterates over the keys in `from..to`, one leaf at a time.
    pub(super) fn leaves(
        &self,
        from: IndexPosition,
        to: IndexPosition,
    ) -> impl Iterator<Item = LeafPart<'_>> {
        self.leaf_numbers(from, to).map(move |number| {
            let leaf = &self.leaves[number];
            let start = if number == from.leaf { from.row } else { 0 };
            let len = leaf.rows.len();
            let end = if number == to.leaf { to.row } else { len };
            let rows = &leaf.rows[start..end.max(start)];
            let whole = rows.len() == len;
            LeafPart {
                rows,
                main_max: leaf.main_max,
                live: whole.then_some(self.live[number]),
            }
        })
    }

    /// Inserts a new key. `position` must come from the `Err` that [`Self::find`] returned for this
    /// key.
    pub(super) fn insert(
        &mut self,
        arena: &Arena,
        mut position: IndexPosition,
        key: &[u8],
        row: Location,
    ) {
        if self.leaves[position.leaf].rows.len() == LEAF_KEYS_MAX.get() {
            position = self.split(arena, position, key);
        }
        self.leaves[position.leaf].insert(arena, position.row, key, row);
        self.live[position.leaf] += u32::from(!row.is_tombstone());
    }

    /// Makes `row` the newest version of the key at `position`.
    pub(super) fn replace(&mut self, arena: &Arena, position: IndexPosition, row: Location) {
        let leaf = &mut self.leaves[position.leaf];
        leaf.main_max = leaf.main_max.max(arena.main(row));
        let slot = &mut leaf.rows[position.row];
        let live = &mut self.live[position.leaf];
        *live = *live - u32::from(!slot.is_tombstone()) + u32::from(!row.is_tombstone());
        *slot = row;
    }

    /// Returns the number of leaves that `from..to` touches.
    pub(super) fn leaf_count(from: IndexPosition, to: IndexPosition) -> usize {
        (to.leaf + 1).saturating_sub(from.leaf)
    }

    /// Returns the number of keys in `from..to` that are not deleted, meaning that their newest
    /// version is not a tombstone.
    pub(super) fn count_live(&self, from: IndexPosition, to: IndexPosition) -> u64 {
        if from >= to {
            return 0;
        }
        if from.leaf == to.leaf {
            return u64::from(count_live(&self.leaves[from.leaf].rows[from.row..to.row]));
        }
        let first = count_live(&self.leaves[from.leaf].rows[from.row..]);
        let last = self
            .leaves
            .get(to.leaf)
            .map_or(0, |leaf| count_live(&leaf.rows[..to.row]));
        let between: u64 = self.live[from.leaf + 1..to.leaf]
            .iter()
            .map(|live| u64::from(*live))
            .sum();
        between + u64::from(first) + u64::from(last)
    }

    /// Removes the key at `position`.
    pub(super) fn remove(&mut self, arena: &Arena, position: IndexPosition) {
        let leaf = &mut self.leaves[position.leaf];
        leaf.abbrevs.remove(position.row);
        let removed = leaf.rows.remove(position.row);
        self.live[position.leaf] -= u32::from(!removed.is_tombstone());
        self.merge_with_previous(arena, position.leaf + 1);
        self.merge_with_previous(arena, position.leaf);
    }

    /// Merges a leaf into its predecessor if either is empty, or if the result is at most half
    /// full.
    fn merge_with_previous(&mut self, arena: &Arena, leaf: usize) {
        if leaf == 0 || leaf >= self.leaves.len() {
            return;
        }
        let [left, right] = [leaf - 1, leaf].map(|it| self.leaves[it].rows.len());
        if left > 0 && right > 0 && left + right > LEAF_KEYS_MAX.get() / 2 {
            return;
        }
        self.separators.remove(leaf - 1);
        self.separator_abbrevs.remove(leaf - 1);
        let joined = self.leaves.remove(leaf);
        self.live[leaf - 1] += self.live.remove(leaf);
        let mut rows = std::mem::take(&mut self.leaves[leaf - 1].rows);
        rows.extend_from_slice(&joined.rows);
        self.leaves[leaf - 1] = Leaf::build(arena, rows);
    }

    /// Returns the heap memory used by the index, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let leaf_bytes = |leaf: &Leaf| {
            leaf.abbrevs.memory_bytes() + leaf.rows.capacity() * size_of::<Location>()
        };
        let leaves: usize = self.leaves.iter().map(leaf_bytes).sum();
        let separators: usize = self.separators.iter().map(|it| it.len()).sum();
        let top = size_of::<Box<[u8]>>() + size_of::<Leaf>() + size_of::<u32>();
        leaves + separators + self.separator_abbrevs.memory_bytes() + self.leaves.capacity() * top
    }

    /// Checks the invariants of this B+ tree, and panics on a violation. The keys must be sorted.
    /// The data derived from the keys must be up to date: the separators between leaves, the
    /// abbreviated keys used for searching, and the key counts.
    pub(super) fn check(&self, arena: &Arena) {
        assert_eq!(
            self.separators.len() + 1,
            self.leaves.len(),
            "every leaf but the first has a separator"
        );
        assert!(self.separators.is_sorted(), "separators are sorted");
        self.separator_abbrevs
            .check(self.separators.len(), |number| &self.separators[number]);
        let mut last: Option<&[u8]> = None;
        for (number, leaf) in self.leaves.iter().enumerate() {
            assert_eq!(
                self.live[number],
                count_live(&leaf.rows),
                "live keys of leaf {number}"
            );
            leaf.abbrevs
                .check(leaf.rows.len(), |row| arena.key(leaf.rows[row]));
            for row in &leaf.rows {
                assert!(
                    arena.main(*row) <= leaf.main_max,
                    "`main_max` bounds the revisions in its leaf"
                );
                let key = arena.key(*row);
                assert!(
                    last.is_none_or(|last| last < key),
                    "keys are sorted and unique"
                );
                last = Some(key);
            }
            // Keys are sorted, so checking the first and last key of the leaf is enough.
            for row in leaf.rows.first().into_iter().chain(leaf.rows.last()) {
                assert_eq!(
                    self.leaf_of(arena.key(*row)),
                    number,
                    "a lookup of the key reaches its leaf"
                );
            }
        }
    }

    /// Returns the index of the leaf whose key range contains `key`.
    fn leaf_of(&self, key: &[u8]) -> usize {
        let equal = self.separator_abbrevs.search(key);
        equal.start + self.separators[equal].partition_point(|separator| &**separator <= key)
    }

    /// Inserts `separator`, the boundary key between the new leaf at index `leaf` and the leaf
    /// before it. `leaf` must not be 0.
    fn insert_separator(&mut self, leaf: usize, separator: &[u8]) {
        self.separator_abbrevs
            .insert(leaf - 1, separator, |number| &self.separators[number]);
        self.separators.insert(leaf - 1, separator.into());
    }

    /// Splits a full leaf, and returns the new insertion position for `key`.
    fn split(&mut self, arena: &Arena, position: IndexPosition, key: &[u8]) -> IndexPosition {
        let IndexPosition { leaf, row } = position;
        let at_end = leaf + 1 == self.leaves.len() && row == LEAF_KEYS_MAX.get();
        if at_end {
            // The new key sorts after all others, so start an empty leaf instead of splitting the
            // full leaf in half. When keys are inserted in ascending order, every leaf except the
            // last is then full.
            self.leaves[leaf].shrink();
            self.insert_separator(leaf + 1, key);
            self.leaves.push(Leaf::default());
            self.live.push(0);
            return IndexPosition {
                leaf: leaf + 1,
                row: 0,
            };
        }
        let middle = LEAF_KEYS_MAX.get() / 2;
        let right = self.leaves[leaf].rows.split_off(middle);
        let left = std::mem::take(&mut self.leaves[leaf].rows);
        self.insert_separator(leaf + 1, arena.key(right[0]));
        self.live[leaf] = count_live(&left);
        self.live.insert(leaf + 1, count_live(&right));
        self.leaves[leaf] = Leaf::build(arena, left);
        self.leaves.insert(leaf + 1, Leaf::build(arena, right));
        // If `row == middle`, the new key sorts between the two halves. It belongs in the left
        // leaf, because it is less than the right leaf's first key, which is the new separator.
        if row <= middle {
            position
        } else {
            IndexPosition {
                leaf: leaf + 1,
                row: row - middle,
            }
        }
    }

    /// Iterates over the newest row of every key.
    pub(super) fn rows(&self) -> impl Iterator<Item = Location> {
        self.leaves.iter().flat_map(|leaf| &leaf.rows).copied()
    }
}

impl Leaf {
    fn build(arena: &Arena, mut rows: Vec<Location>) -> Self {
        rows.shrink_to_fit();
        let abbrevs = AbbreviatedKeys::build(rows.len(), |row| arena.key(rows[row]));
        let main_max = rows.iter().map(|row| arena.main(*row)).max().unwrap_or(0);
        Self {
            abbrevs,
            rows,
            main_max,
        }
    }

    /// Builds a leaf during bulk loading, from the sorted rows in `part`.
    ///
    /// For each key, a leaf stores an abbreviation of the 8 bytes that follow the prefix that all of
    /// the leaf's keys share. `part` already holds 16 bytes of each key. If those include the
    /// abbreviation, the full key is not read.
    fn from_sorted(arena: &Arena, part: &[SortableRow], prefix_len: usize) -> Self {
        let rows: Vec<_> = part.iter().map(|sortable| sortable.row).collect();
        let [first, .., last] = &rows[..] else {
            return Self::build(arena, rows);
        };
        let prefix = abbreviated_keys::common_prefix(arena.key(*first), arena.key(*last));
        // The leaf needs the 8 bytes of each key that follow `prefix`. `part` holds the 16 bytes
        // that follow the prefix shared by the whole index, which is `prefix_len` bytes long. So
        // `part` has the needed bytes only if `prefix` is 0 to 8 bytes longer than `prefix_len`.
        // Otherwise, read the full keys.
        //
        // `prefix` can be shorter than `prefix_len` if this leaf holds the empty key, which
        // `prefix_len` ignores.
        let skipped = prefix.len().checked_sub(prefix_len).filter(|len| *len <= 8);
        let Some(skipped) = skipped else {
            return Self::build(arena, rows);
        };
        let shift = 64 - 8 * skipped;
        let abbrevs = part
            .iter()
            .map(|sortable| ((sortable.abbrev >> shift) as u64, sortable.fingerprint));
        Self {
            abbrevs: AbbreviatedKeys::from_parts(prefix, abbrevs),
            main_max: part.iter().map(|sortable| sortable.main).max().unwrap_or(0),
            rows,
        }
    }

    fn find(&self, arena: &Arena, key: &[u8]) -> Result<usize, usize> {
        let equal = self.abbrevs.search(key);
        if equal.len() > 1 {
            let candidates = self.abbrevs.candidates(equal.clone(), key);
            let is_key = |row: &usize| arena.key(self.rows[*row]) == key;
            if let Some(row) = candidates.take(CANDIDATES_MAX).find(is_key) {
                return Ok(row);
            }
        }
        let start = equal.start;
        let found = self.rows[equal].binary_search_by(|row| arena.key(*row).cmp(key));
        found.map(|row| start + row).map_err(|row| start + row)
    }

    fn insert(&mut self, arena: &Arena, at: usize, key: &[u8], row: Location) {
        self.abbrevs
            .insert(at, key, |other| arena.key(self.rows[other]));
        if self.rows.len() == self.rows.capacity() {
            self.rows.reserve_exact(LEAF_GROWTH);
        }
        self.rows.insert(at, row);
        self.main_max = self.main_max.max(arena.main(row));
    }

    fn shrink(&mut self) {
        self.rows.shrink_to_fit();
        self.abbrevs.shrink();
    }
}

fn count_live(rows: &[Location]) -> u32 {
    rows.iter().map(|row| u32::from(!row.is_tombstone())).sum()
}
