//! Batches of rows (versions of keys). A batch stays readable after the store's lock is released.
//!
//! Rows with consecutive revisions are mostly adjacent in the store's reference-counted buffers. A
//! batch therefore shares those buffers, and copies only each row's small header. Creating a batch
//! is so cheap that a scan of the whole history rarely blocks the store's writer.

use std::sync::Arc;

use bytes::Bytes;

use super::{Arena, Data, Header, Location};
use crate::store::mvcc::backing_file::BackingFile;
use crate::store::mvcc::damage::DamagedValue;
use crate::store::mvcc::stored_record::{FileValue, StoredRecord};

/// A batch of history rows (stored key versions). The batch is captured while the store's lock is
/// held, and can be read after the lock is released.
#[derive(Debug)]
pub(in crate::store::mvcc) struct RowBatch {
    rows: Vec<Location>,
    runs: Vec<Run>,
}

/// Consecutive rows (key versions) of a batch that are stored in the same chunk, which is one of
/// the store's buffers. The rows are in ascending order within the chunk, but are not necessarily
/// adjacent there.
#[derive(Debug)]
struct Run {
    rows: usize,
    first_slot: usize,
    /// The row headers of a contiguous range of the chunk, from this `Run`'s first row to its last.
    /// The range can include rows that do not belong to the `Run`.
    headers: Vec<Header>,
    files: Vec<Option<Arc<BackingFile>>>,
    main_base: i64,
    /// The encoded `KeyValue`s, one for each row that `headers` describes.
    bytes: Bytes,
    /// `start..end` is the byte range of `bytes` within the chunk.
    start: usize,
    end: usize,
}

/// One row of a [`RowBatch`].
#[derive(Clone, Copy, Debug)]
pub(in crate::store::mvcc) struct BatchRow<'a> {
    pub(in crate::store::mvcc) location: Location,
    pub(in crate::store::mvcc) main: i64,
    pub(in crate::store::mvcc) sub: i64,
    /// The row's bytes in its chunk, which exclude a file-backed value.
    pub(in crate::store::mvcc) stored: &'a [u8],
    pub(in crate::store::mvcc) file: Option<&'a Arc<BackingFile>>,
    /// The buffer that contains `stored`.
    buffer: &'a Bytes,
}

impl BatchRow<'_> {
    /// Returns a handle to the row's record that outlives the batch.
    pub(in crate::store::mvcc) fn record(self) -> StoredRecord {
        StoredRecord {
            bytes: self.buffer.slice_ref(self.stored),
            file: self.file.cloned(),
        }
    }
}

impl Arena {
    /// Collects the key versions that are stored at the locations in `rows`. The returned batch can
    /// still be read after the store's lock is released.
    pub(in crate::store::mvcc) fn read_batch(&self, rows: Vec<Location>) -> RowBatch {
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
        let files = chunk.files.iter().take(last.slot() + 1).skip(first.slot());
        Run {
            files: files.cloned().collect(),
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
    /// Reads the file-backed values, and returns those that have changed on disk.
    pub(in crate::store::mvcc) fn damaged_values(&self) -> Vec<DamagedValue> {
        if self.runs.iter().all(|run| run.files.is_empty()) {
            return Vec::new();
        }
        let check =
            |row: BatchRow<'_>| Some(*FileValue::new(row.stored, row.file?).verify().err()?);
        self.rows().filter_map(check).collect()
    }

    /// Iterates over the rows (key versions), in the order in which they were passed to
    /// `Arena::read_batch`.
    pub(in crate::store::mvcc) fn rows(&self) -> impl Iterator<Item = BatchRow<'_>> {
        let runs = self
            .runs
            .iter()
            .flat_map(|run| std::iter::repeat_n(run, run.rows));
        runs.zip(&self.rows)
            .map(|(run, location)| run.row(*location))
    }
}

impl Run {
    fn row(&self, location: Location) -> BatchRow<'_> {
        let at = location.slot() - self.first_slot;
        let header = &self.headers[at];
        let end = self.headers.get(at + 1).map_or(self.end, Header::offset);
        BatchRow {
            location,
            main: self.main_base + i64::from(header.main),
            sub: header.sub(),
            stored: &self.bytes[header.offset() - self.start..end - self.start],
            file: self.files.get(at).and_then(Option::as_ref),
            buffer: &self.bytes,
        }
    }
}
