//! Finds the arena chunks with large incompressible values, such as encrypted data. To save memory,
//! these values are *offloaded*: replaced with references to the checkpoint or WAL segment that
//! already contains them.

use std::collections::BTreeMap;

use super::rewrite::FrozenChunk;
use super::{Arena, Lane};
use crate::sizes::Size;
use crate::sync::SMALL_SIZES;
use crate::types::Index;

/// The maximum number of memory chunks to search for incompressible values without releasing the
/// store's lock.
const SCAN_CHUNKS_MAX: Size = Size::new(
    "incompressible scan chunks",
    if SMALL_SIZES { 2 } else { 1024 },
);

/// The arena chunks that still hold incompressible values in memory, in Raft log order. To free
/// that memory, the store later replaces each such value with a reference to its copy in a
/// checkpoint or WAL segment. This is called offloading.
#[derive(Debug, Default)]
pub(super) struct OffloadQueue {
    /// For each chunk (block of memory), the total size of its incompressible values, in bytes. The
    /// map key is (Raft index, chunk number), where the index is that of the last entry that wrote
    /// to the chunk.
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

/// An arena chunk that holds incompressible values, together with the information needed to find
/// the same values in a checkpoint or WAL segment.
#[derive(Debug)]
pub(in crate::mvcc) struct IncompressibleChunk {
    pub(in crate::mvcc) contents: FrozenChunk,
    /// The (main, sub) revision of each record.
    pub(in crate::mvcc) revisions: Vec<(i64, i64)>,
    /// The indexes of the Raft entries that wrote the first and last record, or 0 if unknown.
    pub(in crate::mvcc) entries: (Index, Index),
}

impl Arena {
    /// Returns the total size of the values that are waiting to be offloaded. Offloading replaces a
    /// value in memory with a reference to its copy on disk.
    pub(in crate::mvcc) fn offload_queue_bytes(&self) -> usize {
        self.offload_queue.bytes
    }

    /// Dequeues the oldest chunk whose values are waiting to be offloaded (replaced with references
    /// to files). Returns `None` if the queue is empty, or if that chunk has rows from Raft entries
    /// after `until`.
    pub(in crate::mvcc) fn next_to_offload(&mut self, until: Index) -> Option<IncompressibleChunk> {
        let (&(entry, number), _) = self.offload_queue.chunks.first_key_value()?;
        if entry > until {
            return None;
        }
        self.offload_queue.remove(entry, number);
        self.incompressible_chunk(number)
    }

    /// Runs one step of a scan for chunks that hold incompressible values. The step starts at chunk
    /// number `from`, and skips two kinds of chunk:
    ///
    /// - Chunks that were written entirely by Raft entries after index `until`.
    /// - Newly written chunks that are still in the offload queue. Chunks wait in that queue for
    ///   their values to be replaced with file references.
    ///
    /// Returns the first matching chunk, if this step finds one, and the chunk number at which to
    /// resume. Returns `None` when the scan is complete.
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
        let end = self.chunks.len().min(from + SCAN_CHUNKS_MAX.get());
        let wanted = |number: usize| {
            let chunk = self.chunks[number]
                .as_ref()
                .filter(|it| it.is_incompressible)?;
            let (first, last) = chunk.entries;
            // Chunks in `offload_queue` are waiting for their values to be replaced with references
            // to a file. Skip a queued chunk that holds new writes, because `next_to_offload` will
            // handle it. Do not skip a queued chunk that compaction filled (`last` is 0), because
            // some of its values might already refer to an outdated file.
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
