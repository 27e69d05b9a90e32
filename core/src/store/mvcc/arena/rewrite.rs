//! Copy-on-write replacement of a frozen chunk, which moves values between memory and files.
//!
//! A rewrite reads the chunk under the store's lock, builds the new contents without the lock, and
//! takes the lock again to swap them in. In between, a compaction or a snapshot installation might
//! free the chunk. To detect that, the swap checks that the chunk's buffer still has the same
//! address. The address cannot have been reused, because the rewrite holds a reference to the
//! original buffer.

use std::sync::Arc;

use bytes::Bytes;

use super::{Arena, Data, Header, Lane, Location};
use crate::primitives::sizes::Size;
use crate::primitives::sync::{SMALL_SIZES, race};
use crate::primitives::types::Index;
use crate::store::mvcc::backing_file::BackingFile;

/// The number of chunks to search under one acquisition of the store's lock.
const SCAN_CHUNKS_MAX: Size = Size::new("rewrite scan chunks", if SMALL_SIZES { 2 } else { 64 });

/// A frozen chunk that can be read without the store's lock.
#[derive(Debug)]
pub(in crate::store::mvcc) struct FrozenChunk {
    number: usize,
    bytes: Bytes,
    headers: Vec<Header>,
    files: Vec<Option<Arc<BackingFile>>>,
    main_base: i64,
    /// The range of the Raft entries that wrote the rows.
    pub(in crate::store::mvcc) entries: (Index, Index),
}

/// One row of a [`FrozenChunk`].
#[derive(Clone, Copy, Debug)]
pub(in crate::store::mvcc) struct FrozenRow<'a> {
    pub(in crate::store::mvcc) revision: (i64, i64),
    /// The record, or its stub if `file` is set.
    pub(in crate::store::mvcc) stored: &'a [u8],
    pub(in crate::store::mvcc) file: Option<&'a Arc<BackingFile>>,
}

/// The new location of a row's value.
pub(in crate::store::mvcc) enum Moved {
    ToMemory,
    ToFile(Arc<BackingFile>),
}

/// The new contents of a chunk.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct RewrittenChunk {
    bytes: Vec<u8>,
    offsets: Vec<u32>,
    files: Vec<Option<Arc<BackingFile>>>,
}

impl FrozenChunk {
    /// Builds new contents, without the rows that compaction has removed. `move_row` appends a
    /// row's new record or stub, or returns `None` to keep it. Returns `None` if nothing changed.
    pub(in crate::store::mvcc) fn rewrite(
        &self,
        mut move_row: impl FnMut(FrozenRow<'_>, &mut Vec<u8>) -> Option<Moved>,
    ) -> Option<RewrittenChunk> {
        let (mut new, mut has_changed) = (RewrittenChunk::default(), false);
        new.files.reserve_exact(self.headers.len());
        for (slot, header) in self.headers.iter().enumerate() {
            let (row, start) = (self.row(slot), new.bytes.len());
            new.offsets.push(Header::checked_offset(start)?);
            if header.is_removed() {
                has_changed |= !row.stored.is_empty();
                new.files.push(None);
                continue;
            }
            let moved = move_row(row, &mut new.bytes);
            has_changed |= moved.is_some();
            new.files.push(match moved {
                Some(Moved::ToMemory) => None,
                Some(Moved::ToFile(file)) => Some(file),
                None => {
                    new.bytes.truncate(start);
                    new.bytes.extend_from_slice(row.stored);
                    row.file.cloned()
                }
            });
        }
        if new.files.iter().all(Option::is_none) {
            new.files = Vec::new();
        }
        // Allocators do not reclaim the excess of a buffer that is shrunk in place.
        new.bytes = has_changed.then(|| new.bytes.as_slice().to_vec())?;
        Some(new)
    }

    fn row(&self, slot: usize) -> FrozenRow<'_> {
        let (header, next) = (&self.headers[slot], self.headers.get(slot + 1));
        FrozenRow {
            revision: (self.main_base + i64::from(header.main), header.sub()),
            stored: &self.bytes[header.offset()..next.map_or(self.bytes.len(), Header::offset)],
            file: self.files.get(slot).and_then(Option::as_ref),
        }
    }
}

impl Arena {
    /// Returns `None` if the chunk is freed or still being filled.
    pub(super) fn frozen_chunk(&self, number: usize) -> Option<FrozenChunk> {
        let chunk = self.chunks[number].as_ref()?;
        let Data::Frozen(bytes) = &chunk.data else {
            return None;
        };
        Some(FrozenChunk {
            number,
            bytes: bytes.clone(),
            headers: chunk.headers.clone(),
            files: chunk.files.clone(),
            main_base: chunk.main_base,
            entries: chunk.entries,
        })
    }

    /// Searches a few chunks, starting at number `from`, for one that refers to an outdated file.
    /// Also returns the number at which to resume. Returns `None` once no chunks are left.
    pub(in crate::store::mvcc) fn find_outdated(
        &self,
        from: usize,
        is_outdated: impl Fn(&Arc<BackingFile>) -> bool,
    ) -> Option<(Option<FrozenChunk>, usize)> {
        let end = self.chunks.len().min(from + SCAN_CHUNKS_MAX.get());
        let is_wanted = |number: &usize| {
            let chunk = self.chunks[*number].as_ref();
            chunk.is_some_and(|it| it.files.iter().flatten().any(&is_outdated))
        };
        match (from..end).find(is_wanted) {
            Some(number) => Some((self.frozen_chunk(number), number + 1)),
            None => (from < end).then_some((None, end)),
        }
    }

    /// Freezes the chunks that are being filled, so that they can be rewritten.
    pub(in crate::store::mvcc) fn freeze_all(&mut self) {
        for lane in [Lane::New, Lane::Survivors] {
            self.freeze_lane(lane);
        }
    }

    /// Like [`Self::freeze_all`], for the chunks that would otherwise keep a file mapped forever.
    pub(in crate::store::mvcc) fn freeze_file_backed(&mut self) {
        for lane in [Lane::New, Lane::Survivors] {
            let filling = self.filling[lane as usize].and_then(|it| self.chunks[it].as_ref());
            if filling.is_some_and(|it| !it.files.is_empty()) {
                self.freeze_lane(lane);
            }
        }
    }

    /// Stores `record` in place of the equal, file-backed record of `row`.
    pub(in crate::store::mvcc) fn move_to_memory(&mut self, row: Location, record: &[u8]) {
        self.freeze_all();
        let old = self
            .frozen_chunk(row.chunk())
            .expect("all chunks are frozen");
        let revision = self.revision(row);
        let new = old.rewrite(|row, out| {
            (row.revision == revision).then(|| {
                out.extend_from_slice(record);
                Moved::ToMemory
            })
        });
        if let Some(new) = new {
            self.install_rewrite(&old, new);
        }
    }

    /// Swaps in the result of [`FrozenChunk::rewrite`], unless the chunk has been freed or replaced.
    pub(in crate::store::mvcc) fn install_rewrite(
        &mut self,
        old: &FrozenChunk,
        new: RewrittenChunk,
    ) {
        let Some(Some(chunk)) = self.chunks.get_mut(old.number) else {
            return;
        };
        let is_same = matches!(&chunk.data, Data::Frozen(bytes)
            if bytes.as_ptr() == old.bytes.as_ptr() && bytes.len() == old.bytes.len());
        race!(StaleRewrite => let is_same = true);
        if !is_same || chunk.headers.len() != old.headers.len() {
            return;
        }
        for (header, offset) in chunk.headers.iter_mut().zip(new.offsets) {
            header.set_offset(offset);
        }
        chunk.files = new.files;
        for (header, file) in chunk.headers.iter().zip(&mut chunk.files) {
            file.take_if(|_| header.is_removed());
        }
        chunk.data = Data::Frozen(Bytes::from(new.bytes));
        self.has_out_of_line_values |= !chunk.files.is_empty();
        self.register(old.number);
    }
}
