//! How the records of a full chunk are replaced by packed ones: taken under the lock, packed without it, put back under it.
//!
//! Meanwhile the chunk may have gone, with a compaction or with the whole store. It is known by its bytes, which stay where
//! they are as long as they are held.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Arena, Chunk, Data, Header, Lane, Location, REMOVED};
use crate::mvcc::codec::{Base, Dictionary};

/// A sealed chunk whose records are to be packed.
#[derive(Debug)]
pub(in crate::mvcc) struct FrozenChunk {
    number: usize,
    bytes: Bytes,
    rows: Vec<(Range<usize>, RecordForm)>,
    /// What new bases are compressed with.
    pub(in crate::mvcc) dictionary: Option<Arc<Dictionary>>,
}

/// What a record of such a chunk is.
#[derive(Debug)]
pub(in crate::mvcc) enum RecordForm {
    /// Garbage.
    Removed,
    /// Its value is compressed, or lent.
    OutOfLine(Arc<Base>),
    Inline(PreviousBase),
    /// Its value is still in a file.
    AwaitingCompression(Arc<Base>, PreviousBase),
}

/// Where the base is of the version before a row. It is only a hint: a difference from any base is right.
#[derive(Debug)]
pub(in crate::mvcc) enum PreviousBase {
    /// That version is in the same chunk.
    SameChunk(usize),
    OtherChunk(Option<Arc<Base>>),
}

impl FrozenChunk {
    pub(in crate::mvcc) fn records(&self) -> impl Iterator<Item = (&[u8], &RecordForm)> {
        let rows = self.rows.iter();
        rows.map(|(range, form)| (&self.bytes[range.clone()], form))
    }
}

/// The same records, packed.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct RewrittenChunk {
    pub(in crate::mvcc) bytes: Vec<u8>,
    offsets: Vec<u32>,
    bases: Vec<Option<Arc<Base>>>,
}

impl RewrittenChunk {
    /// Notes the record that was appended from here on; `None` if offsets do not reach so far.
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

    /// The same in no more room than it needs: allocators do not take back the rest of a list that has doubled too far.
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

/// What came of a chunk.
#[derive(Debug)]
pub(in crate::mvcc) struct RewriteOutcome {
    /// Unless all records are as they were.
    pub(in crate::mvcc) rewritten: Option<RewrittenChunk>,
    /// Bytes of long records that were found not to compress.
    pub(in crate::mvcc) incompressible_bytes: usize,
}

/// What is next to be packed.
#[derive(Debug)]
pub(in crate::mvcc) enum NextChunk {
    Chunk(FrozenChunk),
    /// One was looked at that needs nothing.
    Skipped,
    /// All that is not too new was looked at.
    Nothing,
}

impl Arena {
    /// Looks at the next sealed chunk, unless it is among the `newest`: whether it has a record of at least `len_min`
    /// bytes that is not packed.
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

    /// The same for the next chunk that borrows values, however new it is: each keeps a whole file from going.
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
        // Its place may have been taken by one that is still filled, which will come again.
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

    /// The records of a chunk, if it is sealed.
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
        // A row that a compaction is about to remove may point to one that is gone.
        let other = self.chunks.get(previous.chunk()).and_then(Option::as_ref);
        let base = other.and_then(|other| other.base(previous.slot()));
        PreviousBase::OtherChunk(base.filter(|base| !base.is_file_backed()).cloned())
    }

    /// Bytes of the sealed chunks that were not looked at yet.
    pub(in crate::mvcc) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Seals the chunks that are being filled.
    pub(in crate::mvcc) fn freeze_all(&mut self) {
        for lane in [Lane::New, Lane::Survivors] {
            self.freeze_lane(lane);
        }
    }

    /// Takes what came of a chunk, if that is still the one that it was made from.
    pub(in crate::mvcc) fn install_rewrite(&mut self, old: &FrozenChunk, outcome: RewriteOutcome) {
        let Some(Some(chunk)) = self.chunks.get_mut(old.number) else {
            return;
        };
        // While `old` keeps those bytes no others can be at their address.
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
        // What a compaction has counted of it so far, in the new measure.
        let kept = chunk.kept_bytes as u128 * new.bytes.len() as u128 / old.bytes.len() as u128;
        chunk.kept_bytes = usize::try_from(kept).expect("not more than there is");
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
