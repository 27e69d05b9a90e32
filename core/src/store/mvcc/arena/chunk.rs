//! One chunk of the arena that stores all versions of keys. A chunk has a buffer of records
//! (encoded `KeyValue`s) and a fixed-size header for each record.

use std::sync::Arc;

use bytes::Bytes;

use super::{CHUNK_BYTES, CHUNK_ROWS_MAX, Location, NewRow, SAMPLE_INTERVAL};
use crate::primitives::types::Index;
use crate::store::mvcc::backing_file::BackingFile;
use crate::store::mvcc::stored_record::value_len;
use crate::store::mvcc::usage::{SizeClass, Tier, ValueUsage};

#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) data: Data,
    pub(super) headers: Vec<Header>,
    /// The file that holds each row's value. If the element is `None` or missing, `data` holds it.
    pub(super) files: Vec<Option<Arc<BackingFile>>>,
    /// The size of the file-backed values that were appended. They count toward the capacity,
    /// because they may be copied into the chunk later.
    pub(super) file_backed_bytes: usize,
    /// The number of rows (versions of keys) in the chunk that have not been removed. The chunk is
    /// freed when this count reaches zero.
    pub(super) rows: usize,
    /// The revision of the chunk's first row. This is the main part of etcd's (main, sub) revision
    /// pair.
    pub(super) main_base: i64,
    pub(super) main_max: i64,
    /// The range of the Raft entries that wrote the rows. Rows from a checkpoint count as entry 0.
    pub(super) entries: (Index, Index),
    /// The result of [`Self::count_values`] when the chunk was frozen or last rewritten.
    pub(super) usage: ValueUsage,
}

impl Chunk {
    /// Creates a chunk without rows. `main_base` is the main revision of its first row.
    pub(super) fn new(data: Data, main_base: i64) -> Self {
        Self {
            data,
            headers: Vec::new(),
            files: Vec::new(),
            file_backed_bytes: 0,
            rows: 0,
            main_base,
            main_max: i64::MIN,
            entries: Default::default(),
            usage: ValueUsage::default(),
        }
    }

    /// Returns whether the chunk can take another row of up to `len_max` bytes at revision `main`.
    pub(super) fn has_capacity(&self, len_max: usize, main: i64) -> bool {
        self.bytes().len() + self.file_backed_bytes + len_max <= CHUNK_BYTES.get()
            && self.headers.len() < CHUNK_ROWS_MAX
            && self.relative(main).is_some()
    }

    /// Returns the offset of the revision `main` from the chunk's first revision, `main_base`. Row
    /// headers store this offset in 32 bits, so returns `None` if it does not fit.
    fn relative(&self, main: i64) -> Option<i32> {
        i32::try_from(main.checked_sub(self.main_base)?).ok()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match &self.data {
            Data::Filling(bytes) => bytes,
            Data::Frozen(bytes) => bytes,
        }
    }

    pub(super) fn file(&self, slot: usize) -> Option<&Arc<BackingFile>> {
        self.files.get(slot)?.as_ref()
    }

    pub(super) fn range(&self, slot: usize) -> std::ops::Range<usize> {
        let end = self
            .headers
            .get(slot + 1)
            .map_or(self.bytes().len(), Header::offset);
        self.headers[slot].offset()..end
    }

    pub(super) fn count_values(&self) -> ValueUsage {
        let mut usage = ValueUsage::default();
        for slot in (0..self.headers.len()).filter(|slot| !self.headers[*slot].is_removed()) {
            let len = value_len(&self.bytes()[self.range(slot)]);
            let tier = self.file(slot).map_or(Tier::Memory, |_| Tier::File);
            *usage.get_mut(tier, SizeClass::of(len)) += len;
        }
        usage
    }

    pub(super) fn freeze(&mut self) {
        if let Data::Filling(bytes) = &mut self.data {
            let mut bytes = std::mem::take(bytes);
            if bytes.len() < bytes.capacity() / 8 * 7 {
                // Free the unused capacity. With tiny records, a chunk reaches its row limit long
                // before its buffer is full.
                bytes.shrink_to_fit();
            }
            self.data = Data::Frozen(Bytes::from(bytes));
            self.headers.shrink_to_fit();
            self.files = self.files.drain(..).collect();
        }
    }
}

pub(super) fn push_header(
    chunk: &mut Chunk,
    number: usize,
    row: NewRow,
    depth: u32,
    (first, last): (Index, Index),
    offset: usize,
) -> Location {
    let sub = u32::try_from(row.sub).expect("a transaction has less than 2^31 changes");
    assert!(sub & DEAD == 0, "a transaction has less than 2^31 changes");
    let offset = Header::checked_offset(offset).expect("records begin in the first 256 KiB");
    let tombstone = if row.tombstone { TOMBSTONE } else { 0 };
    let main = chunk.relative(row.main).expect("checked by `has_capacity`");
    let location = Location::new(number, chunk.headers.len(), row.tombstone);
    if chunk.headers.is_empty() {
        chunk.entries.0 = first;
    }
    chunk.entries = (chunk.entries.0.min(first), chunk.entries.1.max(last));
    chunk.headers.push(Header {
        previous: row.previous,
        main,
        sub,
        packed: tombstone | depth << DEPTH_SHIFT | offset,
    });
    chunk.rows += 1;
    chunk.main_max = chunk.main_max.max(row.main);
    location
}

#[derive(Debug)]
pub(super) enum Data {
    Filling(Vec<u8>),
    Frozen(Bytes),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    /// The previous version of the same key, or [`Location::NONE`].
    pub(super) previous: Location,
    /// The main revision, relative to the chunk's `main_base`.
    pub(super) main: i32,
    /// The sub revision, and the flag [`DEAD`].
    sub: u32,
    /// From the top bit down: the flags [`REMOVED`] and [`TOMBSTONE`], the depth, and the record's
    /// byte offset in the chunk.
    packed: u32,
}

/// The current compaction has unlinked the row and will remove it.
const DEAD: u32 = 1 << 31;
/// Compaction has removed the row.
const REMOVED: u32 = 1 << 31;
const TOMBSTONE: u32 = 1 << 30;
const DEPTH_SHIFT: u32 = 26;
const DEPTH_MASK: u32 = 0xf << DEPTH_SHIFT;
const OFFSET_MASK: u32 = (1 << DEPTH_SHIFT) - 1;
const _: () = assert!(SAMPLE_INTERVAL - 1 <= DEPTH_MASK >> DEPTH_SHIFT);

impl Header {
    /// Returns `offset` if a header can store it.
    pub(super) fn checked_offset(offset: usize) -> Option<u32> {
        u32::try_from(offset).ok().filter(|it| *it <= OFFSET_MASK)
    }

    pub(super) fn offset(&self) -> usize {
        (self.packed & OFFSET_MASK) as usize
    }

    /// Sets an offset that [`Self::checked_offset`] has returned.
    pub(super) fn set_offset(&mut self, offset: u32) {
        self.packed = self.packed & !OFFSET_MASK | offset;
    }

    /// Returns the row's position among its key's rows, counted from 1, modulo [`SAMPLE_INTERVAL`].
    pub(super) fn depth(&self) -> u32 {
        (self.packed & DEPTH_MASK) >> DEPTH_SHIFT
    }

    pub(super) fn set_depth(&mut self, depth: u32) {
        self.packed = self.packed & !DEPTH_MASK | depth << DEPTH_SHIFT;
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.packed & TOMBSTONE != 0
    }

    pub(super) fn is_removed(&self) -> bool {
        self.packed & REMOVED != 0
    }

    pub(super) fn mark_removed(&mut self) {
        self.packed |= REMOVED;
    }

    pub(super) fn is_dead(&self) -> bool {
        self.sub & DEAD != 0
    }

    pub(super) fn mark_dead(&mut self) {
        self.sub |= DEAD;
    }

    pub(super) fn sub(&self) -> i64 {
        i64::from(self.sub & !DEAD)
    }
}
