//! The registry of all bugs that the simulator can inject. The simulator does not compile until a
//! new bug also has runs that find it, in `sim/src/search/bugs/runs.rs`.

/// Declares the bugs. A row has the variant, the ID on the command line, the original bug report
/// if the bug comes from another system, and the faulty behavior.
macro_rules! bugs {
    ($($bug:ident = $id:literal, $source:expr, $mechanism:literal;)+) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $mechanism] $bug,)+
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$bug),+];

            /// Returns the bug's ID, such as `B07` or `old-id`.
            pub const fn id(self) -> &'static str {
                [$($id),+][self as usize]
            }

            /// Returns the original issue, pull request or commit, or `None` for a bug in a feature
            /// that only Quorate has.
            pub const fn source(self) -> Option<&'static str> {
                [$($source),+][self as usize]
            }

            /// Describes the faulty behavior.
            pub const fn mechanism(self) -> &'static str {
                [$($mechanism),+][self as usize]
            }
        }
    };
}

bugs! {
    SingleVoterCommitsUnsynced = "B01", Some("etcd#14370"), "a single-voter cluster commits an entry before the WAL is synced";
    ReadContextUsedAgain = "B02", Some("etcd#20418"), "a timed-out ReadIndex request is retried with its old context, so a late response can confirm a newer read";
    ReadBeforeFirstCommit = "B03", Some("etcd#7331"), "a new leader serves linearizable reads before it has committed an entry in its own term";
    ReadByLease = "B04", Some("Xline#870, consul#54"), "the leader serves linearizable reads based on its own clock, without confirming with a quorum";
    EarlierTermsCommitted = "B05", Some("logcabin#44"), "the leader commits entries from earlier terms by counting their replicas";
    CommitIndexUnsorted = "B06", Some("openraft#1802"), "the leader takes the commit index from the middle of an unsorted list of match indexes";
    VoteByLengthFirst = "B07", Some("openraft a48a3282"), "a voter compares log lengths before last terms when it decides whether a candidate is up to date";
    SuffixDeletedFirst = "B08", Some("openraft 9540c904"), "the WAL's tail is erased and synced before it is rewritten together with the new entries";
    AnswerBeforeSync = "B09", Some("YugabyteDB#32875, ZOOKEEPER-4785"), "a member sends a vote or acknowledges an empty append while earlier writes are not yet synced";
    VoteUnsynced = "B10", Some("rostam#94"), "a member sends its vote without writing it to disk";
    VoteForgotten = "B11", Some("rethinkdb#5289"), "a member forgets its term and vote when it restarts";
    ChangeBeforeCommit = "B12", Some("redpanda PR#17675"), "the leader accepts a membership change while the previous one is still uncommitted";
    ConfigurationAtAppend = "B13", Some("canonical/raft#250"), "a membership change takes effect when it is appended and is not undone if the entry is overwritten";
    NewVoterNotCounted = "B14", Some("camunda#60086"), "the leader leaves one voter out when it computes the commit quorum";
    SnapshotWithLiveMembers = "B15", Some("matrixone#24966"), "a snapshot carries the current membership instead of the membership at its index";
    FailedSyncRepeated = "B16", Some("cockroach#37102"), "a failed fsync is retried and the retry's success is trusted";
    SegmentNameUnsynced = "B17", Some("etcd#6368"), "the WAL directory is not synced after a new segment is created";
    ChecksumIgnored = "B18", Some("etcd#14098, etcd#16596"), "a WAL record with a wrong checksum is accepted";
    CheckpointOverwritten = "B19", Some("verdi-raft#51, redisraft#654"), "a checkpoint overwrites the previous one in place instead of replacing it atomically";
    SnapshotsShareFile = "B20", Some("etcd#18055"), "all incoming snapshots are stored under the same file name";
    CheckpointDuringInstall = "B21", Some("etcd#20271"), "a snapshot is installed while a checkpoint is still being written";
    LogBeforeSnapshot = "B22", Some("tikv#12618"), "the WAL records a snapshot before the snapshot file is durably in place";
    IndexBeforeRows = "B23", Some("etcd#13766"), "a checkpoint records an applied index that is one ahead of its data";
    RowsBeforeIndex = "B24", Some("etcd#14685"), "a checkpoint records an applied index that is one behind its data";
    RevisionFromRows = "B25", Some("etcd#17780"), "a restarted member derives its revision from the newest key revision that survived compaction";
    RangesCheckedByOneMember = "B26", Some("etcd#18667"), "only the member that the client is connected to validates the range reads in a transaction";
    RevisionDeliveredTwice = "B27", Some("etcd#17247"), "a watch that catches up in batches delivers the same revision twice";
    LeasedKeysUnordered = "B28", Some("etcd#11689"), "members delete the keys of a revoked lease in different orders";
    ProgressBeforeEvents = "B29", Some("etcd#15220"), "a progress notification is sent while earlier events are still queued on the stream";
    WatchBeginsAgain = "B30", Some("etcd#15271"), "after a snapshot is installed, a watch replays its events from its start revision";
    SlowWatchSkips = "B31", Some("etcd#17529"), "a slow watch that falls behind a compaction skips events instead of being canceled";
    DeletionAtBoundaryCompacted = "B32", Some("etcd#18089"), "a compaction drops a tombstone that is exactly at the compact revision";
    LoneDeletionUnindexed = "B33", Some("etcd#19179"), "after a restart, a compaction runs again on an index that omits keys that have only a tombstone";
    ProgressBeforeStart = "B34", Some("etcd#20221"), "a watch that starts at a future revision receives a progress notification for an earlier revision";
    FutureWatchLowered = "B35", Some("etcd#20221, etcd#19487"), "after a snapshot is installed, a watch that starts at a future revision receives earlier events";
    WatchUnindexed = "B36", Some("etcd#8411, etcd#9281"), "after a snapshot is installed, a watch is dropped from the key index and receives no more events";
    RevocationPassedOn = "B37", Some("etcd#15247, etcd#12528"), "a leader that was deposed during a pause forwards revocations of live leases to the new leader";
    EndedLeaseRenewed = "B38", Some("etcd PR#20615"), "renewing a lease succeeds although the lease has expired or been revoked";
    LockUnconfirmed = "B39", Some("etcd#11456"), "a client acquires a lock although its own key was deleted while it waited";
    PermissionsUnmerged = "B40", Some("etcd#14571"), "a member that loads users from a snapshot or checkpoint ignores the permissions of their roles";
    DeposedLeader = "deposed-leader", None, "a leader chooses a backup timeline without confirming its leadership, so a deposed leader mistakes its successor for another cluster";
    ForeignRetention = "foreign-retention", None, "retention treats every earlier timeline as its own, even if another cluster wrote it";
    AssumedSnapshot = "assumed-snapshot", None, "a leader that resumes a timeline assumes that it has a snapshot, until a listing shows otherwise";
    SupersededTimeline = "superseded-timeline", None, "a leader that cannot verify the newest timeline resumes one of its predecessors";
    OldId = "old-id", None, "a member that has lost its data starts under its old ID";
    MajorityBootstrap = "majority-bootstrap", None, "an empty member bootstraps a cluster once a majority of the initial members is empty";
    DuplicatedProposal = "duplicated-proposal", None, "a member ignores the term of a fenced proposal, so a late copy commits as well as the retry";
    EarlyAcknowledgment = "early-acknowledgment", None, "the leader takes a receipt for an acknowledgment, so a write succeeds before it is durable";
    UncommittedApply = "uncommitted-apply", None, "a member with a slow disk applies entries that are not committed";
    EarlyCheckpoint = "early-checkpoint", None, "a checkpoint is written before the WAL has the entries that it includes";
    EarlyCommitRecord = "early-commit-record", None, "a checkpoint's WAL record carries a commit index that covers entries in a later write";
    EarlyRetry = "early-retry", None, "a member proposes a write again as soon as it learns of a later term";
    RetryAfterSnapshot = "retry-after-snapshot", None, "a member proposes a write again although an installed snapshot may include it";
    PreVoteDropped = "pre-vote-dropped", Some("etcd#8243"), "a member drops a pre-vote request for any term but its next one";
    EventsUnretained = "events-unretained", None, "a compaction removes events that the server has yet to send to an up-to-date watch";
    AlarmCleared = "alarm-cleared", None, "a member ends a NOSPACE alarm that only an operator may disarm";
    NeededAside = "needed-aside", None, "a member that is short of space stops storing entries, although the quorum needs it";
    OlderSnapshotDiscarded = "older-snapshot-discarded", None, "a member that crashed during a snapshot install discards the older snapshot of the next leader";
    RenewalUnconfirmed = "renewal-unconfirmed", None, "a leader that has recently heard from a quorum renews a lease without asking it again";
}

impl Bug {
    /// The bugs that `cargo model replay` must find, in place of the simulator.
    pub const LEFT_TO_MODEL: &[Self] = &[
        Self::UncommittedApply,
        Self::EarlyCheckpoint,
        Self::EarlyCommitRecord,
        Self::EarlyRetry,
        Self::RetryAfterSnapshot,
    ];

    /// Looks up a bug by ID (`B07`) or name (`VoteByLengthFirst`), ignoring case.
    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| {
            bug.id().eq_ignore_ascii_case(name) || format!("{bug:?}").eq_ignore_ascii_case(name)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_is_found_by_id_and_name() {
        for &bug in Bug::ALL {
            assert_eq!(Bug::find(&bug.id().to_lowercase()), Some(bug));
            assert_eq!(Bug::find(&format!("{bug:?}")), Some(bug));
        }
        assert_eq!(Bug::find("B41"), None);
    }
}
