//! Copy-on-write replacement of a *frozen* chunk, which is a block of the store's memory that has
//! filled up. A rewrite compresses the chunk's values, or replaces them with references to files.
//!
//! A rewrite reads the chunk under the store's lock, builds the new contents without the lock, and
//! takes the lock again to swap them in. In between, a compaction or a snapshot installation might
//! free the chunk. To detect that, the swap checks that the chunk's buffer still has the same
//! address. The address cannot have been reused, because the rewrite holds a reference to the
//! original buffer.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Arena, Chunk, Data, Header, Lane, Location};
use crate::mvcc::codec::{Base, Dictionary};
use crate::sync::race;

/// A view of the records (encoded `KeyValue`s) in one full chunk of the store's memory. The view
/// can be read without the store's lock. It is used to build the chunk's new contents when values
/// are compressed or replaced with references to a file.
#[derive(Debug)]
pub(in crate::mvcc) struct FrozenChunk {
    number: usize,
    bytes: Bytes,
    rows: Vec<(Range<usize>, RecordForm)>,
    /// The current zstd dictionary for compressing new values.
    pub(in crate::mvcc) dictionary: Option<Arc<Dictionary>>,
}

/// How one key version is currently stored in a [`FrozenChunk`], which is a read-only view of one
/// of the store's buffers.
#[derive(Debug)]
pub(in crate::mvcc) enum RecordForm {
    /// The row was removed by compaction.
    Removed,
    /// The record holds only a reference to its value. The value is either already compressed, or
    /// is incompressible and read from a file.
    OutOfLine(Arc<Base>),
    Inline(PreviousBase),
    /// The value is read from a file instead of being held in memory. The background compressor has
    /// not processed it yet.
    AwaitingCompression(Arc<Base>, PreviousBase),
}

/// Locates the compressed value (the [`Base`]) of a key's previous version. The compressor can
/// store the key's new value as a delta against that base. The choice of base affects only the size
/// of the delta, not its correctness, so this location is only a hint.
#[derive(Debug)]
pub(in crate::mvcc) enum PreviousBase {
    /// The key's previous version is at this index in the same chunk (a buffer of stored key
    /// versions).
    SameChunk(usize),
    OtherChunk(Option<Arc<Base>>),
}

impl FrozenChunk {
    pub(in crate::mvcc) fn records(&self) -> impl Iterator<Item = (&[u8], &RecordForm)> {
        let rows = self.rows.iter();
        rows.map(|(range, form)| (&self.bytes[range.clone()], form))
    }
}

/// The new contents of a chunk of rows, after its values were compressed or replaced with
/// references to files.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct RewrittenChunk {
    pub(in crate::mvcc) bytes: Vec<u8>,
    offsets: Vec<u32>,
    bases: Vec<Option<Arc<Base>>>,
}

impl RewrittenChunk {
    /// Adds a row to the chunk. The caller must already have appended the row's encoded bytes to
    /// `bytes`, beginning at offset `start`. Returns `None` if `start` is too large for a row header.
    pub(in crate::mvcc) fn finish_record(
        &mut self,
        start: usize,
        base: Option<Arc<Base>>,
    ) -> Option<()> {
        self.offsets.push(Header::checked_offset(start)?);
        self.bases.push(base);
        Some(())
    }

    /// Frees the spare capacity of `bytes` by copying it into a buffer of the exact size. The `Vec`
    /// grew by doubling, and allocators do not reclaim the excess if it is shrunk in place.
    pub(in crate::mvcc) fn shrunk(self) -> Self {
        let bytes = self.bytes.as_slice().to_vec();
        Self { bytes, ..self }
    }

    pub(in crate::mvcc) fn base_of(&self, previous_base: &PreviousBase) -> Option<Arc<Base>> {
        match previous_base {
            PreviousBase::SameChunk(slot) => self
                .bases
                .get(*slot)?
                .clone()
                .filter(|it| !it.is_file_backed()),
            PreviousBase::OtherChunk(base) => base.clone(),
        }
    }
}

/// The result of rewriting a chunk (a buffer of stored key versions) to save memory. A rewrite
/// either compresses values or replaces them with references to their copies on disk.
#[derive(Debug)]
pub(in crate::mvcc) struct RewriteOutcome {
    /// The new contents of the chunk (a buffer of stored key versions), or `None` if no key version
    /// was compressed or replaced with a reference to a file.
    pub(in crate::mvcc) rewritten: Option<RewrittenChunk>,
    /// The total size in bytes of the large records that turned out to be incompressible.
    pub(in crate::mvcc) incompressible_bytes: usize,
}

/// The result of dequeuing the next memory chunk whose values are waiting to be compressed.
#[derive(Debug)]
pub(in crate::mvcc) enum NextChunk {
    Chunk(FrozenChunk),
    /// The dequeued chunk has nothing to compress. More chunks may be queued.
    Skipped,
    /// No chunk is ready for compression. The queue is empty, or holds only the newest chunks,
    /// which stay uncompressed for now.
    Nothing,
}

impl Arena {
    /// Dequeues the oldest chunk of rows that is waiting for compression. The last `newest` chunks
    /// in the queue are left there. Returns `NextChunk::Skipped` if the dequeued chunk has no
    /// uncompressed record of at least `len_min` bytes.
    pub(in crate::mvcc) fn next_in_memory(&mut self, newest: usize, len_min: usize) -> NextChunk {
        if self.compression_queue.len() <= newest {
            return NextChunk::Nothing;
        }
        let Some((number, len)) = self.compression_queue.pop_front() else {
            return NextChunk::Nothing;
        };
        self.backlog_bytes -= len;
        self.select_chunk(number, len_min)
    }

    /// Dequeues the next chunk that has uncompressed file-backed values. Such a value is read from
    /// a file until the value is compressed, and the file cannot be deleted in the meantime. To
    /// release such files sooner, this method can also return a chunk that is not full yet.
    pub(in crate::mvcc) fn next_file_backed(&mut self, len_min: usize) -> NextChunk {
        for lane in [Lane::New, Lane::Survivors] {
            let filling = self.filling[lane as usize].and_then(|it| self.chunks[it].as_ref());
            if self.file_backed_queue.is_empty()
                && filling.is_some_and(|it| it.file_backed_bytes > 0)
            {
                self.freeze_lane(lane);
            }
        }
        match self.file_backed_queue.pop_front() {
            Some(number) => self.select_chunk(number, len_min),
            None => NextChunk::Nothing,
        }
    }

    fn select_chunk(&self, number: usize, len_min: usize) -> NextChunk {
        // The chunk might have been freed since it was queued, in which case its slot is empty or
        // holds a new chunk. A new chunk that is not full yet is skipped by `frozen_chunk` below.
        // That is safe, because the new chunk will be queued once it is full.
        let Some(chunk) = &self.chunks[number] else {
            return NextChunk::Skipped;
        };
        let needs_compression = |(slot, header): (usize, &Header)| match chunk.base(slot) {
            Some(base) => base.awaits_compression(),
            None => chunk.range(slot).len() >= len_min && !header.is_removed(),
        };
        if !chunk.headers.iter().enumerate().any(needs_compression) {
            return NextChunk::Skipped;
        }
        self.frozen_chunk(number)
            .map_or(NextChunk::Skipped, NextChunk::Chunk)
    }

    /// Returns a view of a chunk's records, or `None` if the chunk is freed or still being filled.
    pub(super) fn frozen_chunk(&self, number: usize) -> Option<FrozenChunk> {
        let chunk = self.chunks[number].as_ref()?;
        let Data::Frozen(bytes) = &chunk.data else {
            return None;
        };
        let row = |slot| (chunk.range(slot), self.form(chunk, number, slot));
        Some(FrozenChunk {
            number,
            bytes: bytes.clone(),
            rows: (0..chunk.headers.len()).map(row).collect(),
            dictionary: self.dictionary.clone(),
        })
    }

    fn form(&self, chunk: &Chunk, number: usize, slot: usize) -> RecordForm {
        let header = &chunk.headers[slot];
        if header.is_removed() {
            return RecordForm::Removed;
        }
        let previous_base = || self.previous_base(number, header.previous);
        match chunk.base(slot).cloned() {
            Some(base) if base.awaits_compression() => {
                RecordForm::AwaitingCompression(base, previous_base())
            }
            Some(base) => RecordForm::OutOfLine(base),
            None => RecordForm::Inline(previous_base()),
        }
    }

    fn previous_base(&self, number: usize, previous: Location) -> PreviousBase {
        if previous.chunk() == number {
            return PreviousBase::SameChunk(previous.slot());
        }
        // The lookup fails if there is no previous version.
        let other = self.chunks.get(previous.chunk()).and_then(Option::as_ref);
        let base = other.and_then(|other| other.base(previous.slot()));
        PreviousBase::OtherChunk(base.filter(|base| !base.is_file_backed()).cloned())
    }

    /// Returns the total size of the in-memory chunks that are full and are waiting to be
    /// compressed.
    pub(in crate::mvcc) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Freezes the chunks that are still being filled with rows. A frozen chunk is immutable, so it
    /// can be compressed.
    pub(in crate::mvcc) fn freeze_all(&mut self) {
        for lane in [Lane::New, Lane::Survivors] {
            self.freeze_lane(lane);
        }
    }

    /// Stores `record` in place of the equal, file-backed record of `row`.
    pub(in crate::mvcc) fn move_to_memory(&mut self, row: Location, record: &[u8]) {
        self.freeze_all();
        let old = self
            .frozen_chunk(row.chunk())
            .expect("all chunks are frozen");
        let mut new = RewrittenChunk::default();
        let fits = old.records().enumerate().all(|(slot, (stored, _))| {
            let (bytes, base) = match slot == row.slot() {
                true => (record, None),
                false => (stored, self.chunk(row).base(slot).cloned()),
            };
            let start = new.bytes.len();
            new.bytes.extend_from_slice(bytes);
            new.finish_record(start, base).is_some()
        });
        let outcome = RewriteOutcome {
            rewritten: fits.then(|| new.shrunk()),
            incompressible_bytes: 0,
        };
        self.install_rewrite(&old, outcome);
        self.file_backed_queue.push_back(row.chunk());
    }

    /// Replaces a chunk's records (encoded key-value pairs) with the rewritten ones in `outcome`.
    /// Also queues the chunk's incompressible values to be replaced with references to their copies
    /// on disk.
    ///
    /// `old` is the chunk as it was before the rewrite started. Does nothing if the chunk has been
    /// freed or replaced since then.
    pub(in crate::mvcc) fn install_rewrite(&mut self, old: &FrozenChunk, outcome: RewriteOutcome) {
        let Some(Some(chunk)) = self.chunks.get_mut(old.number) else {
            return;
        };
        // `old` keeps its buffer allocated, so no other buffer can have the same address. An equal
        // address therefore proves that the chunk's buffer has not been replaced.
        let is_same = matches!(&chunk.data, Data::Frozen(bytes)
            if bytes.as_ptr() == old.bytes.as_ptr() && bytes.len() == old.bytes.len());
        race!(StaleRewrite => let is_same = true);
        if !is_same || chunk.headers.len() != old.rows.len() {
            return;
        }
        if outcome.incompressible_bytes > 0 {
            chunk.is_incompressible = true;
            self.offload_queue
                .add(chunk.entries.1, old.number, outcome.incompressible_bytes);
        }
        let Some(new) = outcome.rewritten else {
            return;
        };
        chunk.bases = Vec::with_capacity(new.bases.len());
        for ((header, offset), base) in chunk.headers.iter_mut().zip(new.offsets).zip(new.bases) {
            header.set_offset(offset);
            chunk.bases.push(base.filter(|_| !header.is_removed()));
        }
        chunk.data = Data::Frozen(Bytes::from(new.bytes));
        chunk.file_backed_bytes = 0;
        self.has_out_of_line_values = true;
    }
}
