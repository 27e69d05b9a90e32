//! An index that finds the intervals that contain a point.
//!
//! As in a segment tree, an interval is split into aligned blocks whose lengths are powers of two.
//! An interval therefore takes logarithmic space, and a point is in one block of each length.

use std::collections::{BTreeSet, HashMap};
use std::ops::{Range, RangeInclusive};

/// The points that share all but their lowest `level` bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Block {
    level: u32,
    prefix: i64,
}

/// A range of key IDs or of revisions.
pub(super) trait Interval {
    fn points(self) -> RangeInclusive<i64>;
}

/// A set of items, each of which belongs to one or more intervals.
#[derive(Debug)]
pub(super) struct IntervalIndex<T> {
    blocks: HashMap<Block, BTreeSet<T>>,
    /// The number of levels in use, so that a lookup can skip the higher ones.
    levels: u32,
}

impl<T> Default for IntervalIndex<T> {
    fn default() -> Self {
        Self {
            blocks: HashMap::new(),
            levels: 0,
        }
    }
}

impl Interval for Range<u32> {
    fn points(self) -> RangeInclusive<i64> {
        i64::from(self.start)..=i64::from(self.end) - 1
    }
}

impl Interval for RangeInclusive<i64> {
    fn points(self) -> Self {
        self
    }
}

impl Block {
    fn containing(point: i64, level: u32) -> Self {
        let prefix = point >> level;
        Self { level, prefix }
    }
}

impl<T: Copy + Ord> IntervalIndex<T> {
    pub(super) fn insert(&mut self, interval: impl Interval, item: T) {
        for block in split(interval) {
            self.levels = self.levels.max(block.level + 1);
            self.blocks.entry(block).or_default().insert(item);
        }
    }

    /// Undoes an [`insert`](Self::insert) with the same arguments.
    pub(super) fn remove(&mut self, interval: impl Interval, item: T) {
        for block in split(interval) {
            self.blocks.entry(block).or_default().remove(&item);
        }
    }

    /// Returns sets whose union holds the items of every interval that contains `point`.
    pub(super) fn at(&self, point: impl Into<i64>) -> impl Iterator<Item = &BTreeSet<T>> {
        let point = point.into();
        (0..self.levels).filter_map(move |level| self.blocks.get(&Block::containing(point, level)))
    }
}

fn split(interval: impl Interval) -> impl Iterator<Item = Block> {
    let (first, last) = interval.points().into_inner();
    let mut next = Some(first);
    std::iter::from_fn(move || {
        let start = next.filter(|it| *it <= last)?;
        let length = last.abs_diff(start).saturating_add(1);
        let level = start.trailing_zeros().min(length.ilog2());
        next = start.checked_add_unsigned(1 << level);
        Some(Block::containing(start, level))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_takes_logarithmic_space() {
        let mut index = IntervalIndex::default();
        index.insert(1..(1_u32 << 16) - 1, ());
        assert_eq!(index.blocks.len(), 30);
    }

    #[test]
    fn finds_an_interval_from_exactly_its_points() {
        let points = [i64::MIN, i64::MIN + 1, i64::MAX - 1, i64::MAX];
        let points: Vec<i64> = points.into_iter().chain(-9..18).collect();
        for &start in &points {
            for &end in &points {
                let mut index = IntervalIndex::default();
                index.insert(start..=end, ());
                for &point in &points {
                    let expected = usize::from((start..=end).contains(&point));
                    let found = index.at(point).flatten().count();
                    assert_eq!(found, expected, "{point} in {start}..={end}");
                }
                index.remove(start..=end, ());
                assert!(index.blocks.values().all(BTreeSet::is_empty));
            }
        }
    }
}
