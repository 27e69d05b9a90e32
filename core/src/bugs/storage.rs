//! Injected bugs whose code is too long to write inside a `failpoint!`. They affect the WAL, the
//! MVCC store and the code that applies Raft entries.

use super::registry::Bug;
use super::switch::triggers;
use crate::files::wal::log::EntryIndex;
use crate::files::wal::segment::Segment;
use crate::primitives::disk::{DiskError, DiskFile};
use crate::primitives::types::{Index, Revision};
use crate::state::apply::kv::{Branch, Operation, ResponseMode};

/// Implements the injected bug `SuffixDeletedFirst`, and does nothing unless that bug is enabled.
/// The bug zeroes the tail of the WAL segment, syncs the file, and writes the tail back without
/// syncing. A power loss can then lose entries that were already durable.
///
/// The tail starts at the segment's last run of consecutive entries that share a term.
pub(crate) fn rewrite_tail(
    segment: &mut Segment<impl DiskFile>,
    log: &EntryIndex,
) -> Result<(), DiskError> {
    let first = log.range().map_or(Index(0), |(first, _)| first);
    let mut positions = log.spans_from(first).iter().map(|span| span.position);
    let last = positions.rfind(|it| it.sequence == segment.sequence && it.offset < segment.length);
    if let Some(last) = last
        && triggers(Bug::SuffixDeletedFirst)
    {
        let file = &mut segment.file;
        let tail = file.read()?[last.offset as usize..segment.length as usize].to_vec();
        file.write_at(last.offset, &vec![0; tail.len()])?;
        file.sync()?;
        file.write_at(last.offset, &tail)?;
    }
    Ok(())
}

/// Implements the injected bug `RangesCheckedByOneMember`. With the bug, only the member that must
/// respond to the client executes a transaction's range reads. The other members drop the reads,
/// and so miss any error that the reads would cause.
pub(crate) fn skip_ranges(mut branch: Branch<'_>, mode: ResponseMode) -> Branch<'_> {
    let is_range = |operation: &Operation| matches!(operation, Operation::Range(_));
    if mode == ResponseMode::Unwanted
        && branch.operations.iter().any(is_range)
        && triggers(Bug::RangesCheckedByOneMember)
    {
        branch.operations.retain(|operation| !is_range(operation));
    }
    branch
}

/// Records whether the injected bug `LoneDeletionUnindexed` triggers during one load of the store
/// from a checkpoint. Each of the bug's two effects is a method of this type:
///
/// - `forget` makes the store repeat its last compaction.
/// - `omit` drops a key from the key index if the key's only version is a tombstone.
///
/// Both methods use this one stored flag, so together they count as one trigger of the bug.
#[derive(Clone, Copy)]
pub(crate) struct LostIndex(bool);

impl LostIndex {
    pub(crate) fn after(compaction: Option<Revision>) -> Self {
        Self(compaction.is_some() && triggers(Bug::LoneDeletionUnindexed))
    }

    pub(crate) fn forget(self, finished: Option<Revision>) -> Option<Revision> {
        finished.filter(|_| !self.0)
    }

    pub(crate) fn omit<T>(
        self,
        mut rows: Vec<T>,
        is_lone_tombstone: impl Fn(&T) -> bool,
    ) -> Vec<T> {
        rows.retain(|row| !(self.0 && is_lone_tombstone(row)));
        rows
    }
}
