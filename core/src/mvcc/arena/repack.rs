//! How the records of a full chunk are replaced by packed ones: taken under the lock, packed without it, put back under it.
//!
//! Meanwhile the chunk may have gone, with a compaction or with the whole store. It is known by its bytes, which stay where
//! they are as long as they are held.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Arena, Chunk, Data, Header, Lane, Location, REMOVED};
use crate::mvcc::compression::{Base, Dictionary};

/// A sealed chunk whose records are to be packed.
#[derive(Debug)]
pub(in crate::mvcc) struct Unpacked {
    number: usize,
    bytes: Bytes,
    rows: Vec<(Range<usize>, Form)>,
    /// What new bases are compressed with.
    pub(in crate::mvcc) dictionary: Option<Arc<Dictionary>>,
}

/// What a record of such a chunk is.
#[derive(Debug)]
pub(in crate::mvcc) enum Form {
    /// Garbage.
    Removed,
    /// Its value is compressed, or lent.
    Packed(Arc<Base>),
    Plain(Earlier),
    /// Its value is still in a file.
    Borrowed(Arc<Base>, Earlier),
}

/// Where the base is of the version before a row. It is only a hint: a difference from any base is right.
#[derive(Debug)]
pub(in crate::mvcc) enum Earlier {
    /// That version is in the same chunk.
    Slot(usize),
    Elsewhere(Option<Arc<Base>>),
}

impl Unpacked {
    pub(in crate::mvcc) fn records(&self) -> impl Iterator<Item = (&[u8], &Form)> {
        let rows = self.rows.iter();
        rows.map(|(range, form)| (&self.bytes[range.clone()], form))
    }
}

/// The same records, packed.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Repacked {
    pub(in crate::mvcc) bytes: Vec<u8>,
    offsets: Vec<u32>,
    bases: Vec<Option<Arc<Base>>>,
}

impl Repacked {
    /// Notes the record that was appended from here on; `None` if offsets do not reach so far.
    pub(in crate::mvcc) fn note(&mut self, start: usize, base: Option<Arc<Base>>) -> Option<()> {
        let offset = u32::try_from(start).ok().filter(|it| it & REMOVED == 0)?;
        self.offsets.push(offset);
        self.bases.push(base);
        Some(())
    }

    /// The same in no more room than it needs: allocators do not take back the rest of a list that has doubled too far.
    pub(in crate::mvcc) fn fitted(self) -> Self {
        let bytes = self.bytes.as_slice().to_vec();
        Self { bytes, ..self }
    }

    pub(in crate::mvcc) fn base_of(&self, earlier: &Earlier) -> Option<Arc<Base>> {
        match earlier {
            Earlier::Slot(slot) => self
                .bases
                .get(*slot)?
                .clone()
                .filter(|it| !it.is_borrowed()),
            Earlier::Elsewhere(base) => base.clone(),
        }
    }
}

/// What came of a chunk.
#[derive(Debug)]
pub(in crate::mvcc) struct Outcome {
    /// Unless all records are as they were.
    pub(in crate::mvcc) repacked: Option<Repacked>,
    /// Bytes of long records that were found not to compress.
    pub(in crate::mvcc) dense_bytes: usize,
}

/// What is next to be packed.
#[derive(Debug)]
pub(in crate::mvcc) enum Next {
    Chunk(Unpacked),
    /// One was looked at that needs nothing.
    Skipped,
    /// All that is not too new was looked at.
    Nothing,
}

impl Arena {
    /// Looks at the next sealed chunk, unless it is among the `newest`: whether it has a record of at least `len_min`
    /// bytes that is not packed.
    pub(in crate::mvcc) fn next_unpacked(&mut self, newest: usize, len_min: usize) -> Next {
        if self.unpacked.len() <= newest {
            return Next::Nothing;
        }
        let Some((number, len)) = self.unpacked.pop_front() else {
            return Next::Nothing;
        };
        self.unpacked_bytes -= len;
        self.look_at(number, len_min)
    }

    /// The same for the next chunk that borrows values, however new it is: each keeps a whole file from going.
    pub(in crate::mvcc) fn next_borrowing(&mut self, len_min: usize) -> Next {
        for lane in [Lane::New, Lane::Survivors] {
            let filling = self.filling[lane as usize].and_then(|it| self.chunks[it].as_ref());
            if self.borrowing.is_empty() && filling.is_some_and(|it| it.borrowed_bytes > 0) {
                self.close(lane);
            }
        }
        match self.borrowing.pop_front() {
            Some(number) => self.look_at(number, len_min),
            None => Next::Nothing,
        }
    }

    fn look_at(&self, number: usize, len_min: usize) -> Next {
        // Its place may have been taken by one that is still filled, which will come again.
        let Some(chunk) = &self.chunks[number] else {
            return Next::Skipped;
        };
        let wants = |(slot, header): (usize, &Header)| match chunk.base(slot) {
            Some(base) => base.awaits_packing(),
            None => chunk.range(slot).len() >= len_min && !header.is_removed(),
        };
        if !chunk.headers.iter().enumerate().any(wants) {
            return Next::Skipped;
        }
        self.unpacked(number).map_or(Next::Skipped, Next::Chunk)
    }

    /// The records of a chunk, if it is sealed.
    pub(super) fn unpacked(&self, number: usize) -> Option<Unpacked> {
        let chunk = self.chunks[number].as_ref()?;
        let Data::Sealed(bytes) = &chunk.data else {
            return None;
        };
        let row = |slot| (chunk.range(slot), self.form(chunk, number, slot));
        Some(Unpacked {
            number,
            bytes: bytes.clone(),
            rows: (0..chunk.headers.len()).map(row).collect(),
            dictionary: self.dictionary.clone(),
        })
    }

    fn form(&self, chunk: &Chunk, number: usize, slot: usize) -> Form {
        let header = &chunk.headers[slot];
        if header.is_removed() {
            return Form::Removed;
        }
        let earlier = || self.earlier(number, header.previous);
        match chunk.base(slot).cloned() {
            Some(base) if base.awaits_packing() => Form::Borrowed(base, earlier()),
            Some(base) => Form::Packed(base),
            None => Form::Plain(earlier()),
        }
    }

    fn earlier(&self, number: usize, previous: Location) -> Earlier {
        if previous.chunk() == number {
            return Earlier::Slot(previous.slot());
        }
        // A row that a compaction is about to remove may point to one that is gone.
        let other = self.chunks.get(previous.chunk()).and_then(Option::as_ref);
        let base = other.and_then(|other| other.base(previous.slot()));
        Earlier::Elsewhere(base.filter(|base| !base.is_borrowed()).cloned())
    }

    /// Bytes of the sealed chunks that were not looked at yet.
    pub(in crate::mvcc) fn unpacked_bytes(&self) -> usize {
        self.unpacked_bytes
    }

    /// Seals the chunks that are being filled.
    pub(in crate::mvcc) fn seal_all(&mut self) {
        for lane in [Lane::New, Lane::Survivors] {
            self.close(lane);
        }
    }

    /// Takes what came of a chunk, if that is still the one that it was made from.
    pub(in crate::mvcc) fn repack(&mut self, old: &Unpacked, outcome: Outcome) {
        let Some(Some(chunk)) = self.chunks.get_mut(old.number) else {
            return;
        };
        // While `old` keeps those bytes no others can be at their address.
        let is_same = matches!(&chunk.data, Data::Sealed(bytes)
            if bytes.as_ptr() == old.bytes.as_ptr() && bytes.len() == old.bytes.len());
        if !is_same || chunk.headers.len() != old.rows.len() {
            return;
        }
        if outcome.dense_bytes > 0 {
            chunk.is_dense = true;
            self.waiting
                .add(chunk.entries.1, old.number, outcome.dense_bytes);
        }
        let Some(new) = outcome.repacked else {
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
        chunk.data = Data::Sealed(Bytes::from(new.bytes));
        chunk.borrowed_bytes = 0;
        self.has_packed = true;
    }
}
