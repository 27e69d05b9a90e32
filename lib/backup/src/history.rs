//! Decides whether a lineage continues the older ones, so that a restore may prefer it to them.
//!
//! Members that restart on empty disks get their old cluster ID, and back up the new cluster next
//! to the lost one. A lineage therefore replaces the older ones only if it did not start empty, and
//! has not gone back to an earlier revision.

use crate::inventory::Summary;

/// The revision of a store to which no key was ever written.
const EMPTY_REVISION: i64 = 1;

/// What the first leader of a lineage found at the beginning of its Raft log. The default stands
/// for a log whose beginning was purged, and for a head of version 0.1.4 or earlier.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Origin {
    /// The fingerprint of the log's first request, which identifies the log. Zero if unknown.
    #[prost(fixed64, tag = "1")]
    pub(crate) log: u64,
    /// Whether the store has more revisions than the log can have created.
    #[prost(bool, tag = "2")]
    pub(crate) is_restored: bool,
}

/// Returns how many of `timelines`, oldest first, a restore must not choose by itself. These are
/// all timelines up to the last one that does not continue its predecessors.
pub(crate) fn count_unrelated(timelines: &[&Summary]) -> usize {
    let (mut seen, mut unrelated) = (0, 0);
    for lineage in timelines.chunk_by(|a, b| a.lineage == b.lineage) {
        let (older, beginning) = (&timelines[..seen], Beginning::new(lineage));
        // Without a restore, a lineage only continues the log of the one before it.
        let follows_break = unrelated == seen && seen > 0 && !beginning.is_restored();
        seen += lineage.len();
        if follows_break || older.iter().any(|it| !beginning.continues(it)) {
            unrelated = seen;
        }
    }
    unrelated
}

/// The state in which a lineage began.
struct Beginning {
    origin: Origin,
    /// The Raft index and the revision of the oldest snapshot.
    first: Option<(u64, i64)>,
}

impl Beginning {
    fn new(lineage: &[&Summary]) -> Self {
        let snapshots = lineage.iter().filter_map(|it| it.timeline.images.first());
        let origin = lineage.iter().find_map(|it| it.origin);
        Self {
            origin: origin.unwrap_or_default(),
            first: snapshots.map(|it| (it.last(), it.revision)).min(),
        }
    }

    fn is_restored(&self) -> bool {
        // An entry creates at most one revision.
        let exceeds_log = |(index, revision): (u64, i64)| revision.unsigned_abs() > index;
        self.origin.is_restored || self.first.is_some_and(exceeds_log)
    }

    fn continues(&self, older: &Summary) -> bool {
        let last = older.earliest().and(older.latest());
        let Some((last_revision, _)) = last.filter(|it| it.0 > EMPTY_REVISION) else {
            // The older timeline has no key that a restore could lose.
            return true;
        };
        if self.first.is_some_and(|it| it.1 < last_revision) {
            return false;
        }
        if self.is_restored() || self.origin.log == 0 {
            return true;
        }
        // This log started empty, so it continues only itself.
        match older.origin.unwrap_or_default().log {
            0 => self.first.is_none_or(|(index, _)| index >= older.last()),
            log => log == self.origin.log,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::{Head, Heads, Position};
    use crate::{Catalog, Inventory, Moment, RestoreError, RestorePoint, snapshot_path};

    /// A lineage's origin, and the Raft index and revision of its first and last snapshots.
    type Lineage = (Option<Origin>, [(u64, i64); 2]);

    const LOST: Lineage = (empty(1), [(4, 1), (120, 100)]);
    const RESTORED: Option<Origin> = Some(Origin {
        log: 9,
        is_restored: true,
    });

    const fn empty(log: u64) -> Option<Origin> {
        Some(Origin {
            log,
            is_restored: false,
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
        for first in [(4, 1), (5_000, 4_000)] {
            let restarted = (empty(2), [first, (9_000, 8_000)]);
            assert_eq!(newest(&[LOST, restarted]), None);
            for point in [RestorePoint::Revision(50), RestorePoint::Moment(Moment(1))] {
                assert_eq!(choice(&[LOST, restarted], point), None);
            }
            let same_log = (None, [(9_100, 8_000); 2]);
            assert_eq!(newest(&[LOST, restarted, same_log]), None);
        }
    }

    #[test]
    fn an_empty_start_is_recognized_without_origins() {
        let lost = (None, LOST.1);
        assert_eq!(newest(&[lost, (None, [(4, 1), (900, 800)])]), None);
        assert_eq!(newest(&[lost, (empty(2), [(110, 105); 2])]), None);
    }

    #[test]
    fn a_cluster_that_reuses_revisions_does_not_replace_an_older_one() {
        for origin in [RESTORED, LOST.0, None] {
            assert_eq!(newest(&[LOST, (origin, [(60, 50), (900, 800)])]), None);
        }
    }

    #[test]
    fn the_same_log_and_a_restored_cluster_continue_the_backup() {
        for successor in [
            (LOST.0, [(130, 100); 2]),
            (None, [(130, 100); 2]),
            (RESTORED, [(4, 100); 2]),
            (RESTORED, [(300, 200); 2]),
            (None, [(4, 1_000_000); 2]),
        ] {
            assert_eq!(newest(&[LOST, successor]), Some(1));
            let earlier = RestorePoint::Revision(50);
            assert_eq!(choice(&[LOST, successor], earlier), Some(0));
        }
    }

    #[test]
    fn a_cluster_that_never_had_a_key_can_be_replaced() {
        let unused = (empty(2), [(4, 1); 2]);
        assert_eq!(newest(&[unused, LOST]), Some(1));
    }

    #[test]
    fn a_restore_ends_the_refusal_only_for_its_own_states() {
        let restarted = (empty(2), [(4, 1), (70, 60)]);
        let lineages = [LOST, restarted, (RESTORED, [(4, 100), (20, 110)])];
        assert_eq!(newest(&lineages), Some(2));
        assert_eq!(choice(&lineages, RestorePoint::Revision(50)), None);
    }
}
