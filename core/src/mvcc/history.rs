//! The revision index: all rows (versions of keys) in revision order, as a segmented array.
//!
//! Each segment is a short array of row locations, so appending never reallocates more than one
//! segment, and compaction can work one segment at a time. Segments are sorted by their first
//! revision, and can be empty while a compaction is running. Searches read only the rows'
//! revisions, never their keys or values.

use super::arena::{Arena, Location};

/// The maximum number of key versions in one `Segment` of the revision index.
const SEGMENT_ROWS: usize = if cfg!(test) { 8 } else { 512 };

#[derive(Debug)]
struct Segment {
    /// A lower bound on the (main, sub) revision of the first row. Segments are sorted by this
    /// field.
    first: (i64, i64),
    rows: Vec<Location>,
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
            Some(last) if last.rows.len() < SEGMENT_ROWS => last.rows.push(location),
            _ => {
                let mut rows = Vec::with_capacity(SEGMENT_ROWS);
                rows.push(location);
                self.segments.push(Segment {
                    first: revision,
                    rows,
                });
            }
        }
    }

    /// Returns the position of the first row whose revision is at least `from`.
    pub(super) fn seek(&self, arena: &Arena, from: (i64, i64)) -> HistoryPosition {
        let mut segment = self
            .segments
            .partition_point(|segment| segment.first <= from)
            .saturating_sub(1);
        // If the segment is empty, compaction may have merged its rows into an earlier segment.
        // Search the nearest earlier segment that has rows instead.
        while segment > 0 && self.segments[segment].rows.is_empty() {
            segment -= 1;
        }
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

    pub(super) fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the locations of the rows (key versions) in segment `number`. A segment is a
    /// consecutive part of the in-memory history.
    pub(super) fn segment(&self, number: usize) -> &[Location] {
        &self.segments[number].rows
    }

    /// Updates the location of a row that compaction has moved.
    pub(super) fn set(&mut self, segment: usize, number: usize, row: Location) {
        self.segments[segment].rows[number] = row;
    }

    /// Shrinks segment `number` to `rows`, the rows that survive compaction.
    ///
    /// If the earlier segment `target` has space for all of `rows`, the rows move there and segment
    /// `number` becomes empty. All segments between the two must be empty. Returns the index of the
    /// segment that now holds `rows`.
    pub(super) fn shrink(&mut self, number: usize, target: usize, rows: Vec<Location>) -> usize {
        assert!(
            target <= number && rows.len() <= self.segments[number].rows.len(),
            "a sweep never adds rows or moves them forward"
        );
        if target < number && self.segments[target].rows.len() + rows.len() <= SEGMENT_ROWS {
            self.segments[target].rows.extend_from_slice(&rows);
            self.segments[number].rows = Vec::new();
            return target;
        }
        if rows.len() < self.segments[number].rows.len() {
            self.segments[number].rows = rows;
        } else {
            self.segments[number].rows.copy_from_slice(&rows);
        }
        number
    }

    /// Removes the segments that compaction has emptied.
    pub(super) fn drop_empty(&mut self) {
        self.segments.retain(|segment| !segment.rows.is_empty());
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
}
