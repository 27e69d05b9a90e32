//! The source file that each injected bug changes. This is the ground truth for testing whether a
//! report names the right module.

use quorate_core::museum::Bug;

use crate::search::cause::Attribution;

/// How an attribution compares with the ground truth, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Verdict {
    /// The first named module contains the bug.
    First,
    /// Another named module contains the bug.
    Named,
    /// No module was named.
    Unknown,
    /// No named module contains the bug.
    Wrong,
}

impl Verdict {
    /// Judges the attribution of a failure that `bug` caused.
    pub fn of(attribution: &Attribution, bug: Bug) -> Self {
        let modules = &attribution.modules;
        match modules.iter().position(|it| it.contains(site(bug))) {
            Some(0) => Self::First,
            Some(_) => Self::Named,
            None if modules.is_empty() => Self::Unknown,
            None => Self::Wrong,
        }
    }
}

/// Returns the file in which `bug` takes effect, relative to the repository's root.
pub fn site(bug: Bug) -> &'static str {
    match bug {
        Bug::SingleVoterCommitsUnsynced
        | Bug::AnswerBeforeSync
        | Bug::VoteUnsynced
        | Bug::ConfigurationAtAppend => "core/src/consensus/durability.rs",
        Bug::ReadBeforeFirstCommit
        | Bug::ReadByLease
        | Bug::EarlierTermsCommitted
        | Bug::CommitIndexUnsorted
        | Bug::VoteByLengthFirst
        | Bug::NewVoterNotCounted => "core/src/consensus/mod.rs",
        Bug::ChangeBeforeCommit => "core/src/consensus/proposals.rs",
        Bug::SnapshotWithLiveMembers => "core/src/consensus/log.rs",
        Bug::ReadContextUsedAgain => "core/src/node/reads.rs",
        Bug::VoteForgotten => "core/src/node/recover.rs",
        Bug::CheckpointDuringInstall => "core/src/node/snapshots.rs",
        Bug::RevocationPassedOn | Bug::EndedLeaseRenewed => "core/src/node/leases.rs",
        Bug::SuffixDeletedFirst | Bug::FailedSyncRepeated | Bug::SegmentNameUnsynced => {
            "core/src/wal/write.rs"
        }
        Bug::ChecksumIgnored => "core/src/wal/record.rs",
        Bug::ImageOverwritten => "core/src/checkpoint/job/mod.rs",
        Bug::SnapshotsShareFile | Bug::LogBeforeImage => "core/src/checkpoint/install/mod.rs",
        Bug::IndexBeforeRows | Bug::RowsBeforeIndex => "core/src/checkpoint/schema/encode.rs",
        Bug::RevisionFromRows | Bug::LoneDeletionUnindexed => "core/src/mvcc/restore.rs",
        Bug::DeletionAtBoundaryCompacted => "core/src/mvcc/compact.rs",
        Bug::RangesCheckedByOneMember => "core/src/apply/kv/txn.rs",
        Bug::LeasedKeysUnordered => "core/src/apply/kv/operations.rs",
        Bug::RevisionDeliveredTwice => "core/src/watch/backlog.rs",
        Bug::ProgressBeforeEvents => "core/src/watch/mod.rs",
        Bug::ProgressBeforeStart => "core/src/watch/watcher.rs",
        Bug::WatchBeginsAgain | Bug::FutureWatchLowered | Bug::WatchUnindexed => {
            "core/src/watch/dispatch.rs"
        }
        Bug::SlowWatchSkips => "core/src/watch/deliver.rs",
        Bug::PermissionsUnmerged => "core/src/auth/rules.rs",
        // This bug is in the simulated client, so naming any module of the core is wrong.
        Bug::LockUnconfirmed => "sim/src/engine/world/workload/sessions.rs",
    }
}
