//! The arena: every row of the store, in append-only chunks.
//!
//! It owns the encoded records and, beside them, a small fixed header for each. It knows neither keys' order nor
//! which row is needed: the index and the history point into it by [`Location`], and compaction tells it what to
//! forget. Records never change; a full chunk is shared with readers as counted [`Bytes`], while records of a chunk that
//! is still filled are copied out. Once, a full chunk is replaced by a shorter one with the same records packed
//! ([`repack`]); a reader of the old one keeps it.
//!
//! ```text
//! chunk   headers  [previous, main, sub, offset] [..] [..]        16 B a row, mutable (chains are cut, rows move)
//!         bytes    KeyValue KeyValue KeyValue                      about 256 KiB, then sealed, then packed
//!         bases    for each packed row                             shared among the versions of a key
//! ```

pub(super) mod batch;
mod bit_rot;
pub(super) mod incompressible;
pub(super) mod rewrite;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use self::incompressible::OffloadQueue;
use super::codec::{Base, Dictionary};
use super::record::{self, Fields};
use super::stored_record::{self, StoredRecord};
use crate::types::Index;

/// A chunk is sealed when the next record would make it longer.
const CHUNK_BYTES: usize = if cfg!(test) { 2 << 10 } else { 256 << 10 };
/// A record this long gets a chunk of its own, so that little of a chunk is ever left unused.
pub(super) const LARGE_RECORD_BYTES: usize = if cfg!(test) { 256 } else { 32 << 10 };
/// Bits of a location that say which row of its chunk it is.
const SLOT_BITS: u32 = 10;
/// Rows of a chunk: with records of 256 bytes and more it is the bytes that fill it.
const CHUNK_ROWS_MAX: usize = 1 << SLOT_BITS;
/// The last chunk's number is part of no location but [`Location::NONE`]. That many chunks hold 512 GiB of records
/// that are short but not tiny, 64 GiB of the shortest that have a chunk of their own, or two thousand million rows.
const CHUNKS_MAX: usize = (1 << (31 - SLOT_BITS)) - 1;

const TOMBSTONE: u32 = 1 << 31;
const KEPT: u32 = 1 << 31;
const REMOVED: u32 = 1 << 31;

/// Where a row is, and whether it is a tombstone: that is asked so often that it must not cost a look at the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location(u32);

impl Location {
    /// No row.
    pub(super) const NONE: Self = Self(u32::MAX);

    fn new(chunk: usize, slot: usize, tombstone: bool) -> Self {
        assert!(
            chunk < CHUNKS_MAX,
            "the in-memory store is full: it has reached its limit of {chunk} chunks"
        );
        assert!(slot < CHUNK_ROWS_MAX, "slot {slot} of chunk {chunk}");
        let bits = (chunk as u32) << SLOT_BITS | slot as u32;
        Self(bits | if tombstone { TOMBSTONE } else { 0 })
    }

    pub(super) fn chunk(self) -> usize {
        ((self.0 & !TOMBSTONE) >> SLOT_BITS) as usize
    }

    pub(super) fn slot(self) -> usize {
        self.0 as usize % CHUNK_ROWS_MAX
    }

    pub(super) fn is_tombstone(self) -> bool {
        self.0 & TOMBSTONE != 0
    }

    pub(super) fn is_none(self) -> bool {
        self == Self::NONE
    }
}

/// Which chunk takes a row: rows that outlived a compaction stay among themselves, since they will live on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    New = 0,
    Survivors = 1,
}

#[derive(Clone, Copy, Debug)]
struct Header {
    /// The row of the same key before this one.
    previous: Location,
    /// Main revision, counted from the chunk's base.
    main: i32,
    /// Sub revision; the top bit marks a row that the running compaction keeps.
    sub: u32,
    /// Where the record begins; the top bit marks a row that the history has let go of.
    offset: u32,
}

impl Header {
    fn is_removed(&self) -> bool {
        self.offset & REMOVED != 0
    }

    fn offset(&self) -> usize {
        (self.offset & !REMOVED) as usize
    }

    fn sub(&self) -> i64 {
        i64::from(self.sub & !KEPT)
    }
}

#[derive(Debug)]
enum Data {
    Filling(Vec<u8>),
    Frozen(Bytes),
}

#[derive(Debug)]
struct Chunk {
    data: Data,
    headers: Vec<Header>,
    /// By slot; rows without one, or beyond the end, are not packed.
    bases: Vec<Option<Arc<Base>>>,
    /// Bytes of values that its rows borrow. They fill it as if they were here, where packing may bring them.
    file_backed_bytes: usize,
    /// Rows that the history still holds; at zero the chunk goes.
    rows: usize,
    /// Bytes of the rows that the running compaction keeps.
    kept_bytes: usize,
    /// The main revision of the first row.
    main_base: i64,
    main_max: i64,
    /// The entries of the log that put its first row and its last; 0 if the rows came another way.
    entries: (Index, Index),
    /// Whether it has long values that do not compress, here or in a file.
    is_incompressible: bool,
}

impl Chunk {
    fn bytes(&self) -> &[u8] {
        match &self.data {
            Data::Filling(bytes) => bytes,
            Data::Frozen(bytes) => bytes,
        }
    }

    fn base(&self, slot: usize) -> Option<&Arc<Base>> {
        self.bases.get(slot)?.as_ref()
    }

    fn range(&self, slot: usize) -> std::ops::Range<usize> {
        let end = self
            .headers
            .get(slot + 1)
            .map_or(self.bytes().len(), Header::offset);
        self.headers[slot].offset()..end
    }

    fn freeze(&mut self) {
        if let Data::Filling(bytes) = &mut self.data {
            let mut bytes = std::mem::take(bytes);
            if bytes.len() < bytes.capacity() / 8 * 7 {
                // Tiny records fill the headers first.
                bytes.shrink_to_fit();
            }
            self.data = Data::Frozen(Bytes::from(bytes));
            self.headers.shrink_to_fit();
        }
    }
}

/// All rows.
#[derive(Debug, Default)]
pub(super) struct Arena {
    /// A gone chunk leaves `None`, to be filled again.
    chunks: Vec<Option<Chunk>>,
    free_slots: Vec<usize>,
    /// The chunk of each lane that is being filled.
    filling: [Option<usize>; 2],
    /// Rows of the chunk of each lane that was filled last: its next one will have about as many.
    filled_rows: [usize; 2],
    /// Chunks that were sealed and not looked at since, oldest first, with their lengths. Some may be gone.
    compression_queue: VecDeque<(usize, usize)>,
    /// The sum of these lengths.
    backlog_bytes: usize,
    /// Sealed chunks that borrow values, likewise. They take next to no memory, so that no writer waits for them.
    file_backed_queue: VecDeque<usize>,
    /// Chunks with values in memory that a file could lend.
    offload_queue: OffloadQueue,
    /// The entry of the log that new rows come from; 0 if they do not.
    pub(super) entry: Index,
    /// What new bases are compressed with.
    pub(super) dictionary: Option<Arc<Dictionary>>,
    /// Whether any record was ever packed.
    pub(super) has_out_of_line_values: bool,
}

impl Arena {
    /// Adds a row whose record `write` appends; it is at most `len_max` bytes long.
    pub(super) fn append(
        &mut self,
        lane: Lane,
        row: NewRow,
        len_max: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Location {
        let (number, entry) = (self.chunk_for(lane, len_max, row.main), self.entry_of(lane));
        let chunk = self.chunks[number]
            .as_mut()
            .expect("the chunk being filled is there");
        let Data::Filling(bytes) = &mut chunk.data else {
            panic!("chunk {number} is sealed")
        };
        let offset = bytes.len();
        write(bytes);
        assert!(
            bytes.len() - offset <= len_max,
            "a record outgrew its chunk"
        );
        push_header(chunk, number, row, entry, offset)
    }

    /// Adds a row whose record is made. A long one gets a chunk of its own, and is not copied.
    pub(super) fn append_stored(
        &mut self,
        lane: Lane,
        row: NewRow,
        record: StoredRecord,
    ) -> Location {
        let StoredRecord { bytes, base } = record;
        let file_backed = base.as_ref().filter(|base| base.is_file_backed());
        let file_backed_bytes = file_backed.map_or(0, |base| base.value_len());
        let len = bytes.len() + file_backed_bytes;
        let is_large = len >= LARGE_RECORD_BYTES;
        let location = if is_large {
            let number = self.insert_chunk(Chunk::new(Data::Frozen(bytes), row.main));
            let entry = self.entry_of(lane);
            let chunk = self.chunks[number].as_mut().expect("just placed");
            chunk.headers.reserve_exact(1);
            push_header(chunk, number, row, entry, 0)
        } else {
            self.append(lane, row, len, |out| out.extend_from_slice(&bytes))
        };
        if base.is_some() {
            self.has_out_of_line_values = true;
            let chunk = self.chunk_mut(location);
            chunk.is_incompressible |= base.as_ref().is_some_and(|base| base.is_offloaded());
            chunk.bases.resize(location.slot(), None);
            chunk.bases.push(base);
            chunk.file_backed_bytes += file_backed_bytes;
        }
        if is_large {
            self.on_frozen(location.chunk());
        }
        location
    }

    fn entry_of(&self, lane: Lane) -> Index {
        match lane {
            Lane::New => self.entry,
            Lane::Survivors => Index(0),
        }
    }

    fn on_frozen(&mut self, number: usize) {
        let chunk = self.chunks[number].as_ref().expect("just sealed");
        if chunk.file_backed_bytes > 0 {
            return self.file_backed_queue.push_back(number);
        }
        self.compression_queue
            .push_back((number, chunk.bytes().len()));
        self.backlog_bytes += chunk.bytes().len();
    }

    fn base(&self, location: Location) -> Option<&Arc<Base>> {
        self.chunk(location).base(location.slot())
    }

    /// The record as it lies here, packed or not.
    fn stored(&self, location: Location) -> &[u8] {
        let chunk = self.chunk(location);
        &chunk.bytes()[chunk.range(location.slot())]
    }

    /// The record as a view that outlives the lock.
    pub(super) fn share(&self, location: Location) -> StoredRecord {
        let chunk = self.chunk(location);
        let range = chunk.range(location.slot());
        let bytes = match &chunk.data {
            Data::Filling(bytes) => Bytes::copy_from_slice(&bytes[range]),
            Data::Frozen(bytes) => bytes.slice(range),
        };
        let base = chunk.base(location.slot()).cloned();
        StoredRecord { bytes, base }
    }

    /// The records of many rows, which lie anywhere.
    pub(super) fn share_all(&self, rows: &[Location], records: &mut Vec<StoredRecord>) {
        if rows.len() > 1 {
            // The processor cannot fetch them side by side across the counting of references below.
            self.prefetch(rows.iter().copied());
        }
        records.extend(rows.iter().map(|row| self.share(*row)));
    }

    /// Brings the beginnings of records into the processor's cache, side by side.
    pub(super) fn prefetch(&self, rows: impl Iterator<Item = Location>) {
        let first = |row| u64::from(self.stored(row).first().copied().unwrap_or(0));
        std::hint::black_box(rows.map(first).sum::<u64>());
    }

    pub(super) fn key(&self, location: Location) -> &[u8] {
        record::key(self.stored(location))
    }

    /// The key as a view that outlives the lock.
    pub(super) fn share_key(&self, location: Location) -> Bytes {
        self.share(location).into_key()
    }

    /// The fields of a record but its value.
    pub(super) fn metadata(&self, location: Location) -> Fields {
        stored_record::fields(self.stored(location), self.base(location).is_some())
    }

    /// The length of the record.
    pub(super) fn record_len(&self, location: Location) -> usize {
        let stored = self.stored(location);
        if self.base(location).is_some() {
            stored_record::record_len(stored)
        } else {
            stored.len()
        }
    }

    /// Goes on with a CRC-32C over the record.
    pub(super) fn append_checksum(&self, crc: u32, location: Location) -> u32 {
        let stored = self.stored(location);
        if self.base(location).is_some() {
            stored_record::append_checksum(crc, stored)
        } else {
            crc32c::crc32c_append(crc, stored)
        }
    }

    pub(super) fn main(&self, location: Location) -> i64 {
        let chunk = self.chunk(location);
        chunk.main_base + i64::from(chunk.headers[location.slot()].main)
    }

    /// Main and sub revision.
    pub(super) fn revision(&self, location: Location) -> (i64, i64) {
        let chunk = self.chunk(location);
        let header = &chunk.headers[location.slot()];
        let main = chunk.main_base + i64::from(header.main);
        (main, header.sub())
    }

    pub(super) fn previous(&self, location: Location) -> Location {
        self.header(location).previous
    }

    pub(super) fn set_previous(&mut self, location: Location, previous: Location) {
        self.header_mut(location).previous = previous;
    }

    /// Marks a row as one that the running compaction keeps.
    pub(super) fn mark_kept(&mut self, location: Location) {
        let len = self.stored(location).len();
        self.header_mut(location).sub |= KEPT;
        self.chunk_mut(location).kept_bytes += len;
    }

    pub(super) fn is_kept(&self, location: Location) -> bool {
        self.header(location).sub & KEPT != 0
    }

    /// Takes the mark off a row. The chunk still counts it, or else it would look ever sparser during a sweep.
    pub(super) fn clear_kept(&mut self, location: Location) {
        self.header_mut(location).sub &= !KEPT;
    }

    /// Begins a new compaction: no chunk is known to hold kept rows.
    pub(super) fn reset_kept_bytes(&mut self) {
        for chunk in self.chunks.iter_mut().flatten() {
            chunk.kept_bytes = 0;
        }
    }

    /// Whether the chunk of this kept row holds so little besides garbage that its rows should leave it. A chunk
    /// with rows above the compaction is left alone: nothing is known about those.
    pub(super) fn is_sparse(&self, location: Location, compacted: i64) -> bool {
        let chunk = self.chunk(location);
        let is_frozen = matches!(chunk.data, Data::Frozen(_));
        is_frozen && chunk.main_max <= compacted && chunk.kept_bytes * 2 < chunk.bytes().len()
    }

    /// Copies a kept row to the survivors, as a kept one. The caller mends what points to it and removes the old one.
    pub(super) fn move_to_survivors(&mut self, old: Location, row: NewRow) -> Location {
        let moved = self.append_stored(Lane::Survivors, row, self.share(old));
        self.mark_kept(moved);
        moved
    }

    /// The history has let go of a row. With its last row a chunk goes.
    pub(super) fn remove(&mut self, location: Location) {
        let number = location.chunk();
        let chunk = self.chunk_mut(location);
        chunk.headers[location.slot()].offset |= REMOVED;
        if let Some(base) = chunk.bases.get_mut(location.slot()) {
            *base = None;
        }
        chunk.rows -= 1;
        if chunk.rows == 0 && !self.filling.contains(&Some(number)) {
            self.free_chunk(number);
        }
    }

    /// Bytes that the chunks and their bases take, garbage included. Looks at every packed row.
    pub(super) fn memory_bytes(&self) -> usize {
        let share = |base: &Arc<Base>| {
            (size_of::<Base>() + base.compressed_len()).div_ceil(Arc::strong_count(base))
        };
        let chunk_bytes = |chunk: &Chunk| {
            let data = match &chunk.data {
                Data::Filling(bytes) => bytes.capacity(),
                Data::Frozen(bytes) => bytes.len(),
            };
            data + chunk.headers.capacity() * size_of::<Header>()
                + chunk.bases.capacity() * size_of::<Option<Arc<Base>>>()
                + chunk.bases.iter().flatten().map(share).sum::<usize>()
        };
        self.chunks.iter().flatten().map(chunk_bytes).sum()
    }

    fn chunk_for(&mut self, lane: Lane, len_max: usize, main: i64) -> usize {
        if let Some(number) = self.filling[lane as usize] {
            let chunk = self.chunks[number]
                .as_mut()
                .expect("the chunk being filled is there");
            if chunk.has_capacity(len_max, main) {
                return number;
            }
            self.freeze_lane(lane);
        }
        let data = Data::Filling(Vec::with_capacity(CHUNK_BYTES.max(len_max)));
        let mut chunk = Chunk::new(data, main);
        // Allocators do not take back the rest of a list that has doubled a little too far.
        let rows = self.filled_rows[lane as usize];
        chunk.headers.reserve_exact(rows + rows / 64);
        let number = self.insert_chunk(chunk);
        self.filling[lane as usize] = Some(number);
        number
    }

    /// Seals the chunk of a lane.
    fn freeze_lane(&mut self, lane: Lane) {
        let Some(number) = self.filling[lane as usize].take() else {
            return;
        };
        let chunk = self.chunks[number]
            .as_mut()
            .expect("the chunk being filled is there");
        chunk.freeze();
        self.filled_rows[lane as usize] = chunk.headers.len();
        if chunk.rows == 0 {
            self.free_chunk(number);
        } else {
            self.on_frozen(number);
        }
    }

    fn free_chunk(&mut self, number: usize) {
        let chunk = self.chunks[number].take().expect("a chunk goes once");
        self.offload_queue.remove(chunk.entries.1, number);
        self.free_slots.push(number);
    }

    fn insert_chunk(&mut self, chunk: Chunk) -> usize {
        if let Some(number) = self.free_slots.pop() {
            self.chunks[number] = Some(chunk);
            return number;
        }
        self.chunks.push(Some(chunk));
        self.chunks.len() - 1
    }

    fn chunk(&self, location: Location) -> &Chunk {
        self.chunks[location.chunk()]
            .as_ref()
            .expect("a location points into a chunk that is there")
    }

    fn chunk_mut(&mut self, location: Location) -> &mut Chunk {
        self.chunks[location.chunk()]
            .as_mut()
            .expect("a location points into a chunk that is there")
    }

    fn header(&self, location: Location) -> &Header {
        &self.chunk(location).headers[location.slot()]
    }

    fn header_mut(&mut self, location: Location) -> &mut Header {
        &mut self.chunk_mut(location).headers[location.slot()]
    }
}

/// What a row is besides its record.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewRow {
    pub(super) previous: Location,
    pub(super) main: i64,
    pub(super) sub: i64,
    pub(super) tombstone: bool,
}

impl Chunk {
    /// An empty chunk whose first row will have this main revision.
    fn new(data: Data, main_base: i64) -> Self {
        Self {
            data,
            headers: Vec::new(),
            bases: Vec::new(),
            file_backed_bytes: 0,
            rows: 0,
            kept_bytes: 0,
            main_base,
            main_max: i64::MIN,
            entries: Default::default(),
            is_incompressible: false,
        }
    }

    /// Whether a record of at most this length may come next.
    fn has_capacity(&self, len_max: usize, main: i64) -> bool {
        self.bytes().len() + self.file_backed_bytes + len_max <= CHUNK_BYTES
            && self.headers.len() < CHUNK_ROWS_MAX
            && self.relative(main).is_some()
    }

    /// A main revision as headers hold it; `None` if it is too far from the others.
    fn relative(&self, main: i64) -> Option<i32> {
        i32::try_from(main.checked_sub(self.main_base)?).ok()
    }
}

fn push_header(
    chunk: &mut Chunk,
    number: usize,
    row: NewRow,
    entry: Index,
    offset: usize,
) -> Location {
    let sub = u32::try_from(row.sub).expect("a transaction has less than 2^31 changes");
    assert!(sub & KEPT == 0, "a transaction has less than 2^31 changes");
    let offset = u32::try_from(offset).expect("records begin in the first 256 KiB");
    let main = chunk.relative(row.main).expect("the chunk has room for it");
    let location = Location::new(number, chunk.headers.len(), row.tombstone);
    if chunk.headers.is_empty() {
        chunk.entries.0 = entry;
    }
    chunk.entries.1 = entry;
    chunk.headers.push(Header {
        previous: row.previous,
        main,
        sub,
        offset,
    });
    chunk.rows += 1;
    chunk.main_max = chunk.main_max.max(row.main);
    location
}
