//! Arena allocator that stores all rows (versions of keys) in append-only chunks.
//!
//! A chunk holds about 256 KiB of *records*. A record is the encoded `KeyValue` of one row. For
//! each record, the chunk also has a mutable 16-byte header with the revision, the record's offset
//! and a link to the key's previous row. A file-backed value is left out of its record (see
//! `stored_record`). The key index and the revision history refer to rows by
//! [`Location`]. Compaction decides which rows to remove.
//!
//! Records are immutable. While a chunk is still being filled, readers copy records out of it. A
//! full chunk is *frozen*, and readers share its buffer as reference-counted [`Bytes`].
//!
//! Moving values between memory and files gives a frozen chunk a new buffer; see [`rewrite`].
//! Existing readers keep the old buffer.

pub(super) mod batch;
mod bit_rot;
mod check;
mod chunk;
mod queues;
pub(super) mod rewrite;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use self::chunk::{Chunk, Data, Header, push_header};
use self::queues::Queues;
use super::backing_file::BackingFile;
use super::record::{self, Fields};
use super::stored_record::{self, StoredRecord, Stub};
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;
use crate::primitives::types::Index;

/// The capacity of a chunk. When the next record does not fit, the chunk is *frozen*: it becomes
/// immutable, and a new chunk is started.
const CHUNK_BYTES: Size = Size::new(
    "arena chunk bytes",
    if SMALL_SIZES { 2 << 10 } else { 256 << 10 },
)
.at_least(256);
/// A record of at least this size gets a chunk of its own. This limits the space that is wasted at
/// the end of a shared chunk when the next record does not fit.
pub(super) const LARGE_RECORD_BYTES: usize = if SMALL_SIZES { 256 } else { 32 << 10 };
/// The number of low bits in a [`Location`] that select the row within its chunk.
const SLOT_BITS: u32 = 10;
/// The maximum number of rows (key versions) in a chunk. If the rows are 256 bytes or larger, the
/// chunk reaches its size limit, [`CHUNK_BYTES`], first.
const CHUNK_ROWS_MAX: usize = 1 << SLOT_BITS;
/// The maximum number of chunks. The highest chunk number is reserved for [`Location::NONE`].
///
/// As a result, the store can hold at most two billion key versions and 512 GiB. In the worst case,
/// it can hold only 64 GiB. That happens if every record is exactly [`LARGE_RECORD_BYTES`] long,
/// because each such record occupies a chunk of its own.
const CHUNKS_MAX: usize = (1 << (31 - SLOT_BITS)) - 1;

/// One in this many versions of a key is a sample; see `versions`. A lookup follows fewer than
/// twice this many links.
pub(super) const SAMPLE_INTERVAL: u32 = if SMALL_SIZES { 4 } else { 16 };

const TOMBSTONE: u32 = 1 << 31;

/// A 32-bit reference to a row (one version of a key). It holds a tombstone flag, a chunk number
/// and the row's index within the chunk (its *slot*). The tombstone flag is checked very often, so
/// it is stored here, where a check does not need to read the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location(u32);

impl Location {
    /// A location that refers to no row. Its tombstone flag is set, so it reads as a deleted key.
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

/// Selects the chunk (buffer) to which a row (one version of a key) is added. Two chunks are open
/// at a time: one for new rows, and one for rows that survived a compaction. As in a generational
/// garbage collector, the survivors are kept separate because they are likely to be long-lived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    New = 0,
    Survivors = 1,
}

/// An arena allocator that holds every stored version of every key. Each version is called a row.
#[derive(Debug, Default)]
pub(super) struct Arena {
    /// The chunks by number. A freed chunk leaves `None`, and its number goes to `free_numbers` for
    /// reuse.
    chunks: Vec<Option<Chunk>>,
    free_numbers: Vec<usize>,
    /// The index in `chunks` of the chunk that is currently being filled, for each of the two
    /// [`Lane`]s. One lane stores newly written rows. The other stores rows that survived a
    /// compaction.
    filling: [Option<usize>; 2],
    /// For each [`Lane`], the number of rows in the last chunk that was filled. One lane holds new
    /// rows, and the other holds rows that survived a compaction. A new chunk preallocates about as
    /// many row headers as the previous chunk of its lane had.
    filled_rows: [usize; 2],
    queues: Queues,
    /// The chunks that have lost rows, and that compaction has yet to consider for evacuation.
    thinned: BTreeSet<usize>,
    /// The index of the Raft entry that is being applied, or 0 if there is none. New rows (key
    /// versions) are recorded as coming from this entry.
    pub(super) entry: Index,
    /// The entries of the chunk that compaction is copying rows from.
    survivor_entries: (Index, Index),
    /// Whether any value has ever been file-backed.
    pub(super) has_out_of_line_values: bool,
}

impl Arena {
    /// Appends a row (one version of a key). `write` must append the row's encoded `KeyValue` to
    /// the buffer that it is given, and must not write more than `len_max` bytes.
    pub(super) fn append(
        &mut self,
        lane: Lane,
        row: NewRow,
        len_max: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Location {
        let (number, entries) = (
            self.chunk_for(lane, len_max, row.main),
            self.entries_of(lane),
        );
        let depth = self.depth_after(row.previous);
        let chunk = allocated(self.chunks[number].as_mut());
        let Data::Filling(bytes) = &mut chunk.data else {
            panic!("chunk {number} is frozen")
        };
        let offset = bytes.len();
        write(bytes);
        assert!(
            bytes.len() - offset <= len_max,
            "the record is at most `len_max` bytes long"
        );
        push_header(chunk, number, row, depth, entries, offset)
    }

    /// Appends a row (one version of a key). `record` holds the row's already encoded bytes. A
    /// small record is copied into a chunk (a block of memory) that it shares with other records. A
    /// large record is not copied: its buffer becomes a new chunk.
    pub(super) fn append_stored(
        &mut self,
        lane: Lane,
        row: NewRow,
        record: StoredRecord,
    ) -> Location {
        let StoredRecord { bytes, file } = record;
        let file_backed_bytes = file
            .as_ref()
            .map_or(0, |_| stored_record::value_len(&bytes));
        let len = bytes.len() + file_backed_bytes;
        let is_large = len >= LARGE_RECORD_BYTES;
        let location = if is_large {
            let number = self.insert_chunk(Chunk::new(Data::Frozen(bytes), row.main));
            let (depth, entries) = (self.depth_after(row.previous), self.entries_of(lane));
            let chunk = allocated(self.chunks[number].as_mut());
            chunk.headers.reserve_exact(1);
            push_header(chunk, number, row, depth, entries, 0)
        } else {
            self.append(lane, row, len, |out| out.extend_from_slice(&bytes))
        };
        if file.is_some() {
            self.has_out_of_line_values = true;
            let chunk = self.chunk_mut(location);
            chunk.files.resize(location.slot(), None);
            chunk.files.push(file);
            chunk.file_backed_bytes += file_backed_bytes;
        }
        if is_large {
            self.register(location.chunk());
        }
        location
    }

    fn entries_of(&self, lane: Lane) -> (Index, Index) {
        match lane {
            Lane::New => (self.entry, self.entry),
            Lane::Survivors => self.survivor_entries,
        }
    }

    fn file(&self, location: Location) -> Option<&Arc<BackingFile>> {
        self.chunk(location).file(location.slot())
    }

    pub(super) fn is_file_backed(&self, location: Location) -> bool {
        self.file(location).is_some()
    }

    /// Returns the row's record, or its stub if the value is file-backed.
    fn stored(&self, location: Location) -> &[u8] {
        let chunk = self.chunk(location);
        &chunk.bytes()[chunk.range(location.slot())]
    }

    /// Returns an owned handle to the record (encoded `KeyValue`) at `location`. The handle stays
    /// valid after the store's lock is released.
    pub(super) fn share(&self, location: Location) -> StoredRecord {
        let chunk = self.chunk(location);
        let range = chunk.range(location.slot());
        let bytes = match &chunk.data {
            Data::Filling(bytes) => Bytes::copy_from_slice(&bytes[range]),
            Data::Frozen(bytes) => bytes.slice(range),
        };
        let file = chunk.file(location.slot()).cloned();
        StoredRecord { bytes, file }
    }

    /// Appends the encoded `KeyValue` at each location in `rows` to `records`. Each `StoredRecord`
    /// is an owned handle, so it does not borrow from `self`.
    pub(super) fn share_all(&self, rows: &[Location], records: &mut Vec<StoredRecord>) {
        if rows.len() > 1 {
            // Load all rows into the CPU cache first. In the loop below, the atomic reference count
            // updates would keep the CPU from overlapping the cache misses.
            self.prefetch(rows.iter().copied());
        }
        records.extend(rows.iter().map(|row| self.share(*row)));
    }

    /// Prefetches the start of each row's record into the CPU cache. The loads do not depend on
    /// each other, so the CPU can overlap their cache misses.
    pub(super) fn prefetch(&self, rows: impl Iterator<Item = Location>) {
        let first = |row| u64::from(self.stored(row).first().copied().unwrap_or(0));
        std::hint::black_box(rows.map(first).sum::<u64>());
    }

    pub(super) fn key(&self, location: Location) -> &[u8] {
        record::key(self.stored(location))
    }

    /// Returns the key of the version stored at `location`. The returned `Bytes` stay valid after
    /// the store's lock is released.
    pub(super) fn share_key(&self, location: Location) -> Bytes {
        self.share(location).into_key()
    }

    /// Parses the row's revisions, version and lease.
    pub(super) fn metadata(&self, location: Location) -> Fields {
        stored_record::fields(self.stored(location), self.file(location).is_some())
    }

    /// Returns the length of the encoded `KeyValue` at `location`, including its value.
    pub(super) fn record_len(&self, location: Location) -> usize {
        let stored = self.stored(location);
        if self.file(location).is_some() {
            Stub::parse(stored).record_len()
        } else {
            stored.len()
        }
    }

    /// Extends `crc` with the CRC-32C of the key version at `location`. The CRC covers the original
    /// encoded `KeyValue`, even if the value is file-backed.
    pub(super) fn append_checksum(&self, crc: u32, location: Location) -> u32 {
        let stored = self.stored(location);
        if self.file(location).is_some() {
            Stub::parse(stored).append_checksum(crc)
        } else {
            crc32c::crc32c_append(crc, stored)
        }
    }

    pub(super) fn main(&self, location: Location) -> i64 {
        let chunk = self.chunk(location);
        chunk.main_base + i64::from(chunk.headers[location.slot()].main)
    }

    /// Returns the row's (main, sub) revision.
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

    /// Links the newest row of a key to its predecessor, when rows are bulk-loaded.
    pub(super) fn link(&mut self, location: Location, previous: Location) {
        let depth = self.depth_after(previous);
        let header = self.header_mut(location);
        header.previous = previous;
        header.set_depth(depth);
    }

    /// Returns the depth (see [`Header::depth`]) of a row that follows `previous`.
    fn depth_after(&self, previous: Location) -> u32 {
        if previous.is_none() {
            return 1;
        }
        (self.header(previous).depth() + 1) % SAMPLE_INTERVAL
    }

    /// Returns whether the row is one of its key's samples; see `versions`.
    pub(super) fn is_sample(&self, location: Location) -> bool {
        self.header(location).depth() == 0
    }

    /// Flags a row that the current compaction will remove.
    pub(super) fn mark_dead(&mut self, location: Location) {
        self.header_mut(location).mark_dead();
    }

    pub(super) fn is_dead(&self, location: Location) -> bool {
        self.header(location).is_dead()
    }

    /// Returns the lowest chunk number, starting at `from`, whose chunk has lost rows since
    /// [`Self::rows_to_evacuate`] last decided about it.
    pub(super) fn next_thinned_chunk(&self, from: usize) -> Option<usize> {
        self.thinned.range(from..).next().copied()
    }

    /// Returns the remaining rows of a chunk if they take up less than half of it. Moving them
    /// elsewhere frees the chunk.
    ///
    /// The decision is left to a later compaction if the chunk is still being filled or has rows
    /// above `compacted`.
    pub(super) fn rows_to_evacuate(&mut self, number: usize, compacted: i64) -> Vec<Location> {
        let chunk = allocated(self.chunks[number].as_ref());
        if matches!(chunk.data, Data::Filling(_)) || chunk.main_max > compacted {
            return Vec::new();
        }
        self.thinned.remove(&number);
        let slots = || (0..chunk.headers.len()).filter(|slot| !chunk.headers[*slot].is_removed());
        let used_bytes: usize = slots().map(|slot| chunk.range(slot).len()).sum();
        if used_bytes * 2 >= chunk.bytes().len() {
            return Vec::new();
        }
        let location = |slot| Location::new(number, slot, chunk.headers[slot].is_tombstone());
        slots().map(location).collect()
    }

    /// Copies a row to the chunk that collects surviving rows ([`Lane::Survivors`]). The caller
    /// must redirect all references to the copy, and then remove the original.
    pub(super) fn copy_to_survivors(&mut self, old: Location, row: NewRow) -> Location {
        self.survivor_entries = self.chunk(old).entries;
        self.append_stored(Lane::Survivors, row, self.share(old))
    }

    /// Marks a row (key version) as removed by compaction. Frees the row's chunk if no rows remain
    /// in it, unless that chunk is still being filled.
    pub(super) fn remove(&mut self, location: Location) {
        let number = location.chunk();
        let chunk = self.chunk_mut(location);
        let header = &mut chunk.headers[location.slot()];
        assert!(!header.is_removed(), "a row is removed only once");
        header.mark_removed();
        if let Some(file) = chunk.files.get_mut(location.slot()) {
            *file = None;
        }
        chunk.rows -= 1;
        if chunk.rows == 0 && !self.filling.contains(&Some(number)) {
            self.free_chunk(number);
        } else {
            self.thinned.insert(number);
        }
    }

    /// Returns the heap memory used by chunks, including removed rows that are not freed yet.
    pub(super) fn memory_bytes(&self) -> usize {
        let chunk_bytes = |chunk: &Chunk| {
            let data = match &chunk.data {
                Data::Filling(bytes) => bytes.capacity(),
                Data::Frozen(bytes) => bytes.len(),
            };
            data + chunk.headers.capacity() * size_of::<Header>()
                + chunk.files.capacity() * size_of::<Option<Arc<BackingFile>>>()
                + size_of::<Chunk>()
        };
        self.chunks.iter().flatten().map(chunk_bytes).sum()
    }

    fn chunk_for(&mut self, lane: Lane, len_max: usize, main: i64) -> usize {
        if let Some(number) = self.filling[lane as usize] {
            let chunk = allocated(self.chunks[number].as_mut());
            if chunk.has_capacity(len_max, main) {
                return number;
            }
            self.freeze_lane(lane);
        }
        let data = Data::Filling(Vec::with_capacity(CHUNK_BYTES.get().max(len_max)));
        let mut chunk = Chunk::new(data, main);
        // Each row (key version) in a chunk has a header. Reserve about as many headers as the
        // previous chunk had rows. Growing the `Vec` by doubling and shrinking it later would waste
        // memory, because allocators do not reclaim the capacity that shrinking releases.
        let rows = self.filled_rows[lane as usize];
        chunk.headers.reserve_exact(rows + rows / 64);
        let number = self.insert_chunk(chunk);
        self.filling[lane as usize] = Some(number);
        number
    }

    /// Makes the chunk that is being filled immutable, even if it is not full, and queues it for
    /// eviction. An empty chunk is freed instead.
    ///
    /// Up to two chunks are filled at a time: one with new key versions, and one with versions that
    /// survived a compaction. `lane` selects one of the two. If that chunk does not exist, this
    /// method does nothing.
    fn freeze_lane(&mut self, lane: Lane) {
        let Some(number) = self.filling[lane as usize].take() else {
            return;
        };
        let chunk = allocated(self.chunks[number].as_mut());
        chunk.freeze();
        self.filled_rows[lane as usize] = chunk.headers.len();
        if chunk.rows == 0 {
            self.free_chunk(number);
        } else {
            self.register(number);
        }
    }

    fn free_chunk(&mut self, number: usize) {
        self.unregister(number);
        let chunk = allocated(self.chunks[number].take());
        assert_eq!(chunk.rows, 0, "only an empty chunk is freed");
        self.thinned.remove(&number);
        self.free_numbers.push(number);
    }

    fn insert_chunk(&mut self, chunk: Chunk) -> usize {
        if let Some(number) = self.free_numbers.pop() {
            self.chunks[number] = Some(chunk);
            return number;
        }
        self.chunks.push(Some(chunk));
        self.chunks.len() - 1
    }

    fn chunk(&self, location: Location) -> &Chunk {
        allocated(self.chunks[location.chunk()].as_ref())
    }

    fn chunk_mut(&mut self, location: Location) -> &mut Chunk {
        allocated(self.chunks[location.chunk()].as_mut())
    }

    fn header(&self, location: Location) -> &Header {
        &self.chunk(location).headers[location.slot()]
    }

    fn header_mut(&mut self, location: Location) -> &mut Header {
        &mut self.chunk_mut(location).headers[location.slot()]
    }
}

/// The metadata of a new row (one version of a key). `previous` locates the key's previous version,
/// and `main` and `sub` are the two parts of the row's etcd revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewRow {
    pub(super) previous: Location,
    pub(super) main: i64,
    pub(super) sub: i64,
    pub(super) tombstone: bool,
}

impl NewRow {
    pub(super) fn new(previous: Location, (main, sub): (i64, i64), tombstone: bool) -> Self {
        Self {
            previous,
            main,
            sub,
            tombstone,
        }
    }
}

/// Unwraps an element of `Arena::chunks`, which must not have been freed.
#[track_caller]
fn allocated<T>(slot: Option<T>) -> T {
    slot.expect("the chunk is allocated")
}
