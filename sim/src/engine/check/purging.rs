//! Checks Raft log compaction: last purged index <= checkpoint index <= applied index.
//!
//! A checkpoint is the copy of a member's store on its disk. It must cover every entry that is
//! purged from the WAL, and must contain only applied entries. The WAL must never refer to a
//! checkpoint that is not on disk.

use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Write;

use super::symptoms::Symptom;
use super::{Checked, Facts, show};
use crate::runtime::member_map::MemberMap;

/// The Raft index of the checkpoint on each member's disk.
#[derive(Debug, Default)]
pub struct CheckpointIndexes(MemberMap<u64>);

impl CheckpointIndexes {
    /// Returns the index of the member's checkpoint, or 0 if it has none.
    pub(crate) fn index_of(&self, member: MemberId) -> u64 {
        self.0.get(&member).copied().unwrap_or(0)
    }

    /// Records the checkpoint that a member has written, installed or loaded at startup.
    pub fn on_checkpoint(&mut self, member: MemberId, index: u64) {
        self.0.insert(member, index);
    }

    /// Checks that a member's checkpoint is not ahead of its applied index.
    pub(crate) fn check_applied(
        &self,
        facts: &mut Facts,
        member: MemberId,
        applied: u64,
    ) -> Checked {
        let checkpoint_index = self.index_of(member);
        facts.check("raft.purge-order", checkpoint_index <= applied, || {
            format!(
                "{} has a checkpoint at index {checkpoint_index}, but it has only applied up to index \
                 {applied}",
                show::member(member)
            )
        })
    }

    /// Checks that a member requests a checkpoint only at an index that it has applied.
    pub fn check_requested(
        facts: &mut Facts,
        member: MemberId,
        index: u64,
        applied: u64,
    ) -> Checked {
        facts.check("raft.purge-order", index <= applied, || {
            format!(
                "{} started a checkpoint at index {index}, but it has only applied up to index \
                 {applied}",
                show::member(member)
            )
        })
    }

    /// Checks a WAL write against the member's checkpoint. If the write records a snapshot, the
    /// checkpoint on disk must already cover the snapshot's index. If the write purges entries, the
    /// checkpoint must already cover those entries.
    pub(crate) fn check_wal_write(
        &self,
        facts: &mut Facts,
        member: MemberId,
        write: &Write,
    ) -> Checked {
        let checkpoint_index = match &write.install {
            // This write installs a new checkpoint first.
            Some(install) if install.replaces_database() => install.index().0,
            _ => self.index_of(member),
        };
        if let Some(record) = &write.snapshot {
            let index = record.index.0;
            facts.check(
                Symptom::DanglingSnapshotRecord,
                index <= checkpoint_index,
                || {
                    format!(
                        "{} recorded a snapshot at index {index} in its WAL, but the checkpoint on \
                     its disk is at index {checkpoint_index}",
                        show::member(member)
                    )
                },
            )?;
        }
        match write.purge_before {
            Some(before) => Ok(check_covered(facts, member, before.0, checkpoint_index)?),
            None => Ok(()),
        }
    }

    /// Checks that the member's checkpoint covers all Raft entries below the index `before`. The
    /// member is about to purge those entries from its WAL.
    pub(crate) fn check_purge(&self, facts: &mut Facts, member: MemberId, before: u64) -> Checked {
        check_covered(facts, member, before, self.index_of(member))
    }
}

/// Checks that a WAL purge deleted the right number of segments. The member requested a purge of
/// the entries below index `before`. The entries from `before` on must all still be in the WAL, and
/// the oldest remaining segment must still be needed.
///
/// `removed` is the number of deleted segments. `segment_starts` holds the first index of each
/// remaining segment.
pub(crate) fn check_purged(
    facts: &mut Facts,
    member: MemberId,
    (before, removed): (u64, usize),
    segment_starts: &[u64],
) -> Checked {
    let is_needed = segment_starts.get(1).is_none_or(|next| *next >= before);
    let is_kept = removed == 0 || segment_starts.first().is_some_and(|first| *first <= before);
    facts.check("raft.purged", is_needed && is_kept, || {
        let how = if is_kept { "too few" } else { "too many" };
        format!(
            "{} removed {how} WAL segments when it purged entries before index {before}: the \
             remaining segments start at indexes {}",
            show::member(member),
            show::list(segment_starts)
        )
    })
}

fn check_covered(
    facts: &mut Facts,
    member: MemberId,
    before: u64,
    checkpoint_index: u64,
) -> Checked {
    facts.check("raft.purge-order", before <= checkpoint_index + 1, || {
        format!(
            "{} purged log entries before index {before}, but its checkpoint only covers up to \
             index {checkpoint_index}",
            show::member(member)
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::types::{Index, Term};
    use quorate_core::protocol::interface::SnapshotRecord;
    use quorate_proto::raftpb::ConfState;

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_too_many_or_too_few_purged_segments() {
        let check = |before, segment_starts: &[u64]| {
            check_purged(&mut Facts::new(), A, (before, 1), segment_starts).is_ok()
        };
        assert!(check(9, &[1]) && check(9, &[4, 9]) && check(9, &[4, 20, 30]));
        assert!(!check(9, &[1, 8]) && !check(9, &[0, 4, 12]));
        assert!(!check(9, &[10, 20]) && !check(9, &[]));
    }

    #[test]
    fn detects_purge_before_checkpoint_exists() {
        let (mut checkpoints, mut facts) = (CheckpointIndexes::default(), Facts::new());
        let accepts = |checkpoints: &CheckpointIndexes, record, purge_before| {
            let write = Write {
                snapshot: Some(SnapshotRecord {
                    index: Index(record),
                    term: Term(1),
                    conf_state: ConfState::default(),
                }),
                purge_before: Some(Index(purge_before)),
                ..Write::default()
            };
            checkpoints
                .check_wal_write(&mut Facts::new(), A, &write)
                .is_ok()
        };
        assert!(!accepts(&checkpoints, 9, 10));
        checkpoints.on_checkpoint(A, 9);
        assert!(accepts(&checkpoints, 9, 10));
        assert!(!accepts(&checkpoints, 10, 10) && !accepts(&checkpoints, 9, 11));
        assert!(checkpoints.check_purge(&mut facts, A, 11).is_err());
        checkpoints.check_applied(&mut facts, A, 9).unwrap();
        assert!(checkpoints.check_applied(&mut facts, A, 8).is_err());
        assert!(CheckpointIndexes::check_requested(&mut facts, A, 9, 8).is_err());
    }
}
