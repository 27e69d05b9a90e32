//! The source file that each injected bug changes. This is the ground truth for testing whether a
//! report names the right module.

use quorate_core::bugs::Bug;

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
    /// Checks the attribution of a failure that a bug in `file` caused.
    pub fn of(attribution: &Attribution, file: &str) -> Self {
        let modules = &attribution.modules;
        match modules.iter().position(|it| it.contains(file)) {
            Some(0) => Self::First,
            Some(_) => Self::Named,
            None if modules.is_empty() => Self::Unknown,
            None => Self::Wrong,
        }
    }
}

/// Returns the file in which `bug` takes effect, relative to the repository's root. Returns
/// `None` for a bug that the tests of failure analysis do not use.
pub fn site(bug: Bug) -> Option<&'static str> {
    let file = match bug {
        Bug::SingleVoterCommitsUnsynced
        | Bug::AnswerBeforeSync
        | Bug::VoteUnsynced
        | Bug::ConfigurationAtAppend => "core/src/protocol/consensus/durability.rs",
        Bug::ReadBeforeFirstCommit
        | Bug::ReadByLease
        | Bug::EarlierTermsCommitted
        | Bug::CommitIndexUnsorted
        | Bug::VoteByLengthFirst
        | Bug::NewVoterNotCounted => "core/src/protocol/consensus/mod.rs",
        Bug::ChangeBeforeCommit => "core/src/protocol/consensus/proposals.rs",
        Bug::SnapshotWithLiveMembers => "core/src/protocol/consensus/log.rs",
        Bug::ReadContextUsedAgain => "core/src/machine/node/reads.rs",
        Bug::VoteForgotten => "core/src/machine/node/recover.rs",
        Bug::CheckpointDuringInstall => "core/src/machine/node/snapshots.rs",
        Bug::RevocationPassedOn | Bug::EndedLeaseRenewed => "core/src/machine/node/leases.rs",
        Bug::SuffixDeletedFirst | Bug::FailedSyncRepeated | Bug::SegmentNameUnsynced => {
            "core/src/files/wal/write.rs"
        }
        Bug::ChecksumIgnored => "core/src/files/wal/record.rs",
        Bug::CheckpointOverwritten => "core/src/files/checkpoint/job/mod.rs",
        Bug::SnapshotsShareFile | Bug::LogBeforeSnapshot => {
            "core/src/files/checkpoint/install/mod.rs"
        }
        Bug::IndexBeforeRows | Bug::RowsBeforeIndex => "core/src/files/checkpoint/schema/encode.rs",
        Bug::RevisionFromRows | Bug::LoneDeletionUnindexed => "core/src/store/mvcc/restore.rs",
        Bug::DeletionAtBoundaryCompacted => "core/src/store/mvcc/compact.rs",
        Bug::RangesCheckedByOneMember => "core/src/state/apply/kv/txn.rs",
        Bug::LeasedKeysUnordered => "core/src/state/apply/kv/operations.rs",
        Bug::RevisionDeliveredTwice => "core/src/store/watch/backlog.rs",
        Bug::ProgressBeforeEvents => "core/src/store/watch/mod.rs",
        Bug::ProgressBeforeStart => "core/src/store/watch/watcher.rs",
        Bug::WatchBeginsAgain | Bug::FutureWatchLowered | Bug::WatchUnindexed => {
            "core/src/store/watch/dispatch.rs"
        }
        Bug::SlowWatchSkips => "core/src/store/watch/deliver.rs",
        Bug::PermissionsUnmerged => "core/src/state/auth/rules.rs",
        // This bug is in the simulated client, so naming any module of the core is wrong.
        Bug::LockUnconfirmed => "sim/src/engine/clients/workload/sessions.rs",
        _ => return None,
    };
    Some(file)
}
