//! Injected bugs in the WAL, the MVCC store and the apply path that do not fit in one failpoint.

use super::{Bug, strikes};
use crate::apply::kv::{Branch, Operation, ResponseMode};
use crate::disk::{DiskError, DiskFile};
use crate::types::{Index, Revision};
use crate::wal::log::EntryIndex;
use crate::wal::segment::Segment;

/// Zeroes and syncs the WAL's last span on disk, then rewrites it without syncing.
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

/// Skips a transaction's ranges, and so their checks, on members that have no waiting client.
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

/// Makes a restore repeat its last compaction, with an index that lacks the keys whose only row is
/// a tombstone. Both effects count as one trigger.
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
