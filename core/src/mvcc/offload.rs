//! Value offloading: frees the memory of large incompressible values, by replacing each value with
//! a reference to the same bytes in a checkpoint or WAL segment.
//!
//! The store performs no file I/O. A [`ValueLocator`] finds the likely location of each value in a
//! memory-mapped file. Before the store uses a location, it checks that the bytes there equal the
//! value. If they differ, the value stays in memory, so a wrong location never corrupts a read.
//!
//! Values are processed one chunk (buffer of key versions) at a time. The store is locked only to
//! get a chunk, and later to swap in the rewritten chunk.

use std::sync::Arc;

use bytes::Bytes;

use super::arena::incompressible::IncompressibleChunk;
use super::arena::rewrite::{RecordForm, RewriteOutcome, RewrittenChunk};
use super::backing_file::BackingFile;
use super::codec::Base;
use super::record;
use super::state::Shared;
use super::stored_record::{StoredRecord, check_file_backed};
use crate::types::Index;

/// Finds the on-disk copy of a value in a memory-mapped checkpoint or WAL segment.
pub(crate) trait ValueLocator {
    /// Restricts later searches of the WAL to the Raft entries `first..=last`. Call this method
    /// before looking up the values that those entries wrote.
    fn select_entries(&mut self, first: Index, last: Index);

    /// Returns whether a newer file supersedes `source`. If so, values that are currently read from
    /// `source` should be read from the newer file instead.
    fn is_outdated(&self, source: &Arc<BackingFile>) -> bool;

    /// Looks up the encoded `KeyValue` with this (main, sub) revision in the checkpoint.
    fn find_record(&self, revision: (i64, i64)) -> Option<(Bytes, &Arc<BackingFile>)>;

    /// Searches for `value` in the WAL entries that [`Self::select_entries`] chose. The search
    /// compares only lengths and checksums, so the caller must verify that the returned bytes equal
    /// `value`.
    fn find_value(&mut self, value: &[u8]) -> Option<(Bytes, &Arc<BackingFile>)>;
}

/// A handle for offloading a store's large incompressible values. Offloading replaces a value in
/// memory with a reference to the same bytes in a checkpoint or WAL segment. See
/// [`super::View::offload_handle`].
#[derive(Debug)]
pub(crate) struct OffloadHandle {
    pub(super) shared: Arc<Shared>,
    /// The minimum size of a value to offload. Smaller values stay in memory.
    pub(crate) value_bytes_min: usize,
}

impl OffloadHandle {
    /// Returns the total size in bytes of the incompressible values that are waiting to be
    /// offloaded. Offloading replaces a value in memory with a reference to its copy on disk.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.shared.read().arena.offload_queue_bytes()
    }

    /// Frees memory by replacing large values with references to their copies in files. Processes
    /// the oldest chunk (block of stored key versions) in the queue for this work. Does nothing if
    /// a Raft entry after `until` wrote to that chunk. Returns whether a chunk was processed.
    pub(crate) fn offload_next(&self, until: Index, locator: &mut impl ValueLocator) -> bool {
        let next = self.shared.write_background().arena.next_to_offload(until);
        next.inspect(|chunk| self.offload_chunk(chunk, locator))
            .is_some()
    }

    /// Runs one step of a scan over the blocks of memory that hold the store's records. The scan
    /// visits each incompressible value that was written at or before Raft index `until`:
    ///
    /// - If the value is still in memory, it is replaced with a reference to its copy in a file.
    /// - If the value refers to an outdated file, it is changed to refer to the current checkpoint.
    ///
    /// Pass 0 as `from` for the first step. Returns the `from` for the next step, or `None` when
    /// the scan is complete.
    pub(crate) fn rescan_step(
        &self,
        from: usize,
        until: Index,
        locator: &mut impl ValueLocator,
    ) -> Option<usize> {
        let step = self
            .shared
            .write_background()
            .arena
            .scan_incompressible(from, until);
        let (chunk, next) = step?;
        chunk.inspect(|chunk| self.offload_chunk(chunk, locator));
        Some(next)
    }

    fn offload_chunk(&self, chunk: &IncompressibleChunk, locator: &mut impl ValueLocator) {
        locator.select_entries(chunk.entries.0, chunk.entries.1);
        let outcome = RewriteOutcome {
            rewritten: self.rewrite_chunk(chunk, locator),
            incompressible_bytes: 0,
        };
        if outcome.rewritten.is_some() {
            let mut state = self.shared.write_background();
            state.arena.install_rewrite(&chunk.contents, outcome);
        }
    }

    /// Rebuilds an in-memory chunk of key versions so that its large values become references into
    /// the current WAL segments or checkpoint file. Returns `None` if no value had to change.
    fn rewrite_chunk(
        &self,
        chunk: &IncompressibleChunk,
        locator: &mut impl ValueLocator,
    ) -> Option<RewrittenChunk> {
        let mut rewritten = RewrittenChunk::default();
        let mut has_changed = false;
        for ((record, form), revision) in chunk.contents.records().zip(&chunk.revisions) {
            let start = rewritten.bytes.len();
            let (offloaded, base) = match form {
                RecordForm::Removed => {
                    rewritten.finish_record(start, None)?;
                    continue;
                }
                RecordForm::Inline(_) => (self.offload_record(record, *revision, locator), None),
                RecordForm::OutOfLine(base) | RecordForm::AwaitingCompression(base, _) => (
                    relocate_record(record, base, *revision, locator),
                    Some(base),
                ),
            };
            has_changed |= offloaded.is_some();
            let (bytes, base) = match &offloaded {
                Some(offloaded) => (&offloaded.bytes[..], offloaded.base.as_ref()),
                None => (record, base),
            };
            rewritten.bytes.extend_from_slice(bytes);
            rewritten.finish_record(start, base.cloned())?;
        }
        has_changed.then(|| rewritten.shrunk())
    }

    /// Returns a copy of the encoded `KeyValue` `plain` without its value. In place of the value,
    /// the copy refers to the checkpoint or WAL segment that contains the same bytes. Returns
    /// `None` if the value is small or is not found in any file.
    fn offload_record(
        &self,
        plain: &[u8],
        revision: (i64, i64),
        locator: &mut impl ValueLocator,
    ) -> Option<StoredRecord> {
        if plain.len() < self.value_bytes_min {
            return None;
        }
        let value = &plain[record::fields(plain).value];
        if value.len() < self.value_bytes_min {
            return None;
        }
        // Look for the value in the checkpoint first, and then in the WAL. If both have the value,
        // the WAL segment will be deleted before the checkpoint, so a reference to the checkpoint
        // lasts longer.
        if let Some((found, source)) = locator.find_record(revision).filter(|it| it.0 == plain) {
            return StoredRecord::file_backed(&found, source);
        }
        let (found, source) = locator.find_value(value)?;
        StoredRecord::file_backed_if_equal(plain, found, source)
    }
}

/// Returns a copy of the encoded `KeyValue` `current` that refers to its value in the latest
/// checkpoint file, instead of in an older file. Returns `None` if the value does not need to move,
/// or if the checkpoint has no identical record.
fn relocate_record(
    current: &[u8],
    base: &Base,
    revision: (i64, i64),
    locator: &impl ValueLocator,
) -> Option<StoredRecord> {
    let Base::FileBacked { value, source } = base else {
        return None;
    };
    if !source.is_offloaded || !locator.is_outdated(source) {
        return None;
    }
    let (found, source) = locator.find_record(revision)?;
    // Use the checkpoint's copy only if it is identical to the current record. First compare the
    // values (`is_same`). Then compare the encoded record with `current`. That second comparison
    // covers the other fields, including the checksum from when the value was first moved to a
    // file.
    let is_same = record::parse(&found).is_some_and(|fields| found[fields.value] == *value);
    // If the old file is damaged, only that checksum can verify the new copy.
    let is_usable = is_same
        || record::parse(&found)
            .and(check_file_backed(current, base))
            .is_some();
    let stored = is_usable.then(|| StoredRecord::file_backed(&found, source))??;
    (stored.bytes == current).then_some(stored)
}
