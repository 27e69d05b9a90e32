//! Finds the base snapshot and the log segments needed to reach a restore point.

use crate::catalog::{Cluster, Timeline};
use crate::moment::Moment;
use crate::object::Object;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The latest state in the backup.
    Newest,
    /// The state at this store revision.
    Revision(i64),
    /// The state at this wall-clock time.
    Moment(Moment),
}

/// The objects needed for a restore: a base snapshot and the log segments after it. The segments
/// may extend past the restore point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipe {
    /// The full snapshot to load first.
    pub snapshot: Object,
    /// The log segments to replay on top of the snapshot, in order.
    pub segments: Vec<Object>,
    /// The first missing Raft index, if the backed-up Raft log has a gap directly after `segments`
    /// and continues beyond that gap.
    pub missing: Option<u64>,
}

/// The reason why the backup does not contain the requested state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoRecipe {
    /// The backup has no complete snapshot yet.
    #[error("no full snapshot has completed yet")]
    Empty,
    /// The requested state is older than the oldest retained snapshot.
    #[error(
        "the requested state is older than the backup, which starts at revision {revision} \
         ({time})"
    )]
    TooOld {
        /// The revision of the oldest snapshot.
        revision: i64,
        /// The time of the oldest snapshot.
        time: Moment,
    },
    /// The requested state is newer than the end of the backup.
    #[error(
        "the requested state is newer than the backup, which ends at revision {revision} ({time})"
    )]
    TooNew {
        /// The last revision in the backup.
        revision: i64,
        /// The time of the last revision in the backup.
        time: Moment,
    },
    /// The requested time falls in a gap in the backup: one continuous stretch of the Raft log ends
    /// before that time, and the next stretch starts after it.
    #[error(
        "the requested time falls in a gap in the backup, which stops at {end} (revision \
         {end_revision}) and resumes at {begin} (revision {begin_revision}); restore one of these \
         two states"
    )]
    Between {
        /// The last restorable time before the gap.
        end: Moment,
        /// The last revision before the gap.
        end_revision: i64,
        /// The first restorable time after the gap.
        begin: Moment,
        /// The first revision after the gap.
        begin_revision: i64,
    },
}

impl Recipe {
    /// Finds the snapshot and log segments that are needed to restore `point`.
    ///
    /// The backup has one timeline for each Raft log that it covers. A restored cluster reuses
    /// revisions, so several timelines can contain the same revision. This function uses the newest
    /// timeline that contains `point`.
    ///
    /// # Errors
    /// Fails if no timeline contains the requested state.
    pub fn find(cluster: &Cluster, point: RestorePoint) -> Result<Self, NoRecipe> {
        let restorable = || {
            let timelines = cluster.timelines.iter();
            timelines.filter(|timeline| !timeline.snapshots.is_empty())
        };
        let newest = restorable().next_back().ok_or(NoRecipe::Empty)?;
        let end = newest.newest().expect("the timeline has a snapshot");
        let oldest = restorable()
            .filter_map(|timeline| timeline.snapshots.first())
            .next()
            .expect("at least one timeline has a snapshot");
        let too_old = NoRecipe::TooOld {
            revision: oldest.revision,
            time: oldest.time,
        };
        let too_new = NoRecipe::TooNew {
            revision: end.revision,
            time: end.time,
        };
        match point {
            RestorePoint::Newest => Ok(Self::from_snapshot(
                newest,
                newest
                    .snapshots
                    .last()
                    .expect("the timeline has a snapshot"),
            )),
            RestorePoint::Revision(revision) => {
                let mut may_be_newer = false;
                for timeline in restorable().rev() {
                    let snapshot = timeline
                        .snapshots
                        .iter()
                        .rfind(|candidate| candidate.revision <= revision);
                    let Some(snapshot) = snapshot else { continue };
                    let end = timeline.newest().expect("the timeline has a snapshot");
                    if end.revision >= revision {
                        return Ok(Self::from_snapshot(timeline, snapshot));
                    }
                    may_be_newer = true;
                }
                Err(if may_be_newer { too_new } else { too_old })
            }
            RestorePoint::Moment(moment) => {
                let mut later: Option<&Object> = None;
                for timeline in restorable().rev() {
                    let Some(snapshot) = timeline
                        .snapshots
                        .iter()
                        .rfind(|candidate| candidate.time <= moment)
                    else {
                        later = timeline.snapshots.first();
                        continue;
                    };
                    let end = timeline.newest().expect("the timeline has a snapshot");
                    return match later {
                        Some(later) if end.time < moment => Err(NoRecipe::Between {
                            end: end.time,
                            end_revision: end.revision,
                            begin: later.time,
                            begin_revision: later.revision,
                        }),
                        _ => Ok(Self::from_snapshot(timeline, snapshot)),
                    };
                }
                Err(too_old)
            }
        }
    }

    fn from_snapshot(timeline: &Timeline, snapshot: &Object) -> Self {
        let (segments, missing) = timeline.segments_after(snapshot.last());
        Self {
            snapshot: snapshot.clone(),
            segments: segments.into_iter().cloned().collect(),
            missing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{TimelineSpec, catalog};

    const HOUR: i64 = 3_600_000;

    /// Plans a restore to `point` from a fixed set of backups. Returns the Raft index of the
    /// snapshot that the restore starts from, and the last index of the last selected log segment.
    /// On failure, returns the error message.
    fn restore_range(point: RestorePoint) -> Result<(u64, u64), String> {
        let catalog = catalog(&[
            TimelineSpec(
                "a",
                &[(1, 10), (3, 30)],
                &[(2, 11, 20), (3, 21, 30), (4, 31, 50)],
            ),
            // The backup history (timeline) "b" comes from a cluster that was restored to revision
            // 25 and then accepted more writes.
            TimelineSpec("b", &[(6, 25)], &[(7, 26, 35)]),
            // Backup directory "c" cannot be restored from yet. It has a log segment, but its first
            // snapshot is still being uploaded.
            TimelineSpec("c", &[], &[(9, 90, 95)]),
        ]);
        let recipe = Recipe::find(&catalog.clusters[0], point).map_err(|it| it.to_string())?;
        let last = recipe.segments.last().unwrap_or(&recipe.snapshot);
        Ok((recipe.snapshot.last(), last.last()))
    }

    #[test]
    fn selects_the_nearest_snapshot_of_the_newest_timeline() {
        assert_eq!(restore_range(RestorePoint::Newest), Ok((25, 35)));
        assert_eq!(restore_range(RestorePoint::Revision(30)), Ok((25, 35)));
        assert_eq!(restore_range(RestorePoint::Revision(24)), Ok((10, 50)));
        assert_eq!(restore_range(RestorePoint::Revision(40)), Ok((30, 50)));
        let hour = |hour: i64| restore_range(RestorePoint::Moment(Moment(hour * HOUR)));
        assert_eq!(hour(2), Ok((10, 50)));
        assert_eq!(hour(4), Ok((30, 50)));
        assert_eq!(hour(8), Ok((25, 35)), "there were no writes after hour 7");
    }

    #[test]
    fn unavailable_state_is_rejected_with_the_available_range() {
        let oldest = "the requested state is older than the backup, which starts at revision 10 \
                      (1970-01-01T01:00:00.000Z)";
        assert_eq!(
            restore_range(RestorePoint::Revision(9)),
            Err(oldest.to_owned())
        );
        assert_eq!(
            restore_range(RestorePoint::Moment(Moment(9))),
            Err(oldest.to_owned())
        );
        let end = "the requested state is newer than the backup, which ends at revision 35 \
                   (1970-01-01T07:00:00.000Z)";
        assert_eq!(
            restore_range(RestorePoint::Revision(51)),
            Err(end.to_owned())
        );
        let error = restore_range(RestorePoint::Moment(Moment(5 * HOUR))).unwrap_err();
        assert!(
            error.contains("stops at 1970-01-01T04:00:00.000Z (revision 50)"),
            "{error}"
        );
    }
}
