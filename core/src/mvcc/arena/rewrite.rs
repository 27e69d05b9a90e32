//! Copy-on-write replacement of the contents of a full (*frozen*) arena chunk. A rewrite compresses
//! the chunk's values, or replaces them with references to files.
//!
//! The chunk is read under the store's lock, rewritten without the lock, and swapped in under the
//! lock. While the lock is released, a compaction or a snapshot installation may free the chunk.
//! The swap detects this by comparing the chunk's buffer address with the original one. That
//! comparison is reliable, because the rewrite holds a reference to the original buffer, so its
//! address cannot be reused.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Arena, Chunk, Data, Header, Lane, Location, REMOVED};
use crate::mvcc::codec::{Base, Dictionary};

/// A view of the records (encoded `KeyValue`s) in a chunk of the store's memory that has filled up.
/// The compressor or offloader builds the chunk's new contents from this view, without holding the
/// store's lock.
#[derive(Debug)]
pub(in crate::mvcc) struct FrozenChunk {
    number: usize,
    bytes: Bytes,
    rows: Vec<(Range<usize>, RecordForm)>,
    /// The current zstd dictionary for compressing new values.
    pub(in crate::mvcc) dictionary: Option<Arc<Dictionary>>,
}

/// The way in which a record of a [`FrozenChunk`] is currently stored.
#[derive(Debug)]
pub(in crate::mvcc) enum RecordForm {
    /// The row was removed by compaction.
    Removed,
    /// The value is stored outside the record. Either it is already compressed, or it is
    /// incompressible and is read from a file.
    OutOfLine(Arc<Base>),
    Inline(PreviousBase),
    /// The value is read from a file instead of being held in memory. The background compressor has
    /// not processed it yet.
    AwaitingCompression(Arc<Base>, PreviousBase),
}

/// Locates the compressed value (the [`Base`]) of a key's previous version. The compressor can
/// store the key's new value as a delta against that base. The location is only a hint, because a
/// delta decodes correctly whichever base was chosen.
#[derive(Debug)]
pub(in crate::mvcc) enum PreviousBase {
    /// The previous version is the row with this index in the same chunk.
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
    /// Registers the record that the caller has appended to `bytes` at offset `start`. Returns
    /// `None` if `start` exceeds the 31 bits that are available for a row's offset.
    pub(in crate::mvcc) fn finish_record(
        &mut self,
        start: usize,
        base: Option<Arc<Base>>,
    ) -> Option<()> {
        let offset = u32::try_from(start).ok().filter(|it| it & REMOVED == 0)?;
        self.offsets.push(offset);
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

/// The result of compressing or offloading a chunk.
#[derive(Debug)]
pub(in crate::mvcc) struct RewriteOutcome {
    /// The new records, or `None` if no record changed.
    pub(in crate::mvcc) rewritten: Option<RewrittenChunk>,
    /// The total size in bytes of the large records that turned out to be incompressible.
    pub(in crate::mvcc) incompressible_bytes: usize,
}

/// The result of taking the next chunk from a compression queue.
#[derive(Debug)]
pub(in crate::mvcc) enum NextChunk {
    Chunk(FrozenChunk),
    /// The dequeued chunk has nothing to compress. More chunks may be queued.
    Skipped,
    /// The queue has no chunk that is old enough to compress.
    Nothing,
}

impl Arena {
    /// Dequeues the oldest chunk that awaits compression. The `newest` most recently queued chunks
    /// are never dequeued. Returns `NextChunk::Skipped` if the dequeued chunk has no uncompressed
    /// record of at least `len_min` bytes.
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

    /// Dequeues the next chunk with file-backed values that await compression. Until it is
    /// compressed, each such value is read from a file, and so prevents that whole file from being
    /// deleted. For that reason, even a chunk that is not full yet can be returned.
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
        // The chunk might have been freed since it was queued, and a new chunk might have reused
        // its number. If the new chunk is still being filled, it is safe to skip, because it will
        // be queued when it is full.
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
        // The chunk that `previous` points into may already be freed, so this lookup can fail. That
        // happens when compaction is about to remove the row that holds the `previous` link.
        let other = self.chunks.get(previous.chunk()).and_then(Option::as_ref);
        let base = other.and_then(|other| other.base(previous.slot()));
        PreviousBase::OtherChunk(base.filter(|base| !base.is_file_backed()).cloned())
    }

    /// Returns the total size of the in-memory chunks that are full and are waiting to be
    /// compressed.
    pub(in crate::mvcc) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Makes the chunks that are being filled immutable, so that they can be compressed.
    pub(in crate::mvcc) fn freeze_all(&mut self) {
        for lane in [Lane::New, Lane::Survivors] {
            self.freeze_lane(lane);
        }
    }

    /// Replaces the records of the chunk `old` with the rewritten records in `outcome`. Also queues
    /// the chunk's incompressible values for offloading, so that they are later read from a file.
    /// Does nothing if the chunk has been freed or replaced since `old` was captured.
    pub(in crate::mvcc) fn install_rewrite(&mut self, old: &FrozenChunk, outcome: RewriteOutcome) {
        let Some(Some(chunk)) = self.chunks.get_mut(old.number) else {
            return;
        };
        // `old` keeps its buffer allocated, so no other buffer can have the same address. An equal
        // address therefore proves that the chunk's buffer has not been replaced.
        let is_same = matches!(&chunk.data, Data::Frozen(bytes)
            if bytes.as_ptr() == old.bytes.as_ptr() && bytes.len() == old.bytes.len());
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
        // A running compaction compares `kept_bytes` with the chunk's size. That size is about to
        // change, so scale `kept_bytes` by the same factor.
        let kept = chunk.kept_bytes as u128 * new.bytes.len() as u128 / old.bytes.len() as u128;
        chunk.kept_bytes =
            usize::try_from(kept).expect("the kept bytes are at most the chunk's size");
        chunk.bases = Vec::with_capacity(new.bases.len());
        for ((header, offset), base) in chunk.headers.iter_mut().zip(new.offsets).zip(new.bases) {
            header.offset = offset | header.offset & REMOVED;
            chunk.bases.push(base.filter(|_| !header.is_removed()));
        }
        chunk.data = Data::Frozen(Bytes::from(new.bytes));
        chunk.file_backed_bytes = 0;
        self.has_out_of_line_values = true;
    }
}
