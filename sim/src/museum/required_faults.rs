//! Which faults each bug needs to do harm.

use quorate_core::museum::Bug;

use crate::world::StepKind;

/// Kinds of faults that mostly do the same to a cluster, by their names in scenarios.
type FaultKinds = &'static [&'static str];

/// A process ends and another one begins.
const RESTART: FaultKinds = &[
    "crash",
    "power-loss",
    "power-loss-all",
    "rolling-restart",
    "fuse",
    "failed-sync",
    "full-disk",
];
/// A member that goes on misses what the others do.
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
/// The members change.
const MEMBERSHIP_CHANGE: FaultKinds = &["lost-disk", "replace-member"];

/// The kinds that serve one need: those of all these lists.
type Requirement = &'static [FaultKinds];

/// What was not synced is lost: the power goes, or a sync fails.
const UNSYNCED_LOSS: Requirement = &[&["power-loss", "power-loss-all", "fuse", "failed-sync"]];
/// A member stands still, and does not know it.
const PAUSE: Requirement = &[&["pause", "suspend"]];
/// A member misses what the others do, or they elect another leader.
const ABSENCE: Requirement = &[LAG, RESTART, MEMBERSHIP_CHANGE];

/// What a bug needs to break a property; nothing if any run meets it.
fn requirements(bug: Bug, property: &str, occasion: StepKind) -> &'static [Requirement] {
    match bug {
        // A start finds in the page cache what the disk has refused.
        Bug::FailedSyncRepeated if property == "durable.recovered" => {
            &[&[&["failed-sync"]], UNSYNCED_LOSS]
        }
        // The checker of images restores them itself.
        Bug::RevisionFromRows if occasion == StepKind::Image => &[],
        Bug::EarlierTermsCommitted
        | Bug::SnapshotsShareFile
        | Bug::CheckpointDuringInstall
        | Bug::WatchBeginsAgain
        | Bug::FutureWatchLowered
        | Bug::WatchUnindexed
        | Bug::LockUnconfirmed
        | Bug::PermissionsUnmerged => &[ABSENCE],
        Bug::VoteByLengthFirst => &[ABSENCE, ABSENCE],
        Bug::LogBeforeImage => &[ABSENCE, UNSYNCED_LOSS],
        Bug::SuffixDeletedFirst | Bug::ChecksumIgnored | Bug::ImageOverwritten => &[UNSYNCED_LOSS],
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

/// Whether these kinds of faults are what a bug needs, each of them once.
pub(super) fn match_requirements(
    kinds: &[&str],
    bug: Bug,
    property: &str,
    occasion: StepKind,
) -> bool {
    let mut missing = requirements(bug, property, occasion).to_vec();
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
        assert!(all.iter().all(|kind| crate::plan::KINDS.contains(kind)));
    }

    #[test]
    fn each_requirement_matches_exactly_one_fault() {
        let matches = |kinds: &[&str], bug| match_requirements(kinds, bug, "", StepKind::Turn);
        let bug = Bug::LogBeforeImage;
        assert!(matches(&["partition", "fuse"], bug));
        assert!(matches(&["crash", "power-loss"], bug));
        assert!(!matches(&["partition"], bug));
        assert!(!matches(&["partition", "fuse", "reset"], bug));
        assert!(matches(&[], Bug::ReadByLease));
    }
}
