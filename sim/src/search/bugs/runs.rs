//! The runs in which the simulator looks for each injected bug.

use quorate_core::bugs::Bug;

use crate::case::options::{Case, Suite};
use crate::scenario::{self, Scenario, ScenarioError};

/// A source of test cases that expose a bug.
#[derive(Debug)]
pub enum Runs {
    /// The seeds of a suite.
    Suite(Suite),
    /// The seeds of a scenario, for a bug that the suites rarely trigger.
    Scenario(Box<Scenario>),
    /// The random suite, from a seed that is known to expose a bug too rare to search for.
    RandomFrom(u64),
}

impl Runs {
    /// Returns the runs that expose `bug`. Loads a scenario from `scenarios/` in the working
    /// directory.
    ///
    /// # Panics
    /// Panics if the bug is in [`Bug::LEFT_TO_MODEL`].
    pub(super) fn of(bug: Bug) -> Result<Self, ScenarioError> {
        let suite = |suite| Ok(Self::Suite(suite));
        let scenario = |name| {
            let last_variant = scenario::find(name)?.pop().expect("a file has a scenario");
            Ok(Self::Scenario(Box::new(last_variant)))
        };
        // Do not add a wildcard arm: each new bug needs a choice of runs.
        match bug {
            Bug::ReadByLease
            | Bug::EarlierTermsCommitted
            | Bug::CommitIndexUnsorted
            | Bug::SuffixDeletedFirst
            | Bug::AnswerBeforeSync
            | Bug::VoteUnsynced
            | Bug::VoteForgotten
            | Bug::ConfigurationAtAppend
            | Bug::SegmentNameUnsynced
            | Bug::ChecksumIgnored
            | Bug::IndexBeforeRows
            | Bug::RowsBeforeIndex
            | Bug::RangesCheckedByOneMember
            | Bug::RevisionDeliveredTwice
            | Bug::ProgressBeforeStart
            | Bug::EventsUnretained
            | Bug::AlarmCleared
            | Bug::RenewalUnconfirmed => suite(Suite::Random),
            Bug::DeposedLeader
            | Bug::ForeignRetention
            | Bug::AssumedSnapshot
            | Bug::SupersededTimeline => suite(Suite::Backup),
            Bug::OldId
            | Bug::MajorityBootstrap
            | Bug::DuplicatedProposal
            | Bug::EarlyAcknowledgment => suite(Suite::Repair),
            Bug::SingleVoterCommitsUnsynced => scenario("single-member-power-loss"),
            Bug::ReadContextUsedAgain => scenario("reads-over-long-ways"),
            Bug::ReadBeforeFirstCommit => scenario("reads-under-new-leaders"),
            Bug::VoteByLengthFirst => scenario("long-log-of-an-old-leader"),
            Bug::ChangeBeforeCommit => scenario("replaced-under-everything"),
            Bug::NewVoterNotCounted => scenario("even-members"),
            Bug::SnapshotWithLiveMembers => scenario("learner-by-snapshot"),
            Bug::FailedSyncRepeated => scenario("failed-sync"),
            Bug::CheckpointOverwritten => scenario("crash-during-checkpoint"),
            Bug::SnapshotsShareFile | Bug::CheckpointDuringInstall => {
                scenario("snapshot-to-a-slow-disk")
            }
            Bug::LogBeforeSnapshot => scenario("power-loss-after-install"),
            Bug::RevisionFromRows => scenario("crash-during-compaction"),
            Bug::LeasedKeysUnordered => scenario("clocks-and-leases"),
            Bug::ProgressBeforeEvents => scenario("watch-progress"),
            Bug::WatchBeginsAgain | Bug::FutureWatchLowered | Bug::WatchUnindexed => {
                scenario("watch-across-a-snapshot")
            }
            Bug::SlowWatchSkips => scenario("watch-starved"),
            Bug::DeletionAtBoundaryCompacted => scenario("compaction-at-a-deletion"),
            Bug::LoneDeletionUnindexed => scenario("restart-after-a-compaction"),
            Bug::RevocationPassedOn | Bug::EndedLeaseRenewed => scenario("late-renewals"),
            Bug::LockUnconfirmed => scenario("lock-across-leaders"),
            Bug::PermissionsUnmerged => scenario("auth-across-leaders"),
            Bug::PreVoteDropped => scenario("two-faults-in-turn"),
            Bug::NeededAside => scenario("full-member-in-the-quorum"),
            Bug::OlderSnapshotDiscarded => Ok(Self::RandomFrom(4921)),
            Bug::UncommittedApply
            | Bug::EarlyCheckpoint
            | Bug::EarlyCommitRecord
            | Bug::EarlyRetry
            | Bug::RetryAfterSnapshot => panic!("{bug:?} is left to the model"),
        }
    }

    /// Returns the name of the suite or scenario.
    pub fn name(&self) -> &str {
        match self {
            Self::Suite(suite) => suite.name(),
            Self::Scenario(scenario) => &scenario.name,
            Self::RandomFrom(_) => "random, from a known seed",
        }
    }

    pub(super) fn sample(&self, seed: u64) -> Case {
        match self {
            Self::Suite(suite) => suite.sample(seed),
            Self::Scenario(scenario) => scenario.sample(seed),
            Self::RandomFrom(_) => Suite::Random.sample(seed),
        }
    }
}
