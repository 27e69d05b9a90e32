//! Known bugs of this field, each planted where it would sit here, to see whether the simulator finds it.
//!
//! One at a time is switched on at run time, for the thread whose simulation it is to spoil. The feature `museum` is for
//! the simulator alone: without it every condition below is `false` when the code is compiled, and nothing of a bug is in
//! the binary (`core/tests/museum.rs`).

#[cfg(feature = "museum")]
mod catalog;
#[cfg(feature = "museum")]
mod mutants;
#[cfg(feature = "museum")]
mod switch;

#[cfg(feature = "museum")]
pub use crate::compat::museum::*;
#[cfg(feature = "museum")]
pub use catalog::{BugInfo, CATALOG, find};
#[cfg(feature = "museum")]
pub use mutants::{Effect, plant_mutant, planted_mutant, survey};
#[cfg(feature = "museum")]
pub use switch::{
    active_bug, inject, inject_globally, on_event, planted, strikes, with_trigger_limit,
};

/// A bug, named for what it does; `catalogue.rs` tells where each was met.
#[expect(missing_docs, reason = "the catalogue says what each of them is")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    SingleVoterCommitsUnsynced,
    ReadContextUsedAgain,
    ReadBeforeFirstCommit,
    ReadByLease,
    EarlierTermsCommitted,
    CommitIndexUnsorted,
    VoteByLengthFirst,
    SuffixDeletedFirst,
    AnswerBeforeSync,
    VoteUnsynced,
    VoteForgotten,
    ChangeBeforeCommit,
    ConfigurationAtAppend,
    NewVoterNotCounted,
    SnapshotWithLiveMembers,
    FailedSyncRepeated,
    SegmentNameUnsynced,
    ChecksumIgnored,
    ImageOverwritten,
    SnapshotsShareFile,
    CheckpointDuringInstall,
    LogBeforeImage,
    IndexBeforeRows,
    RowsBeforeIndex,
    RevisionFromRows,
    RangesCheckedByOneMember,
    RevisionDeliveredTwice,
    LeasedKeysUnordered,
    ProgressBeforeEvents,
    WatchBeginsAgain,
    SlowWatchSkips,
    DeletionAtBoundaryCompacted,
    LoneDeletionUnindexed,
    ProgressBeforeStart,
    FutureWatchLowered,
    WatchUnindexed,
    RevocationPassedOn,
    EndedLeaseRenewed,
    LockUnconfirmed,
    PermissionsUnmerged,
}

/// Whether this bug is planted here.
#[cfg(not(feature = "museum"))]
#[inline(always)]
pub const fn planted(_: Bug) -> bool {
    false
}

/// Whether this bug is planted here and would change what happens now.
#[cfg(not(feature = "museum"))]
#[inline(always)]
pub const fn strikes(_: Bug) -> bool {
    false
}
