//! The faults that each injected bug requires to cause a failure. This is the ground truth for
//! testing cause analysis.

use quorate_core::bugs::Bug;

use crate::engine::world::StepKind;

/// A group of fault kinds that have similar effects on a cluster. Each kind is given by the name
/// that scenario files use for it.
type FaultKinds = &'static [&'static str];

/// Faults that restart a member's process.
const RESTART: FaultKinds = &[
    "crash",
    "power-loss",
    "power-loss-all",
    "rolling-restart",
    "fuse",
    "failed-sync",
    "full-disk",
];
/// Faults that make a running member fall behind the others.
const LAG: FaultKinds = &[
    "partition",
    "flap",
    "pause",
    "suspend",
    "slow-links",
    "lossy-links",
    "narrow-links",
    "slow-disk",
    "stalled-disk",
];
/// Faults that change the cluster's membership.
const MEMBERSHIP_CHANGE: FaultKinds = &["lost-disk", "replace-member"];

/// A condition for an injected bug to cause a failure: the run must include a certain kind of
/// fault. The acceptable fault kinds are listed in groups. One fault of any listed kind is enough.
type Requirement = &'static [FaultKinds];

/// A fault that loses unsynced writes: a power loss or a failed fsync.
const UNSYNCED_LOSS: Requirement = &[&["power-loss", "power-loss-all", "fuse", "failed-sync"]];
/// A fault that pauses a member without the member noticing.
const PAUSE: Requirement = &[&["pause", "suspend"]];
/// A fault that makes a member miss entries, or makes the others elect a new leader.
const ABSENCE: Requirement = &[LAG, RESTART, MEMBERSHIP_CHANGE];

/// Returns the faults that a run needs before the injected `bug` can violate `property`. The list
/// is empty if no fault is needed. `step_kind` says what the member was doing when the failure
/// originated, such as starting or syncing its WAL.
fn requirements(bug: Bug, property: &str, step_kind: StepKind) -> &'static [Requirement] {
    match bug {
        // This violation takes two faults: the failed fsync, which leaves data only in the page
        // cache, and a second fault that then loses that data.
        Bug::FailedSyncRepeated if property == "durable.recovered" => {
            &[&[&["failed-sync"]], UNSYNCED_LOSS]
        }
        // This bug usually shows only after a member restarts, and a restart requires a fault. No
        // fault is required if the bug shows when a member writes a checkpoint (`StepKind::Checkpoint`),
        // because the simulator loads each new checkpoint to verify it.
        Bug::RevisionFromRows if step_kind == StepKind::Checkpoint => &[],
        // A check of the disk between the write and its fsync sees the erased tail without a fault.
        Bug::SuffixDeletedFirst if property == "durable.platter" => &[],
        Bug::EarlierTermsCommitted
        | Bug::SnapshotsShareFile
        | Bug::CheckpointDuringInstall
        | Bug::WatchBeginsAgain
        | Bug::FutureWatchLowered
        | Bug::WatchUnindexed
        | Bug::LockUnconfirmed
        | Bug::PermissionsUnmerged => &[ABSENCE],
        Bug::VoteByLengthFirst => &[ABSENCE, ABSENCE],
        Bug::LogBeforeSnapshot => &[ABSENCE, UNSYNCED_LOSS],
        Bug::SuffixDeletedFirst | Bug::ChecksumIgnored | Bug::CheckpointOverwritten => {
            &[UNSYNCED_LOSS]
        }
        Bug::VoteForgotten
        | Bug::SegmentNameUnsynced
        | Bug::IndexBeforeRows
        | Bug::RowsBeforeIndex
        | Bug::RevisionFromRows
        | Bug::LoneDeletionUnindexed => &[&[RESTART]],
        Bug::ChangeBeforeCommit | Bug::ConfigurationAtAppend | Bug::SnapshotWithLiveMembers => {
            &[&[MEMBERSHIP_CHANGE]]
        }
        Bug::FailedSyncRepeated => &[&[&["failed-sync"]]],
        Bug::RevocationPassedOn => &[PAUSE],
        _ => &[],
    }
}

/// Returns whether `kinds` lists exactly the faults that are needed to trigger the injected `bug`.
/// The faults must match the bug's requirements one to one, with no extra fault and no unmet
/// requirement.
pub(super) fn match_requirements(
    kinds: &[&str],
    bug: Bug,
    property: &str,
    step_kind: StepKind,
) -> bool {
    let mut missing = requirements(bug, property, step_kind).to_vec();
    let is_expected = |kind: &&str| {
        let is_satisfied =
            |requirement: &Requirement| requirement.iter().any(|kinds| kinds.contains(kind));
        let index = missing.iter().position(is_satisfied);
        index.map(|index| missing.remove(index)).is_some()
    };
    kinds.iter().all(is_expected) && missing.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_listed_fault_kinds_exist() {
        let all = [RESTART, LAG, MEMBERSHIP_CHANGE].concat();
        assert!(
            all.iter()
                .all(|kind| crate::case::plan::KINDS.contains(kind))
        );
    }

    #[test]
    fn each_requirement_matches_exactly_one_fault() {
        let matches = |kinds: &[&str], bug| match_requirements(kinds, bug, "", StepKind::Turn);
        let bug = Bug::LogBeforeSnapshot;
        assert!(matches(&["partition", "fuse"], bug));
        assert!(matches(&["crash", "power-loss"], bug));
        assert!(!matches(&["partition"], bug));
        assert!(!matches(&["partition", "fuse", "reset"], bug));
        assert!(matches(&[], Bug::ReadByLease));
    }
}
