//! Loans: a long value that does not compress gives up its memory for a place in a file that has the same bytes.
//!
//! The store knows no files. It says which values it has and takes a place for each, which it compares first: so a wrong
//! place costs memory, never an answer. As with packing, the lock is held only to take a chunk and to put it back.

use std::sync::Arc;

use bytes::Bytes;

use super::arena::incompressible::IncompressibleChunk;
use super::arena::rewrite::{RecordForm, RewriteOutcome, RewrittenChunk};
use super::backing_file::BackingFile;
use super::codec::Base;
use super::record;
use super::state::Shared;
use super::stored_record::StoredRecord;
use crate::types::Index;

/// Who knows where values lie.
pub(crate) trait ValueLocator {
    /// These entries of the log have put the values that are asked for next.
    fn select_entries(&mut self, first: Index, last: Index);

    /// Whether a value that is lent from this file should move.
    fn is_outdated(&self, source: &Arc<BackingFile>) -> bool;

    /// The record of this revision.
    fn find_record(&self, revision: (i64, i64)) -> Option<(Bytes, &Arc<BackingFile>)>;

    /// Bytes that are likely to be these.
    fn find_value(&mut self, value: &[u8]) -> Option<(Bytes, &Arc<BackingFile>)>;
}

/// The loans of a store; see [`super::View::loans`].
#[derive(Debug)]
pub(crate) struct OffloadHandle {
    pub(super) shared: Arc<Shared>,
    /// Shorter values stay in memory.
    pub(crate) value_bytes_min: usize,
}

impl OffloadHandle {
    /// Bytes in memory that no place was looked for yet.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.shared.read().arena.offload_queue_bytes()
    }

    /// Finds places for the oldest of them, if no entry after `until` has put them; whether there were such.
    pub(crate) fn offload_next(&self, until: Index, locator: &mut impl ValueLocator) -> bool {
        let next = self.shared.write_background().arena.next_to_offload(until);
        next.inspect(|chunk| self.offload_chunk(chunk, locator))
            .is_some()
    }

    /// One step of a walk over all other values up to this entry, which begins at 0: those get a place that have none, or an
    /// outdated one. Returns where to go on.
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

    /// The records of a chunk; `None` if no value has got a place.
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

    /// A record in memory with its value in a file.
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
        // An image outlasts the log before it.
        if let Some((found, source)) = locator.find_record(revision).filter(|it| it.0 == plain) {
            return StoredRecord::file_backed(&found, source);
        }
        let (found, source) = locator.find_value(value)?;
        StoredRecord::file_backed_if_equal(plain, found, source)
    }
}

/// A lent record with its value in a newer file.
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
    // Everything around the value is compared, too, and the checksum that it had when it was put.
    let is_same = record::parse(&found).is_some_and(|fields| found[fields.value] == *value);
    let stored = is_same.then(|| StoredRecord::file_backed(&found, source))??;
    (stored.bytes == current).then_some(stored)
}
