//! Decides whether a lineage continues the older ones, so that a restore may prefer it to them.
//!
//! Members that restart on empty disks get their old cluster ID, and back up the new cluster next
//! to the lost one. A lineage therefore replaces the older ones only if it did not start empty, and
//! has not gone back to an earlier revision.

use super::Summary;

/// The revision of a store to which no key was ever written.
const EMPTY_REVISION: i64 = 1;

/// Returns how many of `timelines`, oldest first, a restore must not choose by itself. These are
/// all timelines up to the last one that does not continue its predecessors.
pub(super) fn count_unrelated(timelines: &[&Summary]) -> usize {
    let (mut seen, mut unrelated) = (0, 0);
    for lineage in timelines.chunk_by(|a, b| a.lineage == b.lineage) {
        let (older, beginning) = (&timelines[..seen], Beginning::new(lineage));
        // Without a restore, a lineage only continues the log of the one before it.
        let follows_break = unrelated == seen && seen > 0 && !beginning.is_restored;
        seen += lineage.len();
        if follows_break || older.iter().any(|it| !beginning.continues(it)) {
            unrelated = seen;
        }
    }
    unrelated
}

/// The state in which a lineage began.
struct Beginning {
    /// `None` until a lineage without an origin has a snapshot.
    revision: Option<i64>,
    is_restored: bool,
}

impl Beginning {
    fn new(lineage: &[&Summary]) -> Self {
        if let Some(origin) = lineage.iter().find_map(|it| it.origin) {
            return Self {
                revision: Some(origin.revision),
                is_restored: origin.is_restored,
            };
        }
        let oldest = lineage.iter().find_map(|it| it.timeline.snapshots.first());
        Self {
            revision: oldest.map(|it| it.revision),
            // An entry creates at most one revision.
            is_restored: oldest.is_some_and(|it| it.revision.unsigned_abs() > it.last()),
        }
    }

    fn continues(&self, older: &Summary) -> bool {
        let last = older.earliest().and(older.latest());
        match (last, self.revision) {
            (Some((last, _)), Some(first)) if last > EMPTY_REVISION => first >= last,
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::head::{Head, Heads, Origin, Position};
    use crate::{Catalog, Inventory, Moment, RestoreError, RestorePoint, snapshot_path};

    /// A lineage's origin, and the Raft index and revision of its first and last snapshots.
    type Lineage = (Option<Origin>, [(u64, i64); 2]);

    const LOST: Lineage = (origin(1, false), [(4, 1), (120, 100)]);

    const fn origin(revision: i64, is_restored: bool) -> Option<Origin> {
        Some(Origin {
            revision,
            is_restored,
        })
    }

    /// Returns the timeline that a restore of `point` chooses, or `None` if it refuses to choose.
    fn choice(lineages: &[Lineage], point: RestorePoint) -> Option<usize> {
        let (mut heads, mut listing) = (Heads::default(), Vec::new());
        for (number, (origin, snapshots)) in lineages.iter().enumerate() {
            let (timeline, start) = (format!("7/{number}"), number as i64 * 60_000);
            for (at, (index, revision)) in (start..).zip(snapshots) {
                listing.push((snapshot_path(&timeline, *index, *revision, Moment(at)), 1));
            }
            heads.valid.push(Head {
                lineage: timeline.clone(),
                lineage_start: start,
                heartbeat: start + 1,
                announced: Position {
                    index: snapshots[1].0,
                    ..Position::default()
                },
                origin: *origin,
                timeline,
                ..Head::default()
            });
        }
        let inventory = Inventory::new(Catalog::new(listing).clusters.remove(0), &heads);
        match inventory.plan(point, None) {
            Ok(plan) => Some(plan.timeline.parse().unwrap()),
            Err(RestoreError::Unrelated) => None,
            Err(error) => panic!("{error}"),
        }
    }

    fn newest(lineages: &[Lineage]) -> Option<usize> {
        choice(lineages, RestorePoint::Newest)
    }

    #[test]
    fn a_cluster_that_started_empty_never_replaces_an_older_one() {
        // Its first snapshot is still there, or has expired.
        for oldest in [(4, 1), (5_000, 4_000)] {
            let restarted = (origin(0, false), [oldest, (9_000, 8_000)]);
            assert_eq!(newest(&[LOST, restarted]), None);
            for point in [RestorePoint::Revision(50), RestorePoint::Moment(Moment(1))] {
                assert_eq!(choice(&[LOST, restarted], point), None);
            }
            let same_log = (origin(8_000, false), [(9_100, 8_000); 2]);
            assert_eq!(newest(&[LOST, restarted, same_log]), None);
        }
    }

    #[test]
    fn a_cluster_that_reuses_revisions_does_not_replace_an_older_one() {
        for origin in [origin(50, true), origin(50, false), None] {
            assert_eq!(newest(&[LOST, (origin, [(60, 50), (900, 800)])]), None);
        }
    }

    #[test]
    fn the_same_log_and_a_restored_cluster_continue_the_backup() {
        for successor in [
            (origin(100, false), [(130, 100); 2]),
            (None, [(130, 100); 2]),
            (origin(100, true), [(4, 100); 2]),
            (None, [(4, 1_000_000); 2]),
        ] {
            assert_eq!(newest(&[LOST, successor]), Some(1));
            let earlier = RestorePoint::Revision(50);
            assert_eq!(choice(&[LOST, successor], earlier), Some(0));
        }
    }

    #[test]
    fn a_cluster_that_never_had_a_key_can_be_replaced() {
        let unused = (origin(1, false), [(4, 1); 2]);
        assert_eq!(newest(&[unused, (origin(0, false), LOST.1)]), Some(1));
    }

    #[test]
    fn a_restore_ends_the_refusal_only_for_its_own_states() {
        let restarted = (origin(0, false), [(4, 1), (70, 60)]);
        for restored in [origin(100, true), None] {
            let lineages = [LOST, restarted, (restored, [(4, 100), (20, 110)])];
            assert_eq!(newest(&lineages), Some(2));
            assert_eq!(choice(&lineages, RestorePoint::Revision(50)), None);
        }
    }
}
