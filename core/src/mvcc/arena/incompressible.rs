//! Finds the arena chunks with large incompressible values, such as encrypted data. To save memory,
//! these values are *offloaded*: replaced with references to the checkpoint or WAL segment that
//! already contains them.

use std::collections::BTreeMap;

use super::rewrite::FrozenChunk;
use super::{Arena, Lane};
use crate::types::Index;

/// The maximum number of arena chunks that the search for incompressible values examines each time
/// it holds the store's lock.
const SCAN_CHUNKS_MAX: usize = if cfg!(test) { 2 } else { 1024 };

/// The arena chunks whose incompressible values are still in memory, in Raft log order. These
/// values are waiting to be offloaded: replaced with references to a checkpoint or WAL segment.
#[derive(Debug, Default)]
pub(super) struct OffloadQueue {
    /// The total size in bytes of the incompressible values in each chunk. The map is keyed by
    /// (index of the last Raft entry that wrote to the chunk, chunk number).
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
    /// Returns the total size of the values that are queued for offloading, which replaces a value
    /// in memory with a reference to its copy on disk.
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
    /// number `from`. It skips chunks that hold only rows from Raft entries after `until`. It also
    /// skips newly written chunks that are still queued to be offloaded (have their values replaced
    /// with file references).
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
        let end = self.chunks.len().min(from + SCAN_CHUNKS_MAX);
        let wanted = |number: usize| {
            let chunk = self.chunks[number]
                .as_ref()
                .filter(|it| it.is_incompressible)?;
            let (first, last) = chunk.entries;
            // Skip a newly written chunk that is still in the offload queue, because
            // `next_to_offload` will handle it. Do not skip a queued chunk that compaction filled
            // (`last` is 0), because its rows may already refer to an outdated file.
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
