//! Finds the arena chunks with large incompressible values, such as encrypted data. To save memory,
//! these values are *offloaded*: replaced with references to the checkpoint or WAL segment that
//! already contains them.

use std::collections::BTreeMap;

use super::rewrite::FrozenChunk;
use super::{Arena, Lane};
use crate::types::Index;

/// The maximum number of chunks scanned per lock acquisition.
const SCAN_CHUNKS_MAX: usize = if cfg!(test) { 2 } else { 1024 };

/// The chunks with incompressible values that wait to be offloaded, in Raft log order.
#[derive(Debug, Default)]
pub(super) struct OffloadQueue {
    /// The size of each chunk's incompressible values in bytes. The key is the index of the last
    /// Raft entry that wrote to the chunk, and the chunk number.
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

/// A chunk with incompressible values, and the information needed to find them in files.
#[derive(Debug)]
pub(in crate::mvcc) struct IncompressibleChunk {
    pub(in crate::mvcc) contents: FrozenChunk,
    /// The (main, sub) revision of each record.
    pub(in crate::mvcc) revisions: Vec<(i64, i64)>,
    /// The indexes of the Raft entries that wrote the first and last record, or 0 if unknown.
    pub(in crate::mvcc) entries: (Index, Index),
}

impl Arena {
    /// Returns the total size of the values that wait to be offloaded.
    pub(in crate::mvcc) fn offload_queue_bytes(&self) -> usize {
        self.offload_queue.bytes
    }

    /// Dequeues the oldest chunk to offload, unless it has rows from Raft entries after `until`.
    pub(in crate::mvcc) fn next_to_offload(&mut self, until: Index) -> Option<IncompressibleChunk> {
        let (&(entry, number), _) = self.offload_queue.chunks.first_key_value()?;
        if entry > until {
            return None;
        }
        self.offload_queue.remove(entry, number);
        self.incompressible_chunk(number)
    }

    /// Runs one step of a scan over the chunks with incompressible values from Raft entries up to
    /// `until`, starting at chunk number `from`. Skips newly written chunks that are still in the
    /// offload queue.
    ///
    /// Returns the next such chunk, if one is found within this step, and the chunk number to
    /// resume from. Returns `None` at the end.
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
            // A queued chunk is left to `next_to_offload`, unless compaction moved its rows there
            // (`last` is 0). Such rows may already refer to an outdated file, so the scan must
            // visit them.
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
