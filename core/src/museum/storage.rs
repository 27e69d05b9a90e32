//! Injected bugs in the WAL, the MVCC store and the application of entries that are too long to
//! write inside a `failpoint!`.

use super::{Bug, strikes};
use crate::apply::kv::{Branch, Operation, ResponseMode};
use crate::disk::{DiskError, DiskFile};
use crate::types::{Index, Revision};
use crate::wal::log::EntryIndex;
use crate::wal::segment::Segment;

/// If `SuffixDeletedFirst` is injected, erases the last run of entries in the WAL segment, syncs
/// the erasure, and writes the entries back without syncing. A power loss can then lose entries
/// that were already durable.
pub(crate) fn rewrite_tail(
    segment: &mut Segment<impl DiskFile>,
    log: &EntryIndex,
) -> Result<(), DiskError> {
    let first = log.range().map_or(Index(0), |(first, _)| first);
    let mut positions = log.spans_from(first).iter().map(|span| span.position);
    let last = positions.rfind(|it| it.sequence == segment.sequence && it.offset < segment.length);
    if let Some(last) = last
        && strikes(Bug::SuffixDeletedFirst)
    {
        let file = &mut segment.file;
        let tail = file.read()?[last.offset as usize..segment.length as usize].to_vec();
        file.write_at(last.offset, &vec![0; tail.len()])?;
        file.sync()?;
        file.write_at(last.offset, &tail)?;
    }
    Ok(())
}

/// If `RangesCheckedByOneMember` is injected, drops a transaction's range reads on every member
/// where no client waits for the response. Those members then miss any error that a read would
/// cause.
pub(crate) fn skip_ranges(mut branch: Branch<'_>, mode: ResponseMode) -> Branch<'_> {
    let is_range = |operation: &Operation| matches!(operation, Operation::Range(_));
    if mode == ResponseMode::Unwanted
        && branch.operations.iter().any(is_range)
        && strikes(Bug::RangesCheckedByOneMember)
    {
        branch.operations.retain(|operation| !is_range(operation));
    }
    branch
}

/// Whether `LoneDeletionUnindexed` affects the current load of the store from a checkpoint. If so,
/// `forget` makes the store repeat its last compaction, and `omit` leaves the keys that have only a
/// tombstone out of the key index. Deciding this once makes both effects count as one trigger of
/// the bug.
#[derive(Clone, Copy)]
pub(crate) struct LostIndex(bool);

impl LostIndex {
    pub(crate) fn after(compaction: Option<Revision>) -> Self {
        Self(compaction.is_some() && strikes(Bug::LoneDeletionUnindexed))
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
