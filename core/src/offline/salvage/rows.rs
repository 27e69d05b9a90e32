//! Rebuilds a damaged checkpoint with rows from the checkpoints of other members.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::Bytes;

use super::Doubt;
use crate::checkpoint::bolt::{Bucket, Database, Item};
use crate::checkpoint::{self, Contents, DatabaseError};
use crate::mvcc::{self, Row};
use crate::offline::{KEY, key_of};

/// A row's (main, sub) revision.
type Position = (i64, i64);

/// The readable parts of one checkpoint.
pub(super) struct Scanned {
    /// All state except the rows, unless it cannot be decoded.
    pub(super) contents: Result<Contents, DatabaseError>,
    pub(super) stored_sum: Option<u32>,
    pub(super) damaged: Vec<Range<usize>>,
    pub(super) is_metadata_verified: bool,
    /// Each row, and whether a checksum covers it.
    rows: BTreeMap<Position, (Row, bool)>,
    /// The intervals between verified rows in which rows can be wrong or missing.
    gaps: Vec<(Bound<Position>, Bound<Position>)>,
}

impl Scanned {
    pub(super) fn read(file: &Bytes) -> Result<Self, DatabaseError> {
        let database = Database::open(file.clone())?;
        let mut scanned = Self {
            contents: checkpoint::load_unchecked(file.clone()).map(|it| it.contents),
            stored_sum: database.stored_sum(),
            damaged: database.unverified_ranges(),
            is_metadata_verified: true,
            rows: BTreeMap::new(),
            gaps: Vec::new(),
        };
        for item in items(file, &scanned.damaged.clone(), &database.root()) {
            scanned.is_metadata_verified &= matches!(item, Some((_, true)));
            match item {
                Some((Item::Bucket(bucket), _)) if bucket.name() == KEY => {
                    scanned.read_rows(file, &bucket)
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

    fn read_rows(&mut self, file: &Bytes, bucket: &Bucket) {
        let (mut last, mut is_in_gap) = (None, false);
        let after = |last: Option<Position>| last.map_or(Bound::Unbounded, Bound::Excluded);
        for item in items(file, &self.damaged, bucket) {
            let row = match item {
                Some((Item::Pair { key, value }, is_verified)) => {
                    checkpoint::row(&key, value).ok().zip(Some(is_verified))
                }
                _ => None,
            };
            let is_usable = |(row, _): &(Row, bool)| {
                Some((row.main, row.sub)) > last && mvcc::is_key_value(&row.key_value)
            };
            let Some((row, is_verified)) = row.filter(is_usable) else {
                is_in_gap = true;
                continue;
            };
            let position = (row.main, row.sub);
            self.rows.insert(position, (row, is_verified));
            if is_verified {
                self.gaps
                    .extend(is_in_gap.then_some((after(last), Bound::Excluded(position))));
                last = Some(position);
            }
            is_in_gap = !is_verified;
        }
        self.gaps
            .extend(is_in_gap.then_some((after(last), Bound::Unbounded)));
    }

    /// Returns this checkpoint's rows, with the best copy in `all` for each row in a gap, and the
    /// doubts that remain. `all` includes this checkpoint.
    pub(super) fn merge(&self, all: &[&Self]) -> (Vec<Row>, Vec<Doubt>) {
        let verified = self.rows.iter().filter(|(_, it)| it.1);
        let mut rows: BTreeMap<_, _> = verified.map(|(at, it)| (*at, it.0.clone())).collect();
        let mut doubts = Vec::new();
        for gap in &self.gaps {
            let mut copies = BTreeMap::<Position, Vec<&(Row, bool)>>::new();
            for other in all {
                let is_wanted =
                    |at| self.rows.contains_key(at) || self.must_have(other, *at, gap.1);
                for (at, copy) in other.rows.range(*gap).filter(|it| is_wanted(it.0)) {
                    copies.entry(*at).or_default().push(copy);
                }
            }
            for (at, copies) in copies {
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
                rows.insert(at, row);
            }
        }
        (rows.into_values().collect(), doubts)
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

/// Iterates over a bucket, with `None` for an unreadable item or page. An item is verified if no
/// byte from the start of its page to its own end is in a `damaged` range.
fn items(
    file: &Bytes,
    damaged: &[Range<usize>],
    bucket: &Bucket,
) -> impl Iterator<Item = Option<(Item, bool)>> {
    let mut items = bucket.items().ok();
    let unreadable = items.is_none().then_some(None);
    let readable = std::iter::from_fn(move || {
        let Ok((item, start)) = items.as_mut()?.next_despite_damage()? else {
            return Some(None);
        };
        let last = match &item {
            Item::Pair { key, value } => value.last().or(key.last()),
            Item::Bucket(bucket) => bucket.name().last(),
        };
        let last = last
            .and_then(|it| file.element_offset(it))
            .unwrap_or(file.len());
        let next_damage = damaged.get(damaged.partition_point(|it| it.end <= start));
        Some(Some((item, next_damage.is_none_or(|it| it.start > last))))
    });
    // Damaged branch pages can form a cycle, and no file has more items than bytes.
    unreadable.into_iter().chain(readable.take(file.len()))
}
