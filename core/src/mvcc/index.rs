//! The index: for every key the location of its newest row, in key order.
//!
//! Two levels: a sorted list of wide leaves. Both are searched by [`Heads`], numbers that stand for keys; only equal
//! numbers need a look at a record. Each leaf counts its live keys, so that counting a range touches two leaves and
//! adds up the rest. Older rows are not here: they hang on the newest one.
//!
//! ```text
//! lows             "/pods/b.."   "/pods/k.."         of each leaf but the first: no key of it is below
//! live    403      512           377
//! leaves  [Location ..] ..
//! ```

use std::hint::black_box;

use super::abbreviated_keys::{self, AbbreviatedKeys};
use super::arena::{Arena, Location};

/// Keys of a leaf.
const LEAF_KEYS_MAX: usize = if cfg!(test) { 8 } else { 512 };
const LEAF_GROWTH: usize = 32;

/// About as many loads as a processor has under way.
pub(crate) const PREFETCHED_KEYS: usize = 16;

#[derive(Debug, Default)]
struct Leaf {
    abbrevs: AbbreviatedKeys,
    rows: Vec<Location>,
    /// No row of the leaf has a higher main revision.
    main_max: i64,
}

/// A row with what sorts it by key, so that the record is seldom looked at: there are very many, and they lie anywhere.
#[derive(Clone, Copy, Debug)]
pub(super) struct SortableRow {
    /// The sixteen bytes of the key after what all keys begin with, big-endian, padded with zeros.
    pub(super) abbrev: u128,
    pub(super) main: i64,
    pub(super) row: Location,
}

impl SortableRow {
    /// A row with this key, of which the first bytes are those of all keys.
    pub(super) fn new(key: &[u8], prefix_len: usize, main: i64, row: Location) -> Self {
        let rest = key.get(prefix_len..).unwrap_or(&[]);
        let mut abbrev = [0; 16];
        let len = rest.len().min(abbrev.len());
        abbrev[..len].copy_from_slice(&rest[..len]);
        let abbrev = u128::from_be_bytes(abbrev);
        Self { abbrev, main, row }
    }
}

/// The newest row of each key.
#[derive(Debug)]
pub(super) struct Index {
    /// For each leaf but the first a key that none of its own is below, and none of the leaf before reaches.
    separators: Vec<Box<[u8]>>,
    separator_abbrevs: AbbreviatedKeys,
    leaves: Vec<Leaf>,
    /// Keys of each leaf whose newest row is not a tombstone.
    live: Vec<u32>,
}

/// A place in the index; valid until a key is inserted or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexPosition {
    leaf: usize,
    row: usize,
}

/// The keys of a leaf that are in a range.
#[derive(Debug)]
pub(super) struct LeafPart<'a> {
    pub(super) rows: &'a [Location],
    /// None of the rows has a higher main revision.
    pub(super) main_max: i64,
    /// The number of live ones, if the leaf is whole.
    live: Option<u32>,
}

impl LeafPart<'_> {
    /// The number of live ones, as of the newest row of each.
    pub(super) fn live(&self) -> u64 {
        u64::from(self.live.unwrap_or_else(|| count_live(self.rows)))
    }
}

impl Index {
    /// An index without keys.
    pub(super) fn new() -> Self {
        Self {
            separators: Vec::new(),
            separator_abbrevs: AbbreviatedKeys::default(),
            leaves: vec![Leaf::default()],
            live: vec![0],
        }
    }

    /// Builds the index of rows that are sorted by key, one a key. Their heads begin after `prefix_len` bytes.
    pub(super) fn build(arena: &Arena, rows: &[SortableRow], prefix_len: usize) -> Self {
        let mut index = Self::new();
        for (number, part) in rows.chunks(LEAF_KEYS_MAX * 15 / 16).enumerate() {
            let leaf = Leaf::from_sorted(arena, part, prefix_len);
            let live = count_live(&leaf.rows);
            if number == 0 {
                (index.leaves[0], index.live[0]) = (leaf, live);
            } else {
                index.insert_separator(number, arena.key(part[0].row));
                index.leaves.push(leaf);
                index.live.push(live);
            }
        }
        index
    }

    /// Where the key is, or else where it would be.
    pub(super) fn find(&self, arena: &Arena, key: &[u8]) -> Result<IndexPosition, IndexPosition> {
        let leaf = self.leaf_of(key);
        match self.leaves[leaf].find(arena, key) {
            Ok(row) => Ok(IndexPosition { leaf, row }),
            Err(row) => Err(IndexPosition { leaf, row }),
        }
    }

    /// Brings into the processor's cache what finding these keys reads. One search waits for memory five times in a row; here
    /// each of those steps is made for all keys, whose loads go on side by side.
    pub(super) fn prefetch(&self, arena: &Arena, keys: &[Option<&[u8]>; PREFETCHED_KEYS]) {
        let leaves = keys.map(|key| key.map(|key| (key, &self.leaves[self.leaf_of(key)])));
        let abbrevs = leaves
            .iter()
            .flatten()
            .map(|(_, leaf)| leaf.abbrevs.prefetch());
        black_box(abbrevs.fold(0, u64::wrapping_add));
        let positions =
            leaves.map(|it| it.map(|(key, leaf)| (leaf, leaf.abbrevs.search(key).start)));
        let rows = positions.map(|it| it.and_then(|(leaf, row)| leaf.rows.get(row).copied()));
        arena.prefetch(rows.into_iter().flatten());
    }

    /// The place after the last key.
    pub(super) fn end(&self) -> IndexPosition {
        IndexPosition {
            leaf: self.leaves.len(),
            row: 0,
        }
    }

    /// The place after this one, if there is a key here.
    pub(super) fn after(position: IndexPosition) -> IndexPosition {
        IndexPosition {
            row: position.row + 1,
            ..position
        }
    }

    /// The newest row of the key at this place.
    pub(super) fn row(&self, position: IndexPosition) -> Location {
        self.leaves[position.leaf].rows[position.row]
    }

    /// The newest rows from one place to another, with their places.
    pub(super) fn iter(
        &self,
        from: IndexPosition,
        to: IndexPosition,
    ) -> impl Iterator<Item = (IndexPosition, Location)> {
        (from.leaf..self.leaves.len().min(to.leaf + 1)).flat_map(move |leaf| {
            let rows = &self.leaves[leaf].rows;
            let start = if leaf == from.leaf { from.row } else { 0 };
            let end = if leaf == to.leaf { to.row } else { rows.len() };
            (start..end.max(start)).map(move |row| (IndexPosition { leaf, row }, rows[row]))
        })
    }

    /// The newest rows from one place to another by leaf, with what can be told of each leaf at once.
    pub(super) fn leaves(
        &self,
        from: IndexPosition,
        to: IndexPosition,
    ) -> impl Iterator<Item = LeafPart<'_>> {
        (from.leaf..self.leaves.len().min(to.leaf + 1)).map(move |number| {
            let leaf = &self.leaves[number];
            let start = if number == from.leaf { from.row } else { 0 };
            let end = if number == to.leaf {
                to.row
            } else {
                leaf.rows.len()
            };
            let rows = &leaf.rows[start..end.max(start)];
            let whole = rows.len() == leaf.rows.len();
            LeafPart {
                rows,
                main_max: leaf.main_max,
                live: whole.then_some(self.live[number]),
            }
        })
    }

    /// Adds a key at the place where [`Self::find`] missed it.
    pub(super) fn insert(
        &mut self,
        arena: &Arena,
        mut position: IndexPosition,
        key: &[u8],
        row: Location,
    ) {
        if self.leaves[position.leaf].rows.len() == LEAF_KEYS_MAX {
            position = self.split(arena, position, key);
        }
        self.leaves[position.leaf].insert(arena, position.row, key, row);
        self.live[position.leaf] += u32::from(!row.is_tombstone());
    }

    /// Puts another row in the place of a key's newest one.
    pub(super) fn replace(&mut self, arena: &Arena, position: IndexPosition, row: Location) {
        let leaf = &mut self.leaves[position.leaf];
        leaf.main_max = leaf.main_max.max(arena.main(row));
        let slot = &mut leaf.rows[position.row];
        let live = &mut self.live[position.leaf];
        *live = *live - u32::from(!slot.is_tombstone()) + u32::from(!row.is_tombstone());
        *slot = row;
    }

    /// The number of live keys from one place to another, as of the newest row of each.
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

    /// The leaf where the keys after this one begin, and their first one's number in it; `None` if there are none.
    pub(super) fn next_leaf(&self, arena: &Arena, after: Option<&[u8]>) -> Option<(usize, usize)> {
        let from = match after {
            None => IndexPosition { leaf: 0, row: 0 },
            Some(key) => self
                .find(arena, key)
                .map_or_else(|position| position, Self::after),
        };
        self.iter(from, self.end())
            .next()
            .map(|(position, _)| (position.leaf, position.row))
    }

    /// The newest rows of the keys of one leaf.
    pub(super) fn leaf(&self, leaf: usize) -> &[Location] {
        &self.leaves[leaf].rows
    }

    /// Keeps only the keys of a leaf for which the answer is true, in order.
    pub(super) fn retain(&mut self, leaf: usize, mut keep: impl FnMut(usize) -> bool) {
        let Leaf { abbrevs, rows, .. } = &mut self.leaves[leaf];
        abbrevs.retain(&mut keep);
        let mut number = 0;
        rows.retain(|_| {
            number += 1;
            keep(number - 1)
        });
        self.live[leaf] = count_live(rows);
    }

    /// Joins a leaf with the one before if both are short enough to stay half empty.
    pub(super) fn merge_with_previous(&mut self, arena: &Arena, leaf: usize) {
        if leaf == 0
            || self.leaves[leaf - 1].rows.len() + self.leaves[leaf].rows.len() > LEAF_KEYS_MAX / 2
        {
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

    /// Bytes that the index takes.
    pub(super) fn memory_bytes(&self) -> usize {
        let leaf_bytes = |leaf: &Leaf| {
            leaf.abbrevs.memory_bytes() + leaf.rows.capacity() * size_of::<Location>()
        };
        let leaves: usize = self.leaves.iter().map(leaf_bytes).sum();
        let separators: usize = self
            .separators
            .iter()
            .map(|separator| separator.len())
            .sum();
        let top = size_of::<Box<[u8]>>() + size_of::<Leaf>() + size_of::<u32>();
        leaves + separators + self.separator_abbrevs.memory_bytes() + self.leaves.capacity() * top
    }

    /// Panics if the index is not what it should be: sorted keys, right heads, right counts.
    pub(super) fn check(&self, arena: &Arena) {
        assert_eq!(
            self.separators.len() + 1,
            self.leaves.len(),
            "every leaf but the first has a low"
        );
        assert!(self.separators.is_sorted(), "lows ascend");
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
                    "the leaf knows its newest row"
                );
                let key = arena.key(*row);
                assert!(last.is_none_or(|last| last < key), "keys ascend");
                last = Some(key);
            }
            // So are those between them.
            for row in leaf.rows.first().into_iter().chain(leaf.rows.last()) {
                assert_eq!(
                    self.leaf_of(arena.key(*row)),
                    number,
                    "the key is in the leaf where it is looked for"
                );
            }
        }
    }

    /// The leaf where the key is, if it is anywhere.
    fn leaf_of(&self, key: &[u8]) -> usize {
        let equal = self.separator_abbrevs.search(key);
        equal.start + self.separators[equal].partition_point(|separator| &**separator <= key)
    }

    /// Notes the low of a new leaf, which is not the first.
    fn insert_separator(&mut self, leaf: usize, separator: &[u8]) {
        self.separator_abbrevs
            .insert(leaf - 1, separator, |number| &self.separators[number]);
        self.separators.insert(leaf - 1, separator.into());
    }

    /// Makes room in a full leaf; returns the new place for the key.
    fn split(&mut self, arena: &Arena, position: IndexPosition, key: &[u8]) -> IndexPosition {
        let IndexPosition { leaf, row } = position;
        let at_end = leaf + 1 == self.leaves.len() && row == LEAF_KEYS_MAX;
        if at_end {
            // Keys that come in order fill their leaves.
            self.leaves[leaf].shrink();
            self.insert_separator(leaf + 1, key);
            self.leaves.push(Leaf::default());
            self.live.push(0);
            return IndexPosition {
                leaf: leaf + 1,
                row: 0,
            };
        }
        let middle = LEAF_KEYS_MAX / 2;
        let right = self.leaves[leaf].rows.split_off(middle);
        let left = std::mem::take(&mut self.leaves[leaf].rows);
        self.insert_separator(leaf + 1, arena.key(right[0]));
        self.live[leaf] = count_live(&left);
        self.live.insert(leaf + 1, count_live(&right));
        self.leaves[leaf] = Leaf::build(arena, left);
        self.leaves.insert(leaf + 1, Leaf::build(arena, right));
        // A key right between the halves must go below the right one's low, hence to the left.
        if row <= middle {
            position
        } else {
            IndexPosition {
                leaf: leaf + 1,
                row: row - middle,
            }
        }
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

    /// The same of rows whose heads tell enough of most keys.
    fn from_sorted(arena: &Arena, part: &[SortableRow], prefix_len: usize) -> Self {
        let rows: Vec<_> = part.iter().map(|sortable| sortable.row).collect();
        let [first, .., last] = &rows[..] else {
            return Self::build(arena, rows);
        };
        let prefix = abbreviated_keys::common_prefix(arena.key(*first), arena.key(*last));
        // A key that is shorter than the prefix of the others has none of it.
        let skipped = prefix.len().checked_sub(prefix_len).filter(|len| *len <= 8);
        let Some(skipped) = skipped else {
            return Self::build(arena, rows);
        };
        let shift = 64 - 8 * skipped;
        let abbrevs = part
            .iter()
            .map(|sortable| (sortable.abbrev >> shift) as u64);
        Self {
            abbrevs: AbbreviatedKeys::from_parts(prefix, abbrevs.collect()),
            main_max: part.iter().map(|sortable| sortable.main).max().unwrap_or(0),
            rows,
        }
    }

    fn find(&self, arena: &Arena, key: &[u8]) -> Result<usize, usize> {
        let equal = self.abbrevs.search(key);
        let start = equal.start;
        match self.rows[equal].binary_search_by(|row| arena.key(*row).cmp(key)) {
            Ok(row) => Ok(start + row),
            Err(row) => Err(start + row),
        }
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
