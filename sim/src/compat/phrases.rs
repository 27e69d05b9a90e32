//! Recovers the symptom from a released failure, which has only a message. The table is frozen: it
//! gives released programs the names that they got before, and a new message gets the default.

use crate::check::Property;
use crate::check::symptoms::Symptom::{self, *};

/// The first row whose property and phrase match applies.
const PHRASES: &[(Symptom, &str)] = &[
    (UnconfirmedRenewal, "a lease renewal"),
    (UnconfirmedRead, "no quorum had confirmed"),
    (UnconfirmedRead, "without confirmation from a quorum"),
    (CommitBeyondLog, "committed past the end"),
    (UncommittedApplied, "applied entries that are not committed"),
    (MissingPeerList, "without giving its transport"),
    (WrongUrlValidation, "was parsed wrongly"),
    (WrongUrlValidation, "a URL update had the wrong"),
    (CheckpointAheadOfApplied, "has only applied up to"),
    (DanglingSnapshotRecord, "recorded a snapshot at"),
    (FailedDownload, "failed before it was complete"),
    (WrongDataHash, "computed the wrong data hash"),
    (UnreadableCheckpoint, "unreadable checkpoint"),
    (LostWrite, "is missing from the Raft log"),
    (FalseDamageReport, "reported damage on an intact disk"),
    (CannotStart, "cannot start from its data"),
    (ExitOnWalError, "exited on a WAL error"),
    (UndetectedDamage, "a member accepted a damaged"),
    (RejectedDirectoryModified, "a refused data directory was"),
    (AlteredEntryRecovered, "recovered an altered log entry"),
    (CheckpointAheadOfCommit, "has only committed up to"),
    (DataLossOnRestart, "a synced log entry"),
    (DataLossOnRestart, "its term or vote"),
    (WrongCopyCount, "copies of its WAL"),
    (RejectedHashKv, "rejected HashKV"),
    (UnhashableData, "cannot hash its intact"),
    (HashKvMismatch, "computed HashKV"),
    (WrongWriteResponse, "does not match the result"),
    (ResponseOfOldEntry, "an old entry was reported"),
    (StaleRead, "served from old data"),
    (DirtyRead, "saw uncommitted data"),
    (WrongRange, "returned the wrong result"),
    (WrongStream, "a streamed range response"),
    (WrongSerializableStream, "a streamed range response"),
    (CheckersDisagree, "that matches the committed log"),
    (HistoryContradictsLog, "contradicts the committed log"),
    (OversizedFragment, "fragment is too large"),
    (SplitRevision, "was split across responses"),
    (HeaderBehindEvents, "header is behind"),
    (UnknownWatchId, "has no such watch"),
    (WrongWatchAdmission, "watch admission failed"),
    (SpuriousCancellation, "unexpectedly canceled"),
    (SpuriousCancellation, "canceled unexpectedly"),
    (SpuriousCancellation, "canceled without a request"),
    (ShortLeaseTimer, "timer is too short"),
    (LostRenewal, "undid the renewal"),
    (UnknownLease, "was never granted"),
    (WrongTtl, "a response reported a TTL"),
    (WrongAttachedKeys, "wrong keys attached"),
    (WrongKeysAfterRevocation, "wrong keys after revoking"),
    (LockOutOfTurn, "was ahead of it"),
    (LockWithoutKey, "no key was queued"),
    (WrongLeaseList, "lists the leases"),
    (LogGap, "no member has entry"),
    (MissingCheckpoint, "has no checkpoint on"),
    (EventLimit, "the run did not finish within"),
    (UnrepairedFile, "has not repaired a file"),
    (IgnoredCorruptAlarm, "did not both reject writes"),
    (AuthDivergence, "holds other users or roles"),
    (DataLossInSalvage, "salvage"),
    (DataLossInForcedCluster, "lost committed writes"),
    (WrongMigration, "from etcd"),
    (FailedDrillStep, "in a drill on a copy"),
    (WrongAlarmList, "reports the alarms"),
    (UnderestimatedSize, "reports a database size"),
    (BatchedTooLong, "still holds a proposal"),
    (WrongAdministrativeResult, "in a drill on a copy"),
    (UnexpectedStop, "stopped unexpectedly"),
    (ReorderedRequests, "overtake an earlier proposal"),
    (SafeRecoveryRefused, "it is refused"),
    (WrongRecoveryAdvice, "to a stopped member"),
    (ForeignBackupDeleted, "of another cluster wrote"),
    (WrongObjectCount, "number of the copy's objects"),
    (FailedRestore, "although no fault hit"),
    (LatestStateNotRestorable, "does not return the latest state"),
    (WrongTimelineCount, "timelines, expected"),
    (SlowFinalUpload, "the final upload"),
    (JoinUnderUnknownId, "has not added"),
    (ExitInsteadOfRepair, "exited instead of repairing"),
    (SlowMajorityRequest, "has not responded"),
];

pub(super) fn symptom_of(property: &Property, message: &str) -> Symptom {
    let mut rows = PHRASES.iter().filter(|it| it.0.property() == property.id());
    rows.find(|it| message.contains(it.1))
        .map_or(Other(property.id()), |it| it.0)
}

impl Property {
    /// Returns the name of the anomaly that `message`, a violation of this property, shows.
    pub fn anomaly_of(&self, message: &str) -> &'static str {
        symptom_of(self, message)
            .anomaly()
            .unwrap_or(self.anomaly())
    }
}

#[cfg(test)]
#[test]
fn a_released_failure_keeps_its_anomaly_name() {
    let name = |message: &str| {
        let (checker, message) = ("durable.recovered".to_owned(), message.to_owned());
        super::run::Failure { checker, message }
            .anomaly()
            .to_owned()
    };
    assert_eq!(name("m1 lost a synced log entry"), "Data loss on restart");
    assert_eq!(name("a new message"), "Wrong recovery from disk");
}
