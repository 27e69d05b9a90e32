//! What to take for the state that somebody wants back: an image, and the log after it.

use crate::catalog::{Cluster, Timeline};
use crate::moment::Moment;
use crate::object::Object;

/// The state that is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The last one.
    Newest,
    /// The one in which this revision was the newest.
    Revision(i64),
    /// That of this moment.
    Moment(Moment),
}

/// An image and the segments that lead on from it, perhaps further than wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipe {
    /// Where to begin.
    pub image: Object,
    /// What to apply then, in this order.
    pub segments: Vec<Object>,
    /// The first entry that is missing behind the segments although later ones are there.
    pub missing: Option<u64>,
}

/// Why a state cannot be had.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoRecipe {
    /// No image has come to its end yet.
    #[error("no full snapshot has completed yet")]
    Empty,
    /// It is older than all that is kept.
    #[error(
        "the requested state is older than the backup, which starts at revision {revision} \
         ({time})"
    )]
    TooOld {
        /// Its revision.
        revision: i64,
        /// Its time.
        time: Moment,
    },
    /// It is newer than all that there is.
    #[error(
        "the requested state is newer than the backup, which ends at revision {revision} ({time})"
    )]
    TooNew {
        /// The last revision.
        revision: i64,
        /// Its time.
        time: Moment,
    },
    /// Nothing was backed up then.
    #[error(
        "the requested time falls in a gap in the backup, which stops at {end} (revision \
         {end_revision}) and resumes at {begin} (revision {begin_revision}); restore one of these \
         two states"
    )]
    Between {
        /// The last moment before.
        end: Moment,
        /// Its revision.
        end_revision: i64,
        /// The first one after.
        begin: Moment,
        /// Its revision.
        begin_revision: i64,
    },
}

impl Recipe {
    /// Looks for the latest timeline that has it: after a restore, revisions are there twice.
    ///
    /// # Errors
    /// If none has.
    pub fn find(cluster: &Cluster, point: RestorePoint) -> Result<Self, NoRecipe> {
        let restorable = || {
            let timelines = cluster.timelines.iter();
            timelines.filter(|timeline| !timeline.images.is_empty())
        };
        let newest = restorable().next_back().ok_or(NoRecipe::Empty)?;
        let end = newest.newest().expect("it has an image");
        let oldest = restorable()
            .filter_map(|timeline| timeline.images.first())
            .next()
            .expect("there is one");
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
                newest.images.last().expect("it has one"),
            )),
            RestorePoint::Revision(revision) => {
                let mut may_be_newer = false;
                for timeline in restorable().rev() {
                    let snapshot = timeline
                        .images
                        .iter()
                        .rfind(|candidate| candidate.revision <= revision);
                    let Some(snapshot) = snapshot else { continue };
                    let end = timeline.newest().expect("it has an image");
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
                        .images
                        .iter()
                        .rfind(|candidate| candidate.time <= moment)
                    else {
                        later = timeline.images.first();
                        continue;
                    };
                    let end = timeline.newest().expect("it has an image");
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
            image: snapshot.clone(),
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

    /// Image and last entry that are taken, or why not.
    fn restore_range(point: RestorePoint) -> Result<(u64, u64), String> {
        let catalog = catalog(&[
            TimelineSpec(
                "a",
                &[(1, 10), (3, 30)],
                &[(2, 11, 20), (3, 21, 30), (4, 31, 50)],
            ),
            // The cluster was restored at revision 25, and went on.
            TimelineSpec("b", &[(6, 25)], &[(7, 26, 35)]),
            // A new image is under way.
            TimelineSpec("c", &[], &[(9, 90, 95)]),
        ]);
        let recipe = Recipe::find(&catalog.clusters[0], point).map_err(|it| it.to_string())?;
        let last = recipe.segments.last().unwrap_or(&recipe.image);
        Ok((recipe.image.last(), last.last()))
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
        assert_eq!(hour(8), Ok((25, 35)), "nothing was written since");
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
        let error =
            restore_range(RestorePoint::Moment(Moment(5 * HOUR))).expect_err("nobody knows");
        assert!(
            error.contains("stops at 1970-01-01T04:00:00.000Z (revision 50)"),
            "{error}"
        );
    }
}
