//! Injected bugs whose code is too long to write inside a `failpoint!`. They affect the WAL, the
//! MVCC store and the code that applies Raft entries.

use super::{Bug, strikes};
use crate::apply::kv::{Branch, Operation, ResponseMode};
use crate::disk::{DiskError, DiskFile};
use crate::types::{Index, Revision};
use crate::wal::log::EntryIndex;
use crate::wal::segment::Segment;

/// If the bug `SuffixDeletedFirst` is injected, overwrites the last entries of the WAL segment with
/// zeros and syncs the file. It then writes the entries back without syncing, so a power loss can
/// lose entries that were already durable. The affected entries are the segment's last consecutive
/// entries of one term.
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

/// If the bug `RangesCheckedByOneMember` is injected, drops a transaction's range reads unless a
/// client is waiting for the response on this member. A member that drops the reads misses any
/// error that they would cause.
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

/// Whether the injected bug `LoneDeletionUnindexed` triggers while the store is being loaded from a
/// checkpoint. The bug has two effects:
///
/// - `forget` makes the store repeat its last compaction.
/// - `omit` drops a key from the key index if the key's only version is a tombstone.
///
/// The decision is made once per load, so that the two effects count as one trigger of the bug.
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
