//! The ways in which a property can be violated, where they need their own headline or source hint.
//!
//! A headline must claim no more than the check shows, and scenario files name property IDs, so
//! an ID cannot be split. A check whose violation does not fit its property's defaults reports a
//! [`Symptom`].

use super::source_hints::modules::*;
use super::source_hints::{Hint, LEASE_TIMER};

/// Declares [`Symptom`] from rows of `Name: property, anomaly => phase, modules;`. The anomaly and
/// the hint are optional, and default to those of the property.
macro_rules! symptoms {
    ($($name:ident: $property:literal $(, $anomaly:literal)? $(=> $phase:expr, $modules:expr)?;)+) => {
        /// The way in which a check has failed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Symptom {
            /// Any other violation of the property with this ID.
            Other(&'static str),
            $(#[doc = concat!("A violation of `", $property, "`.")] $name,)+
        }

        impl Symptom {
            pub(super) const ALL: &[Self] = &[$(Self::$name),+];

            /// Returns the ID of the violated property.
            #[inline]
            pub fn property(self) -> &'static str {
                match self {
                    Self::Other(property) => property,
                    $(Self::$name => $property,)+
                }
            }

            /// Returns the name of the anomaly, unless the property's own name applies.
            pub fn anomaly(self) -> Option<&'static str> {
                match self {
                    $($(Self::$name => Some($anomaly),)?)+
                    _ => None,
                }
            }

            /// Returns the code that can cause the symptom if all stored state is correct.
            pub(crate) fn hint(self) -> Option<Hint> {
                match self {
                    $($(Self::$name => Some(Hint::new($phase, &$modules)),)?)+
                    _ => Hint::of_property(self.property()),
                }
            }
        }
    };
}

impl From<&'static str> for Symptom {
    #[inline]
    fn from(property: &'static str) -> Self {
        Self::Other(property)
    }
}

// For a property without a default hint, `source_paths` uses the last row that has a hint.
symptoms! {
    UnconfirmedRenewal: "raft.confirmed", "Lease renewal without quorum confirmation"
        => "lease renewal", [NODE_LEASES, CONSENSUS];
    UnconfirmedRead: "raft.confirmed", "Read without quorum confirmation";
    CommitBeyondLog: "raft.monotone", "Commit index beyond the log";
    UncommittedApplied: "raft.monotone", "Uncommitted entry applied";
    WrongSnapshotMembership: "raft.conf-state" => "snapshot transfer", [CONSENSUS, NODE_CHECKPOINTS];
    CheckpointAheadOfApplied: "raft.purge-order", "Checkpoint ahead of the applied index"
        => "checkpoint scheduling", [NODE_CHECKPOINTS, APPLY];
    CheckpointAheadOfWal: "raft.purge-order" => "checkpoint scheduling", [CONSENSUS, NODE_CHECKPOINTS];
    DanglingSnapshotRecord: "raft.purge-order", "WAL refers to a missing checkpoint";

    MissingPeerList: "members.urls", "Missing peer list";
    WrongUrlValidation: "members.urls", "Wrong peer URL validation"
        => "membership change", [MEMBER, NODE_MEMBERSHIP, CHECKPOINT];
    UrlsChangedByRestart: "members.urls" => "membership change", [MEMBER, NODE_MEMBERSHIP, CHECKPOINT];

    UnreadableCheckpoint: "snapshot.content", "Unreadable checkpoint"
        => "checkpoint write or load", [CHECKPOINT, MVCC];
    FailedDownload: "snapshot.content", "Failed snapshot download" => "checkpoint write", [CHECKPOINT, MVCC];
    WrongDownloadSize: "snapshot.content" => "checkpoint write", [CHECKPOINT, MVCC];
    WrongDataHash: "snapshot.content", "Wrong data hash" => "checkpoint write", [CHECKPOINT, MVCC];
    WrongStoredLeases: "snapshot.content" => "checkpoint write", [CHECKPOINT, APPLY, NODE_CHECKPOINTS];
    UnfinishedCompaction: "snapshot.content" => "checkpoint write", [APPLY, CHECKPOINT, MVCC];

    WrongRestoredRevision: "state.revision" => "checkpoint write or load", [MVCC, CHECKPOINT, APPLY];
    WrongRestoredData: "state.content" => "checkpoint write or load", [MVCC, CHECKPOINT];
    RejectedHashKv: "state.content", "Failed HashKV" => "HashKV", [MVCC];
    UnhashableData: "state.content", "Failed HashKV";
    HashKvMismatch: "state.content", "HashKV mismatch" => "HashKV", [MVCC];
    WrongLearnerFlag: "state.content" => "status report", [NODE, MEMBER];
    // The store was correct when the node returned, and the compressor ran next.
    WrongData: "state.content" => "value eviction", [MVCC, REPLICA_OFFLOAD];

    LostWrite: "durable.ack", "Lost write";
    WrongCopyCount: "durable.copied", "Wrong number of WAL copies";
    CannotStart: "durable.recovered", "Member cannot start";
    FalseDamageReport: "durable.recovered", "False damage report";
    ExitOnWalError: "durable.recovered", "Unexpected exit";
    AlteredEntryRecovered: "durable.recovered", "Corrupt log entry recovered";
    CheckpointAheadOfCommit: "durable.recovered", "Checkpoint ahead of the commit index";
    UndetectedDamage: "durable.recovered", "Undetected file damage"
        => "recovery from damage", [WAL, CHECKPOINT, REPLICA];
    RejectedDirectoryModified: "durable.recovered", "Rejected data directory modified"
        => "recovery from damage", [WAL, CHECKPOINT, REPLICA];
    DataLossOnRestart: "durable.recovered", "Data loss on restart" => "recovery", [WAL, REPLICA];

    WrongWriteResponse: "linearizable.write", "Wrong write response";
    ResponseOfOldEntry: "linearizable.write", "Wrong write response"
        => "request ID generation", [REQUEST_IDS, NODE];
    UncommittedWrite: "linearizable.write" => "proposal", [NODE_PROPOSALS, CONSENSUS];
    DirtyRead: "linearizable.read", "Dirty read";
    WrongRange: "linearizable.read", "Wrong read result" => "read path", [MVCC];
    WrongTxn: "linearizable.read", "Wrong read result" => "read path", [MVCC, REQUEST];
    WrongStream: "linearizable.read", "Wrong or failed range response"
        => "streamed read", [MVCC, REPLICA_OFFLOAD];
    StaleRead: "linearizable.read", "Stale read" => "read index", [NODE_READS, CONSENSUS];
    WrongSerializableRange: "serializable.read" => "read path", [MVCC];
    WrongSerializableTxn: "serializable.read" => "read path", [MVCC, REQUEST];
    WrongSerializableStream: "serializable.read", "Wrong or failed range response"
        => "streamed read", [MVCC, REPLICA_OFFLOAD];
    NonMonotonicRead: "serializable.read" => "snapshot install", [NODE_SNAPSHOTS, MVCC];
    CheckersDisagree: "linearizable.history", "Linearizability checkers disagree";
    HistoryContradictsLog: "linearizable.history", "History contradicts the Raft log";

    OversizedFragment: "watch.delivery", "Oversized watch fragment";
    SplitRevision: "watch.delivery", "Revision split across watch responses";
    HeaderBehindEvents: "watch.delivery", "Wrong watch response header";
    UnknownWatchId: "watch.delivery", "Wrong watch ID";
    WrongWatchAdmission: "watch.delivery", "Wrong watch admission" => "watch admission", [WATCH];
    SpuriousCancellation: "watch.delivery", "Spurious watch cancellation";
    // The event may still be in flight, so a checker outside the simulator retries.
    UndeliveredEvent: "watch.delivery";
    ProgressBeforeEvent: "watch.progress" => "watch delivery", [WATCH, MVCC];
    OutdatedProgress: "timely.progress" => "watch delivery", [WATCH, NODE_ANNOUNCER];

    ShortLeaseTimer: "lease.never-early", "Lease timer too short";
    LostRenewal: "lease.never-early", "Lost lease renewal" => "lease renewal", [LEASE, NODE_LEASES, APPLY];
    UnknownLease: "lease.renewal", "Response for an unknown lease";
    WrongTtl: "lease.renewal", "Wrong lease TTL";
    WrongAttachedKeys: "lease.keys", "Wrong keys attached to a lease";
    WrongKeysAfterRevocation: "lease.keys", "Wrong keys after a lease revocation";
    StaleLeaseQuery: "lease.known" => "lease query", [NODE_QUERIES, LEASE, CONSENSUS];
    LateLeaseAction: "timely.lease" => LEASE_TIMER, [LEASE, NODE_LEASES, CONSENSUS];
    LockOutOfTurn: "lock.exclusive", "Lock acquired out of turn";
    LockWithoutKey: "lock.exclusive", "Lock acquired without its key";

    AuthDivergence: "auth.decision", "Auth state divergence";
    WrongLeaseAccess: "auth.decision" => "permission check", [AUTH, NODE];
    WrongWatchAccess: "auth.decision" => "permission check", [AUTH, WATCH];
    WrongEditedPermission: "auth.decision" => "permission check", [AUTH, APPLY];
    UnderestimatedSize: "quota.refused", "Database size underestimated" => "size accounting", [MVCC];
    DeletedLastCopy: "repair.last-copy", "Old files deleted";
    AlarmClearedByMember: "quota.space", "Alarm cleared without an operator";
    AlarmWithoutQuota: "quota.space" => "alarm handling", [NODE_UPKEEP, APPLY];
    WrongAlarmList: "corruption.refusal", "Wrong alarm list";

    BatchedTooLong: "contract.patience", "Proposal batched for too long" => "proposal batching", [NODE_BATCHING];
    ValidRequestRejected: "contract.error" => "request validation", [REQUEST];
    NeedlessRenewalError: "contract.error" => "lease renewal", [NODE_LEASES, LEASE, CONSENSUS];
    NeedlessError: "contract.error" => "request handling", [NODE, CONSENSUS];
    WrongAdministrativeResult: "contract.error", "Wrong result of an administrative request";
    ReorderedRequests: "contract.output", "Reordered requests" => "proposal batching", [NODE_BATCHING];
    UnreadableSnapshot: "contract.output" => "snapshot transfer", [CHECKPOINT, APPLY_RESTORE, MVCC];
    MissingSnapshotFile: "contract.output" => "snapshot install", [CHECKPOINT, REPLICA, NODE_SNAPSHOTS];
    MissingWalFile: "contract.output" => "WAL write", [WAL, REPLICA];
    InvalidWalWrite: "contract.output" => "Raft step", [CONSENSUS];
    UnexpectedStop: "contract.output", "Unexpected exit" => "apply of an entry", [NODE_APPLYING, APPLY, CONSENSUS];

    // A full check first waits for a read index.
    LateFullCheck: "timely.hash-check" => "corruption check", [CORRUPTION, NODE_CORRUPTION, CONSENSUS];
    OutageWithFreeSpace: "majority.progress", "Write outage with free disk space" => "disk space", [POLICY, NODE];
    WriteOutage: "timely.request", "Write outage" => "proposal", [NODE_PROPOSALS, CONSENSUS];
    LateRenewal: "timely.request" => "lease renewal", [NODE_LEASES, LEASE, CONSENSUS];
    LatePolicyAction: "timely.policy" => "membership policy", [POLICY, NODE_POLICIES, CONSENSUS];
    LatePublication: "timely.lifecycle" => "member startup", [NODE_UPKEEP, CONSENSUS];
    SlowMajorityRequest: "majority.progress", "Slow request in a healthy majority";

    WrongLeaseList: "converge.equal", "Wrong lease list" => "lease query", [LEASE, NODE_QUERIES];
    LogGap: "converge.equal", "Gap in the Raft log";
    FinalHashMismatch: "converge.equal" => "HashKV", [MVCC];
    MissingCheckpoint: "converge.images", "Missing checkpoint";
    EventLimit: "converge.live", "Simulation event limit reached";
    UnrepairedFile: "converge.live", "Unrepaired file damage";
    IgnoredCorruptAlarm: "converge.live", "Wrong behavior under a CORRUPT alarm" => "alarm handling", [APPLY, NODE];
    // Each of these is the first unmet condition for convergence. A condition that is tested before
    // replication can also be unmet because replication has stalled.
    StalledMembershipChange: "converge.live" => "membership change", [NODE_MEMBERSHIP, CONSENSUS, MEMBER];
    StalledAlarm: "converge.live" => "alarm handling", [NODE_UPKEEP, CONSENSUS];
    StalledFullCheck: "converge.live" => "corruption check", [CORRUPTION, NODE, CONSENSUS];
    StalledReplication: "converge.live" => "replication", [CONSENSUS, NODE, REPLICA];
    StalledWrites: "converge.live" => "proposal", [NODE_PROPOSALS, CONSENSUS];
    StalledReads: "converge.live" => "read index", [NODE_READS, CONSENSUS];
    StalledCompaction: "converge.live" => "compaction", [MVCC, NODE_UPKEEP];
    StalledRequest: "converge.live" => "request handling", [NODE, CONSENSUS];
    StalledExpiry: "converge.live" => LEASE_TIMER, [LEASE, NODE_LEASES, CONSENSUS];
    StalledWatch: "converge.live" => "watch delivery", [WATCH, NODE_ANNOUNCER, MVCC];
    StalledCheckpoint: "converge.live" => "checkpoint scheduling", [NODE_CHECKPOINTS, CONSENSUS, CHECKPOINT];
    NoStableLeader: "converge.live" => "election", [CONSENSUS, NODE_LEADERSHIP];

    FailedDrillStep: "recover.works", "Failed operation on a copied data directory";
    FailedFirstWrite: "recover.works" => "quorum recovery", [OFFLINE, MVCC, NODE];
    SafeRecoveryRefused: "recover.works", "Safe recovery refused";
    WrongRecoveryAdvice: "recover.works", "Wrong recovery advice";
    DataLossInSalvage: "recover.kept", "Data loss in salvage";
    DataLossInForcedCluster: "recover.kept", "Data loss in --force-new-cluster"
        => "forced new cluster", [NODE_FORCE_NEW_CLUSTER, CONSENSUS];
    WrongForcedData: "recover.kept" => "forced new cluster", [NODE_FORCE_NEW_CLUSTER, MVCC];
    WrongForcedMembers: "recover.kept" => "forced new cluster", [NODE_FORCE_NEW_CLUSTER, CONSENSUS];
    WrongMigration: "recover.kept", "Wrong migration from etcd" => "migration", [APPLY_RECONCILE, OFFLINE, MEMBER];
    WrongRecoveredRevision: "recover.kept" => "offline tool", [OFFLINE, MVCC];

    ForeignBackupDeleted: "backup.kept", "Backup of another cluster deleted";
    WrongObjectCount: "backup.kept", "Wrong number of backup objects";
    FailedRestore: "backup.content", "Failed restore";
    LatestStateNotRestorable: "backup.offered", "Latest state not restorable";
    WrongTimelineCount: "backup.timeline", "Wrong number of backup timelines";
    SlowFinalUpload: "backup.live", "Slow final backup upload";

    JoinUnderUnknownId: "repair.new-id", "Join under an unknown ID";
    ExitInsteadOfRepair: "repair.completes", "Exit instead of a repair";
    LastingSecondCluster: "repair.one-cluster" => "rejoin", [NODE, CONSENSUS];
    ReplacementWithoutQuorum: "repair.quorum" => "rejoin", [NODE_REPLACEMENT];
}
