//! Which faults each bug needs to do harm.

use quorate_core::museum::Bug;

use crate::world::Occasion;

/// Kinds of faults that mostly do the same to a cluster, by their names in scenarios.
type Kinds = &'static [&'static str];

/// A process ends and another one begins.
const RESTART: Kinds = &[
    "crash",
    "power-loss",
    "power-loss-all",
    "rolling-restart",
    "fuse",
    "failed-sync",
    "full-disk",
];
/// A member that goes on misses what the others do.
const LAG: Kinds = &[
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
const CHANGE: Kinds = &["lost-disk", "replace-member"];

/// The kinds that serve one need: those of all these lists.
type Need = &'static [Kinds];

/// What was not synced is lost: the power goes, or a sync fails.
const LOSS: Need = &[&["power-loss", "power-loss-all", "fuse", "failed-sync"]];
/// A member stands still, and does not know it.
const STANDSTILL: Need = &[&["pause", "suspend"]];
/// A member misses what the others do, or they elect another leader.
const ABSENCE: Need = &[LAG, RESTART, CHANGE];

/// What a bug needs to break a property; nothing if any run meets it.
fn needs(bug: Bug, property: &str, occasion: Occasion) -> &'static [Need] {
    match bug {
        // A start finds in the page cache what the disk has refused.
        Bug::FailedSyncRepeated if property == "durable.recovered" => &[&[&["failed-sync"]], LOSS],
        // The checker of images restores them itself.
        Bug::RevisionFromRows if occasion == Occasion::Image => &[],
        Bug::EarlierTermsCommitted
        | Bug::SnapshotsShareFile
        | Bug::CheckpointDuringInstall
        | Bug::WatchBeginsAgain
        | Bug::FutureWatchLowered
        | Bug::WatchUnindexed
        | Bug::LockUnconfirmed
        | Bug::PermissionsUnmerged => &[ABSENCE],
        Bug::VoteByLengthFirst => &[ABSENCE, ABSENCE],
        Bug::LogBeforeImage => &[ABSENCE, LOSS],
        Bug::SuffixDeletedFirst | Bug::ChecksumIgnored | Bug::ImageOverwritten => &[LOSS],
        Bug::VoteForgotten
        | Bug::SegmentNameUnsynced
        | Bug::IndexBeforeRows
        | Bug::RowsBeforeIndex
        | Bug::RevisionFromRows
        | Bug::LoneDeletionUnindexed => &[&[RESTART]],
        Bug::ChangeBeforeCommit | Bug::ConfigurationAtAppend | Bug::SnapshotWithLiveMembers => {
            &[&[CHANGE]]
        }
        Bug::FailedSyncRepeated => &[&[&["failed-sync"]]],
        Bug::RevocationPassedOn => &[STANDSTILL],
        _ => &[],
    }
}

/// Whether these kinds of faults are what a bug needs, each of them once.
pub(super) fn are_needed(kinds: &[&str], bug: Bug, property: &str, occasion: Occasion) -> bool {
    let mut missing = needs(bug, property, occasion).to_vec();
    let is_expected = |kind: &&str| {
        let serves = |need: &Need| need.iter().any(|kinds| kinds.contains(kind));
        let place = missing.iter().position(serves);
        place.map(|place| missing.remove(place)).is_some()
    };
    kinds.iter().all(is_expected) && missing.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kinds_are_known() {
        let all = [RESTART, LAG, CHANGE].concat();
        assert!(all.iter().all(|kind| crate::plan::KINDS.contains(kind)));
    }

    #[test]
    fn each_need_is_served_once() {
        let are_needed = |kinds: &[&str], bug| are_needed(kinds, bug, "", Occasion::Turn);
        let bug = Bug::LogBeforeImage;
        assert!(are_needed(&["partition", "fuse"], bug));
        assert!(are_needed(&["crash", "power-loss"], bug));
        assert!(!are_needed(&["partition"], bug));
        assert!(!are_needed(&["partition", "fuse", "reset"], bug));
        assert!(are_needed(&[], Bug::ReadByLease));
    }
}
