//! Rebuilds a damaged checkpoint with rows from the checkpoints of other members.

use std::collections::BTreeMap;
use std::ops::{Bound, Range, RangeBounds as _};

use bytes::Bytes;

use super::Doubt;
use crate::files::checkpoint::bolt::{Bucket, Database, Item};
use crate::files::checkpoint::{self, Contents, DatabaseError};
use crate::maintenance::offline::{KEY, key_of};
use crate::store::mvcc::{self, Row};

/// A row's (main, sub) revision.
type Position = (i64, i64);

/// An interval between verified rows, in which rows can be wrong or missing.
type Gap = (Bound<Position>, Bound<Position>);

/// The readable parts of one checkpoint.
pub(super) struct Scanned {
    /// All state except the rows, unless it cannot be decoded.
    pub(super) contents: Result<Contents, DatabaseError>,
    pub(super) stored_sum: Option<u32>,
    pub(super) damaged: Vec<Range<usize>>,
    pub(super) is_metadata_verified: bool,
    file: Bytes,
    /// The bucket of the rows. They are read again for each pass, to keep them out of memory.
    keys: Option<Bucket>,
}

impl Scanned {
    pub(super) fn read(file: &Bytes) -> Result<Self, DatabaseError> {
        let database = Database::open(file.clone())?;
        let mut scanned = Self {
            contents: checkpoint::load_unchecked(file.clone()).map(|it| it.contents),
            stored_sum: database.stored_sum(),
            damaged: database.unverified_ranges(),
            is_metadata_verified: true,
            file: file.clone(),
            keys: None,
        };
        for item in items(file, &scanned.damaged.clone(), &database.root()) {
            scanned.is_metadata_verified &= matches!(item, Some((_, true)));
            match item {
                Some((Item::Bucket(bucket), _)) if bucket.name() == KEY => {
                    scanned.keys = Some(bucket);
                }
                Some((Item::Bucket(bucket), _)) => {
                    let mut items = items(file, &scanned.damaged, &bucket);
                    scanned.is_metadata_verified &= items.all(|it| matches!(it, Some((_, true))));
                }
                _ => {}
            }
        }
        Ok(scanned)
    }

    /// Iterates over the rows, each with whether a checksum covers it, and `None` for an unreadable
    /// one. The verified rows ascend.
    fn rows(&self) -> impl Iterator<Item = Option<(Row, bool)>> {
        let mut last = None;
        let items = self
            .keys
            .iter()
            .flat_map(|it| items(&self.file, &self.damaged, it));
        items.map(move |item| {
            let (Item::Pair { key, value }, is_verified) = item? else {
                return None;
            };
            let row = checkpoint::row(&key, value).ok()?;
            let is_usable = Some(position(&row)) > last && mvcc::is_key_value(&row.key_value);
            if is_usable && is_verified {
                last = Some(position(&row));
            }
            is_usable.then_some((row, is_verified))
        })
    }

    fn find_gaps(&self) -> Vec<Gap> {
        let (mut gaps, mut after, mut is_in_gap) = (Vec::new(), Bound::Unbounded, false);
        for row in self.rows() {
            let Some((row, true)) = row else {
                is_in_gap = true;
                continue;
            };
            let at = Bound::Excluded(position(&row));
            gaps.extend(std::mem::take(&mut is_in_gap).then_some((after, at)));
            after = at;
        }
        gaps.extend(is_in_gap.then_some((after, Bound::Unbounded)));
        gaps
    }

    /// Returns the rows that lie in one of the ascending `gaps`.
    fn rows_in(&self, gaps: &[Gap]) -> BTreeMap<Position, (Row, bool)> {
        let is_in_gap = |at: &Position| {
            let is_before = |gap: &Gap| matches!(gap.1, Bound::Excluded(end) if end <= *at);
            let gap = gaps.get(gaps.partition_point(is_before));
            gap.is_some_and(|gap| gap.contains(at))
        };
        let rows = self.rows().flatten().map(|it| (position(&it.0), it));
        rows.filter(|(at, _)| is_in_gap(at)).collect()
    }

    /// Returns the best copy in `all` of each row in this checkpoint's gaps, ascending, and the
    /// doubts that remain. `all` includes this checkpoint.
    pub(super) fn find_patches(&self, all: &[&Self]) -> (Vec<Row>, Vec<Doubt>) {
        let (mut patches, mut doubts, gaps) = (Vec::new(), Vec::new(), self.find_gaps());
        if gaps.is_empty() {
            return (patches, doubts);
        }
        let own = self.rows_in(&gaps);
        let others: Vec<_> = all.iter().map(|it| (*it, it.rows_in(&gaps))).collect();
        for gap in gaps {
            let mut copies = BTreeMap::<Position, Vec<&(Row, bool)>>::new();
            for (other, rows) in &others {
                let is_wanted = |at| own.contains_key(at) || self.must_have(other, *at, gap.1);
                for (at, copy) in rows.range(gap).filter(|it| is_wanted(it.0)) {
                    copies.entry(*at).or_default().push(copy);
                }
            }
            for copies in copies.into_values() {
                let has_twin = |row| copies.iter().filter(|it| it.0 == row).count() > 1;
                let verified = copies.iter().find(|it| it.1);
                let best = verified.or_else(|| copies.iter().find(|it| has_twin(it.0.clone())));
                let row = best.unwrap_or(&copies[0]).0.clone();
                if best.is_none() {
                    let key = key_of(&row).unwrap_or_default();
                    doubts.push(Doubt::Value {
                        key,
                        revision: row.main,
                    });
                }
                patches.push(row);
            }
        }
        (patches, doubts)
    }

    /// Merges the verified rows with the result of [`Self::find_patches`].
    pub(super) fn patched_rows(&self, patches: &[Row]) -> impl Iterator<Item = Row> {
        let verified = self.rows().flatten().filter(|it| it.1).map(|it| it.0);
        let (mut verified, mut patches) = (verified.peekable(), patches.iter().peekable());
        std::iter::from_fn(move || {
            let next = verified.peek().map(position);
            let patch = patches.next_if(|it| next.is_none_or(|next| position(it) < next));
            patch.cloned().or_else(|| verified.next())
        })
    }

    /// Returns whether the row at `at` in `other` also belongs in this checkpoint. A compacted row
    /// could bring back a deleted key, and a newer one would be applied again from the WAL.
    fn must_have(&self, other: &Self, at: Position, gap_end: Bound<Position>) -> bool {
        let (Ok(own), Ok(other)) = (&self.contents, &other.contents) else {
            return false;
        };
        let is_kept = own.scheduled_compact <= other.finished_compact
            || own.scheduled_compact.is_none_or(|it| it.0 < at.0);
        is_kept && (gap_end != Bound::Unbounded || other.consistent_index <= own.consistent_index)
    }
}

fn position(row: &Row) -> Position {
    (row.main, row.sub)
}

/// Iterates over a bucket, with `None` for an unreadable item or page. An item is verified if
/// neither its headers nor its key and value overlap a `damaged` range.
fn items(
    file: &Bytes,
    damaged: &[Range<usize>],
    bucket: &Bucket,
) -> impl Iterator<Item = Option<(Item, bool)>> {
    let mut items = bucket.items().ok();
    let unreadable = items.is_none().then_some(None);
    let readable = std::iter::from_fn(move || {
        let Ok((item, headers)) = items.as_mut()?.next_despite_damage()? else {
            return Some(None);
        };
        let (first, last) = match &item {
            Item::Pair { key, value } => (key.first(), value.last().or(key.last())),
            Item::Bucket(bucket) => (bucket.name().first(), bucket.name().last()),
        };
        let offset = |byte: Option<&u8>| file.element_offset(byte?);
        let content = offset(first).unwrap_or(0)..offset(last).unwrap_or(file.len()) + 1;
        let is_intact = |part: Range<usize>| {
            let next = damaged.get(damaged.partition_point(|it| it.end <= part.start));
            next.is_none_or(|it| it.start >= part.end)
        };
        Some(Some((item, is_intact(headers) && is_intact(content))))
    });
    // Damaged branch pages can form a cycle, and no file has more items than bytes.
    unreadable.into_iter().chain(readable.take(file.len()))
}
