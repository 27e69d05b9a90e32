//! The revision index: all rows (versions of keys) in revision order, as a segmented array.
//!
//! Each segment is a short array of row locations, so appending never reallocates more than one
//! segment, and compaction can work one segment at a time. Segments are sorted by their first
//! revision, and can be empty while a compaction is running. Searches read only the rows'
//! revisions, never their keys or values.

use super::arena::{Arena, Location};
use super::hasher::Hasher;
use crate::primitives::sync::SMALL_SIZES;

/// The maximum number of key versions in one `Segment` of the revision index.
const SEGMENT_ROWS: usize = if SMALL_SIZES { 8 } else { 512 };

#[derive(Debug)]
struct Segment {
    /// A lower bound on the (main, sub) revision of the first row. Segments are sorted by this
    /// field.
    first: (i64, i64),
    rows: Vec<Location>,
    /// The checksum of all `rows`, if they have not changed since a compaction hashed and kept them.
    checksum: Option<Hasher>,
}

/// The locations of all rows, ordered by revision.
#[derive(Debug, Default)]
pub(super) struct History {
    segments: Vec<Segment>,
}

/// A position in the history, valid until the history changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryPosition {
    segment: usize,
    row: usize,
}

impl History {
    /// Appends a row, whose revision must be the highest so far.
    pub(super) fn push(&mut self, revision: (i64, i64), location: Location) {
        match self.segments.last_mut() {
            Some(last) if last.rows.is_empty() => {
                // The last segment is empty because compaction removed its rows or merged them into
                // an earlier segment. Its `first` revision is now out of date, so set it to that of
                // the new row.
                last.first = revision;
                last.rows.push(location);
            }
            Some(last) if last.rows.len() < SEGMENT_ROWS => {
                last.checksum = None;
                last.rows.push(location);
            }
            _ => {
                let mut rows = Vec::with_capacity(SEGMENT_ROWS);
                rows.push(location);
                self.segments.push(Segment {
                    first: revision,
                    rows,
                    checksum: None,
                });
            }
        }
    }

    /// Returns the position of the first row whose revision is at least `from`.
    pub(super) fn seek(&self, arena: &Arena, from: (i64, i64)) -> HistoryPosition {
        let segment = self.segment_of(from);
        let row = self.segments.get(segment).map_or(0, |found| {
            found
                .rows
                .partition_point(|location| arena.revision(*location) < from)
        });
        HistoryPosition { segment, row }
    }

    /// Iterates over the rows in revision order, starting at `from`.
    pub(super) fn iter(&self, from: HistoryPosition) -> impl Iterator<Item = Location> {
        let first = self
            .segments
            .get(from.segment)
            .map_or(&[][..], |segment| &segment.rows[from.row..]);
        let rest = self.segments.get(from.segment + 1..).unwrap_or(&[]);
        first
            .iter()
            .chain(rest.iter().flat_map(|segment| &segment.rows))
            .copied()
    }

    /// Returns the number of the segment that holds `revision`, or would hold it.
    fn segment_of(&self, revision: (i64, i64)) -> usize {
        let after = self.segments.partition_point(|it| it.first <= revision);
        let mut segment = after.saturating_sub(1);
        // If the segment is empty, compaction may have merged its rows into an earlier segment.
        while segment > 0 && self.segments[segment].rows.is_empty() {
            segment -= 1;
        }
        segment
    }

    /// Returns the rows of a segment, or `None` if `number` is past the last segment.
    pub(super) fn segment(&self, number: usize) -> Option<&[Location]> {
        Some(&self.segments.get(number)?.rows)
    }

    /// Returns a segment's cached checksum.
    pub(super) fn checksum(&self, number: usize) -> Option<Hasher> {
        self.segments[number].checksum
    }

    /// Drops the cached checksum that covers the row at `revision`, which is about to be removed.
    pub(super) fn forget_checksum(&mut self, revision: (i64, i64)) {
        let number = self.segment_of(revision);
        self.segments[number].checksum = None;
    }

    /// Updates the location of the row at `revision`, which compaction has moved.
    pub(super) fn replace(&mut self, arena: &Arena, revision: (i64, i64), moved: Location) {
        let HistoryPosition { segment, row } = self.seek(arena, revision);
        self.segments[segment].rows[row] = moved;
    }

    /// Removes and returns the dead rows of a segment. `checksum` is that of the remaining rows, if
    /// known.
    pub(super) fn extract(
        &mut self,
        number: usize,
        checksum: Option<Hasher>,
        is_dead: impl Fn(Location) -> bool,
    ) -> Vec<Location> {
        let segment = &mut self.segments[number];
        let dead: Vec<_> = segment.rows.extract_if(.., |row| is_dead(*row)).collect();
        if !dead.is_empty() {
            segment.rows = segment.rows.as_slice().to_vec();
        }
        segment.checksum = checksum.filter(|_| !segment.rows.is_empty());
        dead
    }

    /// Returns whether the earlier segment `target` has space for the rows of segment `number`.
    pub(super) fn can_merge(&self, number: usize, target: usize) -> bool {
        let len = |number: usize| self.segments[number].rows.len();
        target < number && len(target) + len(number) <= SEGMENT_ROWS
    }

    /// Moves the rows of segment `number` to the earlier segment `target`. All segments between the
    /// two must be empty.
    pub(super) fn merge(&mut self, number: usize, target: usize) {
        let rows = std::mem::take(&mut self.segments[number].rows);
        let checksum = self.segments[number].checksum.take();
        if rows.is_empty() {
            return;
        }
        let target = &mut self.segments[target];
        target.rows.extend(rows);
        target.checksum = target.checksum.zip(checksum).map(|(mut first, second)| {
            first.append(second);
            first
        });
    }

    /// Removes the segments that compaction has emptied.
    pub(super) fn drop_empty(&mut self) {
        self.segments.retain(|segment| !segment.rows.is_empty());
    }

    pub(super) fn row_count(&self) -> usize {
        self.segments.iter().map(|segment| segment.rows.len()).sum()
    }

    /// Returns the heap memory used by the history, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let rows: usize = self
            .segments
            .iter()
            .map(|segment| segment.rows.capacity() * size_of::<Location>())
            .sum();
        rows + self.segments.capacity() * size_of::<Segment>()
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Location> {
        self.segments.iter().flat_map(|it| &it.rows).copied()
    }

    pub(super) fn check(&self, arena: &Arena) {
        self.rows().for_each(|row| arena.check_location(row));
        assert!(
            self.rows()
                .map(|row| arena.revision(row))
                .is_sorted_by(|a, b| a < b),
            "history_ascends"
        );
        for (number, segment) in self.segments.iter().enumerate() {
            let rows = &segment.rows;
            assert!(rows.len() <= SEGMENT_ROWS, "history_segments_are_bounded");
            for row in rows.first().into_iter().chain(rows.last()) {
                assert_eq!(
                    self.segment_of(arena.revision(*row)),
                    number,
                    "seek_reaches_the_row"
                );
            }
            if let Some(cached) = segment.checksum {
                let mut fresh = Hasher::default();
                rows.iter().for_each(|row| fresh.add(arena, *row));
                assert_eq!(cached, fresh, "segment_checksum_follows_from_its_rows");
            }
        }
    }
}
