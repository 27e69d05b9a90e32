//! The catalog of bugs that tests can inject. Each entry describes a bug, and refers to the
//! original bug report.

use super::Bug;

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
    let matches_name = |info: &&BugInfo| {
        info.id.eq_ignore_ascii_case(name) || format!("{:?}", info.bug).eq_ignore_ascii_case(name)
    };
    CATALOG.iter().find(matches_name)
}

const fn bug_info(
    id: &'static str,
    bug: Bug,
    source: &'static str,
    mechanism: &'static str,
) -> BugInfo {
    BugInfo {
        id,
        bug,
        source,
        mechanism,
    }
}

/// All bugs, in the order of [`Bug`].
#[rustfmt::skip]
pub const CATALOG: [BugInfo; 40] = [
    bug_info("B01", Bug::SingleVoterCommitsUnsynced, "etcd#14370", "a single-voter cluster commits an entry before the WAL is synced"),
    bug_info("B02", Bug::ReadContextUsedAgain, "etcd#20418", "a timed-out ReadIndex request is retried with its old context, so a late response can confirm a newer read"),
    bug_info("B03", Bug::ReadBeforeFirstCommit, "etcd#7331", "a new leader serves linearizable reads before it has committed an entry in its own term"),
    bug_info("B04", Bug::ReadByLease, "Xline#870, consul#54", "the leader serves linearizable reads based on its own clock, without confirming with a quorum"),
    bug_info("B05", Bug::EarlierTermsCommitted, "logcabin#44", "the leader commits entries from earlier terms by counting their replicas"),
    bug_info("B06", Bug::CommitIndexUnsorted, "openraft#1802", "the leader takes the commit index from the middle of an unsorted list of match indexes"),
    bug_info("B07", Bug::VoteByLengthFirst, "openraft a48a3282", "a voter compares log lengths before last terms when it decides whether a candidate is up to date"),
    bug_info("B08", Bug::SuffixDeletedFirst, "openraft 9540c904", "the WAL's tail is erased and synced before it is rewritten together with the new entries"),
    bug_info("B09", Bug::AnswerBeforeSync, "YugabyteDB#32875, ZOOKEEPER-4785", "a member sends a vote or acknowledges an empty append while earlier writes are not yet synced"),
    bug_info("B10", Bug::VoteUnsynced, "rostam#94", "a member sends its vote without writing it to disk"),
    bug_info("B11", Bug::VoteForgotten, "rethinkdb#5289", "a member forgets its term and vote when it restarts"),
    bug_info("B12", Bug::ChangeBeforeCommit, "redpanda PR#17675", "the leader accepts a membership change while the previous one is still uncommitted"),
    bug_info("B13", Bug::ConfigurationAtAppend, "canonical/raft#250", "a membership change takes effect when it is appended and is not undone if the entry is overwritten"),
    bug_info("B14", Bug::NewVoterNotCounted, "camunda#60086", "the leader leaves one voter out when it computes the commit quorum"),
    bug_info("B15", Bug::SnapshotWithLiveMembers, "matrixone#24966", "a snapshot carries the current membership instead of the membership at its index"),
    bug_info("B16", Bug::FailedSyncRepeated, "cockroach#37102", "a failed fsync is retried and the retry's success is trusted"),
    bug_info("B17", Bug::SegmentNameUnsynced, "etcd#6368", "the WAL directory is not synced after a new segment is created"),
    bug_info("B18", Bug::ChecksumIgnored, "etcd#14098, etcd#16596", "a WAL record with a wrong checksum is accepted"),
    bug_info("B19", Bug::ImageOverwritten, "verdi-raft#51, redisraft#654", "a checkpoint overwrites the previous one in place instead of replacing it atomically"),
    bug_info("B20", Bug::SnapshotsShareFile, "etcd#18055", "all incoming snapshots are stored under the same file name"),
    bug_info("B21", Bug::CheckpointDuringInstall, "etcd#20271", "a snapshot is installed while a checkpoint is still being written"),
    bug_info("B22", Bug::LogBeforeImage, "tikv#12618", "the WAL records a snapshot before the snapshot file is durably in place"),
    bug_info("B23", Bug::IndexBeforeRows, "etcd#13766", "a checkpoint records an applied index that is one ahead of its data"),
    bug_info("B24", Bug::RowsBeforeIndex, "etcd#14685", "a checkpoint records an applied index that is one behind its data"),
    bug_info("B25", Bug::RevisionFromRows, "etcd#17780", "a restarted member derives its revision from the newest key revision that survived compaction"),
    bug_info("B26", Bug::RangesCheckedByOneMember, "etcd#18667", "only the member that the client is connected to validates the range reads in a transaction"),
    bug_info("B27", Bug::RevisionDeliveredTwice, "etcd#17247", "a watch that catches up in batches delivers the same revision twice"),
    bug_info("B28", Bug::LeasedKeysUnordered, "etcd#11689", "members delete the keys of a revoked lease in different orders"),
    bug_info("B29", Bug::ProgressBeforeEvents, "etcd#15220", "a progress notification is sent while earlier events are still queued on the stream"),
    bug_info("B30", Bug::WatchBeginsAgain, "etcd#15271", "after a snapshot is installed, a watch replays its events from its start revision"),
    bug_info("B31", Bug::SlowWatchSkips, "etcd#17529", "a slow watch that falls behind a compaction skips events instead of being canceled"),
    bug_info("B32", Bug::DeletionAtBoundaryCompacted, "etcd#18089", "a compaction drops a tombstone that is exactly at the compact revision"),
    bug_info("B33", Bug::LoneDeletionUnindexed, "etcd#19179", "after a restart, a compaction runs again on an index that omits keys that have only a tombstone"),
    bug_info("B34", Bug::ProgressBeforeStart, "etcd#20221", "a watch that starts at a future revision receives a progress notification for an earlier revision"),
    bug_info("B35", Bug::FutureWatchLowered, "etcd#20221, etcd#19487", "after a snapshot is installed, a watch that starts at a future revision receives earlier events"),
    bug_info("B36", Bug::WatchUnindexed, "etcd#8411, etcd#9281", "after a snapshot is installed, a watch is dropped from the key index and receives no more events"),
    bug_info("B37", Bug::RevocationPassedOn, "etcd#15247, etcd#12528", "a leader that was deposed during a pause forwards revocations of live leases to the new leader"),
    bug_info("B38", Bug::EndedLeaseRenewed, "etcd PR#20615", "renewing a lease succeeds although the lease has expired or been revoked"),
    bug_info("B39", Bug::LockUnconfirmed, "etcd#11456", "a client acquires a lock although its own key was deleted while it waited"),
    bug_info("B40", Bug::PermissionsUnmerged, "etcd#14571", "a member that loads users from a snapshot or checkpoint ignores the permissions of their roles"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_is_in_enum_order_and_searchable_by_id_and_name() {
        for (position, info) in CATALOG.iter().enumerate() {
            assert_eq!(info.bug as usize, position);
            assert_eq!(info.id, format!("B{:02}", position + 1));
            let lookup = |name: &str| find(name).unwrap().bug;
            assert_eq!(lookup(&info.id.to_lowercase()), info.bug);
            assert_eq!(lookup(&format!("{:?}", info.bug)), info.bug);
        }
        assert!(find("B41").is_none());
    }

    #[test]
    fn injected_bug_is_thread_local() {
        use super::super::{active_bug, inject, planted};
        inject(Some(Bug::ReadByLease));
        assert!(planted(Bug::ReadByLease) && !planted(Bug::VoteUnsynced));
        assert_eq!(active_bug().unwrap().id, "B04");
        let other_thread = std::thread::scope(|scope| scope.spawn(active_bug).join());
        assert!(other_thread.unwrap().is_none());
        inject(None);
        assert!(active_bug().is_none());
    }

    #[test]
    fn bug_is_disabled_after_its_trigger_limit() {
        use super::super::{inject, on_event, planted, strikes, with_trigger_limit};
        let bug = Bug::ReadByLease;
        inject(Some(bug));
        let run = || {
            let strikes = (1..=4).filter(|event| {
                on_event(*event);
                strikes(bug)
            });
            (strikes.count(), planted(bug))
        };
        assert_eq!(with_trigger_limit(2, run), ((2, false), vec![1, 2]));
        assert_eq!(with_trigger_limit(usize::MAX, run).0, (4, true));
        assert_eq!(
            run(),
            (4, true),
            "the trigger limit no longer applies after `with_trigger_limit` returns"
        );
        inject(None);
    }
}
