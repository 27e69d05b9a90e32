//! Moves values between memory and the files that already contain them, one chunk at a time.
//!
//! The store opens no files. A [`ValueLocator`] suggests where each value is, and the store checks
//! the bytes there before it uses them. A wrong location therefore never corrupts a read.

use std::sync::Arc;

use bytes::Bytes;

use super::arena::rewrite::{FrozenChunk, FrozenRow, Moved};
use super::backing_file::BackingFile;
use super::state::Shared;
use super::stored_record::{Access, FileValue, Stub, value_len};
use super::usage::{SizeClass, ValueUsage};
use crate::primitives::types::Index;

/// Finds copies of values in a checkpoint or in WAL segments. The results must be readable slices
/// of the returned file.
pub(crate) trait ValueLocator {
    /// Announces that the Raft entries `first..=last` wrote the values that are looked up next.
    fn select_entries(&mut self, first: Index, last: Index);

    /// Returns whether the checkpoint supersedes `file`.
    fn is_outdated(&self, file: &Arc<BackingFile>) -> bool;

    /// Looks up the encoded `KeyValue` with this (main, sub) revision in the checkpoint.
    fn find_record(&mut self, revision: (i64, i64)) -> Option<(Bytes, &Arc<BackingFile>)>;

    /// Searches the WAL for bytes that probably equal `value`.
    fn find_value(&mut self, value: &[u8]) -> Option<(&[u8], &Arc<BackingFile>)>;
}

/// The changes to a store's files that the offloader cannot see in a directory listing.
#[derive(Debug, Default)]
pub(crate) struct FileChanges {
    /// The files that the store was loaded from.
    pub(crate) loaded: Vec<Arc<BackingFile>>,
    /// The index of a checkpoint that a repair has written a second time.
    pub(crate) rewritten: Option<Index>,
}

/// A handle for moving a store's values from any thread.
#[derive(Debug)]
pub(crate) struct OffloadHandle {
    pub(super) shared: Arc<Shared>,
}

impl OffloadHandle {
    pub(crate) fn usage(&self) -> ValueUsage {
        self.shared.read().arena.usage()
    }

    /// Returns whether the store still has rows that a requested compaction will remove.
    pub(crate) fn is_compacting(&self) -> bool {
        let state = self.shared.read();
        state.scheduled != state.finished
    }

    /// Makes all file-backed values movable, and returns the changes since the last call.
    pub(crate) fn take_file_changes(&self) -> FileChanges {
        let mut state = self.shared.write_background();
        state.arena.freeze_file_backed();
        std::mem::take(&mut state.file_changes)
    }

    /// Makes even the newest values movable.
    pub(crate) fn freeze_all(&self) {
        self.shared.write_background().arena.freeze_all();
    }

    /// Allows another attempt for the values that could not be moved.
    pub(crate) fn requeue(&self) {
        self.shared.write_background().arena.requeue();
    }

    /// Evicts the oldest values of `class`, if entries up to `until` wrote them. Returns whether
    /// there were any.
    pub(crate) fn evict(
        &self,
        class: SizeClass,
        until: Index,
        locator: &mut impl ValueLocator,
    ) -> bool {
        let Some(chunk) = self
            .shared
            .write_background()
            .arena
            .next_to_evict(class, until)
        else {
            return false;
        };
        locator.select_entries(chunk.entries.0, chunk.entries.1);
        self.rewrite(&chunk, |row, out| {
            (row.file.is_none() && is_in(class, row)).then(|| evict_row(row, locator, out))?
        });
        true
    }

    /// Copies the newest file-backed values of `class` to memory, if they fit in `bytes_max`.
    /// Returns whether there were any.
    pub(crate) fn admit(&self, class: SizeClass, bytes_max: usize) -> bool {
        let Some(chunk) = self
            .shared
            .write_background()
            .arena
            .next_to_admit(class, bytes_max)
        else {
            return false;
        };
        self.rewrite(&chunk, |row, out| {
            is_in(class, row).then(|| self.load_row(row, out))?
        });
        true
    }

    /// Runs one step of a scan that points the values in outdated files at the checkpoint. Pass 0
    /// for the first step. Returns the `from` for the next step, or `None` at the end.
    ///
    /// The checkpoint lacks the compacted values that a slow watch still needs. Up to `copy_bytes`
    /// of them move to memory, because each could otherwise keep a whole replaced checkpoint.
    pub(crate) fn relocate(
        &self,
        from: usize,
        locator: &mut impl ValueLocator,
        copy_bytes: &mut usize,
    ) -> Option<usize> {
        let is_outdated = |file: &Arc<BackingFile>| locator.is_outdated(file);
        let (chunk, next) = self.shared.read().arena.find_outdated(from, is_outdated)?;
        if let Some(chunk) = chunk {
            locator.select_entries(chunk.entries.0, chunk.entries.1);
            self.rewrite(&chunk, |row, out| {
                row.file.filter(|file| locator.is_outdated(file))?;
                relocate_row(row, locator, out).or_else(|| {
                    *copy_bytes = copy_bytes.checked_sub(value_len(row.stored))?;
                    self.load_row(row, out)
                })
            });
        }
        Some(next)
    }

    /// Appends the whole record of a file-backed row.
    fn load_row(&self, row: FrozenRow<'_>, out: &mut Vec<u8>) -> Option<Moved> {
        let value = FileValue::new(row.stored, row.file?);
        let read = value
            .load(Access::Sequential)
            .and_then(|()| value.append_loaded(out));
        self.shared.damage.check(read).ok()?;
        Some(Moved::ToMemory)
    }

    fn rewrite(
        &self,
        chunk: &FrozenChunk,
        move_row: impl FnMut(FrozenRow<'_>, &mut Vec<u8>) -> Option<Moved>,
    ) {
        if let Some(new) = chunk.rewrite(move_row) {
            self.shared
                .write_background()
                .arena
                .install_rewrite(chunk, new);
        }
    }

    /// Lists the store's part of `Offloader::resources`.
    pub(crate) fn resources(&self, checkpoint: Index) -> Vec<(&'static str, bool)> {
        let arena = &self.shared.read().arena;
        vec![
            (
                "a value in a replaced file",
                arena.uses_file_obsolete_at(checkpoint),
            ),
            (
                "an evictable value in memory",
                arena.caches_values_up_to(checkpoint),
            ),
        ]
    }
}

fn is_in(class: SizeClass, row: FrozenRow<'_>) -> bool {
    SizeClass::of(value_len(row.stored)) == class
}

fn evict_row(
    row: FrozenRow<'_>,
    locator: &mut impl ValueLocator,
    out: &mut Vec<u8>,
) -> Option<Moved> {
    let stub = Stub::of_record(row.stored)?;
    // The checkpoint outlives the WAL segments that it covers, so it comes first.
    if let Some((found, file)) = locator
        .find_record(row.revision)
        .filter(|it| it.0 == row.stored)
    {
        return point_at(stub, &found[stub.head.len()..], file, out);
    }
    let value = &row.stored[stub.head.len()..][..stub.value_len];
    let (found, file) = locator.find_value(value).filter(|it| it.0 == value)?;
    point_at(stub, found, file, out)
}

fn relocate_row(
    row: FrozenRow<'_>,
    locator: &mut impl ValueLocator,
    out: &mut Vec<u8>,
) -> Option<Moved> {
    let (found, file) = locator.find_record(row.revision)?;
    // The revision identifies the record and the checksum verifies it, so the old file is not read.
    let stub = Stub::of_record(&found).filter(|it| *it == Stub::parse(row.stored))?;
    point_at(stub, &found[stub.head.len()..], file, out)
}

/// Appends a stub whose value is at the start of `part`, a slice of `file`.
fn point_at(
    stub: Stub<'_>,
    part: &[u8],
    file: &Arc<BackingFile>,
    out: &mut Vec<u8>,
) -> Option<Moved> {
    stub.write(file.offset_of(part)?, out);
    Some(Moved::ToFile(Arc::clone(file)))
}
