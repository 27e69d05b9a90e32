//! Dense chunks: those with long values that do not compress, as encrypted ones do not. Such values can be left to the files
//! that hold them anyway; this says which chunk is next.

use std::collections::BTreeMap;

use super::rewrite::FrozenChunk;
use super::{Arena, Lane};
use crate::types::Index;

/// Chunks that are passed under one hold of the lock.
const SCAN_CHUNKS_MAX: usize = if cfg!(test) { 2 } else { 1024 };

/// The dense chunks that no file was asked for yet.
#[derive(Debug, Default)]
pub(super) struct OffloadQueue {
    /// Bytes of such values, by the last entry of their chunk and its number.
    chunks: BTreeMap<(Index, usize), usize>,
    bytes: usize,
}

impl OffloadQueue {
    pub(super) fn add(&mut self, entry: Index, number: usize, bytes: usize) {
        self.remove(entry, number);
        self.chunks.insert((entry, number), bytes);
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, entry: Index, number: usize) {
        self.bytes -= self.chunks.remove(&(entry, number)).unwrap_or(0);
    }
}

/// A dense chunk, with what its values are found by.
#[derive(Debug)]
pub(in crate::mvcc) struct IncompressibleChunk {
    pub(in crate::mvcc) contents: FrozenChunk,
    /// Main and sub revision of each record.
    pub(in crate::mvcc) revisions: Vec<(i64, i64)>,
    /// The entries of the log that put the first and the last; 0 if none did.
    pub(in crate::mvcc) entries: (Index, Index),
}

impl Arena {
    /// Bytes of the values that wait.
    pub(in crate::mvcc) fn offload_queue_bytes(&self) -> usize {
        self.offload_queue.bytes
    }

    /// Takes the chunk that has waited for longest, if it has nothing of a later entry than this one.
    pub(in crate::mvcc) fn next_to_offload(&mut self, until: Index) -> Option<IncompressibleChunk> {
        let (&(entry, number), _) = self.offload_queue.chunks.first_key_value()?;
        if entry > until {
            return None;
        }
        self.offload_queue.remove(entry, number);
        self.incompressible_chunk(number)
    }

    /// One step of a walk over the dense chunks that have rows up to this entry, but for new ones that still wait: the next
    /// one, if it is near, and the number to go on with. None at the end.
    pub(in crate::mvcc) fn scan_incompressible(
        &mut self,
        from: usize,
        until: Index,
    ) -> Option<(Option<IncompressibleChunk>, usize)> {
        let survivors = self.filling[Lane::Survivors as usize];
        if survivors.is_some_and(|it| {
            self.chunks[it]
                .as_ref()
                .is_some_and(|it| it.is_incompressible)
        }) {
            self.freeze_lane(Lane::Survivors);
        }
        let end = self.chunks.len().min(from + SCAN_CHUNKS_MAX);
        let wanted = |number: usize| {
            let chunk = self.chunks[number]
                .as_ref()
                .filter(|it| it.is_incompressible)?;
            let (first, last) = chunk.entries;
            // Survivors may wait and have lent values, too.
            let is_new = last > Index(0) && self.offload_queue.chunks.contains_key(&(last, number));
            (first <= until && !is_new).then_some((last, number))
        };
        let Some((last, number)) = (from..end).find_map(wanted) else {
            return (from < end).then_some((None, end));
        };
        self.offload_queue.remove(last, number);
        Some((self.incompressible_chunk(number), number + 1))
    }

    fn incompressible_chunk(&self, number: usize) -> Option<IncompressibleChunk> {
        let chunk = self.chunks[number].as_ref()?;
        let headers = chunk.headers.iter();
        let revisions = headers.map(|it| (chunk.main_base + i64::from(it.main), it.sub()));
        Some(IncompressibleChunk {
            contents: self.frozen_chunk(number)?,
            revisions: revisions.collect(),
            entries: chunk.entries,
        })
    }
}
