//! Bug injection: adds known bugs from etcd and other Raft systems to the core, to test that the
//! simulator finds them.
//!
//! A bug is enabled ("planted") at run time, and only for the thread that runs the simulation. At
//! most one bug is enabled at a time.
//!
//! Each injection site is a `failpoint!` macro, which expands to nothing without the Cargo feature
//! `museum`. Only the simulator enables that feature. `core/tests/museum.rs` checks that no shipped
//! binary does.

#[cfg(feature = "museum")]
pub mod availability;
#[cfg(feature = "museum")]
mod catalog;
#[cfg(feature = "museum")]
pub(crate) mod consensus;
mod failpoint;
#[cfg(feature = "museum")]
mod mutants;
#[cfg(feature = "museum")]
pub(crate) mod node;
#[cfg(feature = "museum")]
pub mod rejoin;
#[cfg(feature = "museum")]
pub(crate) mod storage;
#[cfg(feature = "museum")]
mod switch;
#[cfg(feature = "museum")]
pub(crate) mod watch;

#[cfg(feature = "museum")]
pub use crate::compat::museum::*;
#[cfg(feature = "museum")]
pub use catalog::{BugInfo, CATALOG, find};
pub(crate) use failpoint::failpoint;
#[cfg(feature = "museum")]
pub use mutants::{Effect, plant_mutant, planted_mutant, survey};
#[cfg(feature = "museum")]
pub use switch::{
    active_bug, inject, inject_globally, on_event, planted, strikes, with_trigger_limit,
};

/// A bug that can be injected. `catalog.rs` describes each bug and cites the issue, pull request or
/// commit that it comes from.
#[expect(missing_docs, reason = "the catalog documents each variant")]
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

/// Whether `bug` is injected. Always `false` without the `museum` feature.
#[cfg(not(feature = "museum"))]
#[inline(always)]
pub const fn planted(_: Bug) -> bool {
    false
}

/// Whether the injected `bug` should take effect at this call site. Always `false` without the
/// `museum` feature.
#[cfg(not(feature = "museum"))]
#[inline(always)]
pub const fn strikes(_: Bug) -> bool {
    false
}
