//! The released bug types and their switches, as adapters to the registry.

#[cfg(feature = "museum")]
pub use enabled::*;

#[cfg(feature = "museum")]
use super::{registry, switch};

macro_rules! catalog {
    ($($bug:ident)+) => {
        /// One of the bugs that come from other systems.
        #[expect(missing_docs, reason = "the registry describes each bug")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($bug,)+
        }

        /// The descriptions of all variants of [`Bug`], in order.
        #[cfg(feature = "museum")]
        pub const CATALOG: [BugInfo; 40] = [$(BugInfo {
            id: registry::Bug::$bug.id(),
            bug: Bug::$bug,
            source: registry::Bug::$bug.source().unwrap(),
            mechanism: registry::Bug::$bug.mechanism(),
        }),+];

        #[cfg(feature = "museum")]
        fn registered(bug: Bug) -> registry::Bug {
            [$(registry::Bug::$bug),+][bug as usize]
        }
    };
}

catalog! {
    SingleVoterCommitsUnsynced ReadContextUsedAgain ReadBeforeFirstCommit ReadByLease
    EarlierTermsCommitted CommitIndexUnsorted VoteByLengthFirst SuffixDeletedFirst AnswerBeforeSync
    VoteUnsynced VoteForgotten ChangeBeforeCommit ConfigurationAtAppend NewVoterNotCounted
    SnapshotWithLiveMembers FailedSyncRepeated SegmentNameUnsynced ChecksumIgnored ImageOverwritten
    SnapshotsShareFile CheckpointDuringInstall LogBeforeImage IndexBeforeRows RowsBeforeIndex
    RevisionFromRows RangesCheckedByOneMember RevisionDeliveredTwice LeasedKeysUnordered
    ProgressBeforeEvents WatchBeginsAgain SlowWatchSkips DeletionAtBoundaryCompacted
    LoneDeletionUnindexed ProgressBeforeStart FutureWatchLowered WatchUnindexed RevocationPassedOn
    EndedLeaseRenewed LockUnconfirmed PermissionsUnmerged
}

/// Whether `bug` is injected. Always `false` without the `museum` feature.
#[cfg(not(feature = "museum"))]
pub const fn planted(_: Bug) -> bool {
    false
}

/// Whether `bug` should take effect now. Always `false` without the `museum` feature.
#[cfg(not(feature = "museum"))]
pub const fn strikes(_: Bug) -> bool {
    false
}

#[cfg(feature = "museum")]
mod enabled {
    use super::{Bug, CATALOG, registered, registry, switch};

    /// The catalog entry of an injectable bug.
    #[derive(Clone, Copy, Debug)]
    pub struct BugInfo {
        /// The bug's ID, from `B01` to `B40`.
        pub id: &'static str,
        /// The `Bug` variant that selects this bug for injection.
        pub bug: Bug,
        /// The original issue, pull request or commit.
        pub source: &'static str,
        /// A description of the faulty behavior.
        pub mechanism: &'static str,
    }

    /// Looks up a bug by ID (`B07`) or name (`VoteByLengthFirst`), ignoring case.
    pub fn find(name: &str) -> Option<&'static BugInfo> {
        info(registry::Bug::find(name)?)
    }

    /// Returns the catalog entry of the bug that is injected on this thread.
    pub fn active_bug() -> Option<&'static BugInfo> {
        switch::injected().find_map(info)
    }

    fn info(bug: registry::Bug) -> Option<&'static BugInfo> {
        CATALOG.iter().find(|it| registered(it.bug) == bug)
    }

    /// Returns whether `bug` is injected on this thread.
    pub fn planted(bug: Bug) -> bool {
        switch::planted(registered(bug))
    }

    /// Like [`planted`], but counts toward the trigger limit.
    pub fn strikes(bug: Bug) -> bool {
        switch::strikes(registered(bug))
    }

    /// Sets or clears the injected bug on this thread.
    pub fn inject(bug: Option<Bug>) {
        for it in CATALOG {
            switch::set_injected(registered(it.bug), bug == Some(it.bug));
        }
    }

    /// Sets or clears the injected bug on this thread and on all threads started later.
    pub fn inject_globally(bug: impl Into<Option<Bug>>) {
        inject(bug.into());
        switch::share_with_new_threads();
    }
}

#[cfg(feature = "museum")]
pub(super) mod released_rejoin {
    use super::{registry, switch};

    /// A bug that can be injected into the rejoin protocol.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    #[expect(missing_docs, reason = "the registry describes each bug")]
    pub enum RejoinBug {
        OldId,
        MajorityBootstrap,
    }

    impl RejoinBug {
        /// Every bug, with its name on the command line.
        pub const ALL: &[(&str, Self)] = &[
            ("old-id", Self::OldId),
            ("majority-bootstrap", Self::MajorityBootstrap),
        ];
    }

    /// Enables `bug` on the current thread, in place of any other bug of this type.
    pub fn inject(bug: Option<RejoinBug>) {
        for (id, it) in RejoinBug::ALL {
            switch::set_injected(
                registry::Bug::find(id).expect("a registered bug"),
                bug == Some(*it),
            );
        }
    }
}

#[cfg(feature = "museum")]
pub(super) mod released_availability {
    use super::{registry, switch};

    /// A bug that can be injected into adaptive availability.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    #[expect(missing_docs, reason = "the registry describes each bug")]
    pub enum AvailabilityBug {
        DuplicatedProposal,
        EarlyAcknowledgment,
    }

    impl AvailabilityBug {
        /// Every bug, with its name on the command line.
        pub const ALL: &[(&str, Self)] = &[
            ("duplicated-proposal", Self::DuplicatedProposal),
            ("early-acknowledgment", Self::EarlyAcknowledgment),
        ];
    }

    /// Enables `bug` on the current thread, in place of any other bug of this type.
    pub fn inject(bug: Option<AvailabilityBug>) {
        for (id, it) in AvailabilityBug::ALL {
            switch::set_injected(
                registry::Bug::find(id).expect("a registered bug"),
                bug == Some(*it),
            );
        }
    }
}
