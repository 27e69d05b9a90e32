//! Rows of the history that are looked at without the lock.
//!
//! What was written together lies side by side: to take hold of a thousand rows is to copy their headers and to count
//! references. A reader of everything thus hardly ever has the lock, and whoever writes does not wait for it.

use std::sync::Arc;

use bytes::Bytes;

use super::{Arena, Data, Header, Location};
use crate::mvcc::codec::Base;
use crate::mvcc::stored_record::StoredRecord;

/// Rows as they were under the lock.
#[derive(Debug)]
pub(in crate::mvcc) struct RowBatch {
    rows: Vec<Location>,
    runs: Vec<Run>,
}

/// Rows of one chunk, in the order of their slots. There may be others between them.
#[derive(Debug)]
struct Run {
    rows: usize,
    first_slot: usize,
    /// From the first row to the last.
    headers: Vec<Header>,
    bases: Vec<Option<Arc<Base>>>,
    main_base: i64,
    /// Of all those headers.
    bytes: Bytes,
    /// Where the bytes begin and the last record ends in the chunk.
    start: usize,
    end: usize,
}

/// One of them.
#[derive(Clone, Debug)]
pub(in crate::mvcc) struct BatchRow {
    pub(in crate::mvcc) location: Location,
    pub(in crate::mvcc) main: i64,
    pub(in crate::mvcc) sub: i64,
    pub(in crate::mvcc) record: StoredRecord,
}

impl Arena {
    /// Takes hold of rows.
    pub(in crate::mvcc) fn read_batch(&self, rows: Vec<Location>) -> RowBatch {
        let follows = |one: &Location, next: &Location| {
            one.chunk() == next.chunk() && one.slot() < next.slot()
        };
        let runs = rows.chunk_by(follows).map(|run| self.run(run)).collect();
        RowBatch { rows, runs }
    }

    fn run(&self, rows: &[Location]) -> Run {
        let (first, last) = (rows[0], rows[rows.len() - 1]);
        let chunk = self.chunk(first);
        let (start, end) = (
            chunk.range(first.slot()).start,
            chunk.range(last.slot()).end,
        );
        let bases = chunk.bases.iter().take(last.slot() + 1).skip(first.slot());
        Run {
            bases: bases.cloned().collect(),
            rows: rows.len(),
            first_slot: first.slot(),
            headers: chunk.headers[first.slot()..=last.slot()].to_vec(),
            main_base: chunk.main_base,
            bytes: match &chunk.data {
                Data::Filling(bytes) => Bytes::copy_from_slice(&bytes[start..end]),
                Data::Frozen(bytes) => bytes.slice(start..end),
            },
            start,
            end,
        }
    }
}

impl RowBatch {
    /// Whether there are none.
    pub(in crate::mvcc) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// All of them, in their order.
    pub(in crate::mvcc) fn rows(&self) -> impl Iterator<Item = BatchRow> {
        let runs = self
            .runs
            .iter()
            .flat_map(|run| std::iter::repeat_n(run, run.rows));
        runs.zip(&self.rows)
            .map(|(run, location)| run.row(*location))
    }
}

impl Run {
    fn row(&self, location: Location) -> BatchRow {
        let at = location.slot() - self.first_slot;
        let header = &self.headers[at];
        let end = self.headers.get(at + 1).map_or(self.end, Header::offset);
        let bytes = self
            .bytes
            .slice(header.offset() - self.start..end - self.start);
        BatchRow {
            location,
            main: self.main_base + i64::from(header.main),
            sub: header.sub(),
            record: StoredRecord {
                bytes,
                base: self.bases.get(at).cloned().flatten(),
            },
        }
    }
}
