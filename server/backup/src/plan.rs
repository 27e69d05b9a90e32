//! Point-in-time restore logic: selects the entries to apply and verifies that the result is the
//! requested state.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::raftpb::{Entry, EntryType};

use crate::catalog::Timeline;
use crate::moment::Moment;
use crate::object::{Kind, Object};
use crate::recipe::{NoRecipe, Recipe, RestorePoint};
use crate::segment::{Damaged, Segment, UncertaintyWindow};
use crate::timestamps::PRECISION;

/// The maximum time by which a healthy backup lags behind the cluster. This limit applies when a
/// restore requests a time after the end of the backup. If the gap is within the limit, the restore
/// only warns. If the gap is larger, the restore fails.
///
/// There is one exception. If no leader has recorded a heartbeat in the backup, the cluster might
/// just have been idle, so a larger gap also causes only a warning.
const BACKUP_LAG_MAX: Duration = Duration::from_secs(10);

/// The objects and entries that one restore needs. [`crate::Restore`] runs these steps:
///
/// - Load the snapshot named in [`Plan::recipe`].
/// - Pass the log segments listed in `recipe` to [`Plan::select`], in order, until
///   [`Plan::is_done`] returns `true`.
/// - Call [`Plan::finish`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The name of the timeline to restore from. A timeline is the directory that holds the backup
    /// of one Raft log.
    pub timeline: String,
    /// The snapshot to load, and the Raft log segments to replay on top of it.
    pub recipe: Recipe,
    /// Reasons why the restored state may differ from what the operator intended.
    pub warnings: Vec<String>,
    cluster: u64,
    point: RestorePoint,
    /// The index of the last Raft entry that is known to have been uploaded. It refers to the
    /// backup that is being restored.
    end: u64,
    complete: Option<Moment>,
    /// The first snapshot of the timeline that follows the one being restored. A timeline is the
    /// backup of one Raft log. The value is `None` if no timeline follows, and `Some(None)` if the
    /// following timeline has no snapshot.
    next: Option<Option<Object>>,
    /// The index of the last Raft entry that has been selected for replay so far.
    index: u64,
    /// The term of the entry before those that were last selected, according to their segment.
    /// Zero if unknown.
    pub(crate) previous_term: u64,
    /// The imprecise timestamps of the segment that was last selected.
    windows: Vec<UncertaintyWindow>,
    /// Whether the restore has already seen an entry that is newer than the requested restore time.
    is_past_point: bool,
    is_done: bool,
}

/// The reason why a restore cannot produce the requested state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum RestoreError {
    #[error(transparent)]
    NoRecipe(#[from] NoRecipe),
    #[error(transparent)]
    Damaged(#[from] Damaged),
    #[error("timeline {0} does not exist; `quorateutl backup list` shows the timelines")]
    NoTimeline(String),
    #[error(
        "two clusters with the same ID were running at the same time, and wrote timelines {0} and \
         {1}; choose one with --timeline, or move the other out of the backup target"
    )]
    Rivals(String, String),
    #[error(
        "the backup target holds unrelated histories with one cluster ID: a later cluster started \
         empty, or from an older state. Choose one with --timeline"
    )]
    Unrelated,
    #[error(
        "the newest timeline, {newest}, has no full snapshot; --timeline {older} restores an older \
         state"
    )]
    NoSnapshot { newest: String, older: String },
    #[error(
        "revision {wanted} falls in a gap in the backup; use --revision {before} to restore the \
         last state before the gap"
    )]
    RevisionInGap { wanted: i64, before: i64 },
    #[error(
        "{time} is ambiguous: the leader's clock went backward and passed that time twice, near \
         revisions {first} and {second}; use --revision"
    )]
    ClockWentBack {
        time: Moment,
        first: i64,
        second: i64,
    },
    #[error(
        "writes were acknowledged at unknown times between {since} and {until}, probably because \
         the leader crashed or stalled; use --time {since} to exclude them, --time {until} to \
         include them, or --revision"
    )]
    UnknownTime { since: Moment, until: Moment },
    #[error(
        "the backup has a gap: Raft log entry {index} is missing, so the later entries cannot be \
         applied; use --revision {revision} to restore the last state before the gap"
    )]
    Gap { index: u64, revision: i64 },
    #[error(
        "the backup is truncated: Raft log entries from index {index} onward were uploaded but \
         are now missing; use --revision {revision} to restore the last remaining state"
    )]
    Truncated { index: u64, revision: i64 },
    #[error(
        "the backup is complete only until {complete}, and later writes may be missing; use --time \
         {complete} or --revision {revision}"
    )]
    Incomplete { complete: Moment, revision: i64 },
    #[error(
        "two clusters with the same ID wrote to this timeline, and their logs differ at Raft index \
         {index}; choose another --timeline, or use --revision {revision} or lower"
    )]
    Diverged { index: u64, revision: i64 },
}

/// The backup that a [`Plan`] restores from. It is one timeline: the snapshots and entries that
/// were saved from one Raft log.
pub(crate) struct Source<'a> {
    pub(crate) name: &'a str,
    /// The index of the last Raft entry that is known to have been uploaded to this backup.
    pub(crate) end: u64,
    pub(crate) complete: Option<Moment>,
    /// The timeline (the backup of one Raft log) that follows this one in time, if any.
    pub(crate) next: Option<&'a Timeline>,
}

impl Plan {
    pub(crate) fn new(
        cluster: u64,
        timeline: &Source<'_>,
        recipe: Recipe,
        point: RestorePoint,
    ) -> Self {
        Self {
            timeline: timeline.name.to_owned(),
            warnings: Vec::new(),
            cluster,
            point,
            end: timeline.end,
            complete: timeline.complete,
            next: timeline.next.map(|next| next.snapshots.first().cloned()),
            index: recipe.snapshot.last(),
            previous_term: 0,
            windows: Vec::new(),
            is_past_point: false,
            is_done: false,
            recipe,
        }
    }

    /// Verifies and decodes the next segment, and returns it with only the entries to apply. When
    /// restoring to a revision, the caller must stop as soon as the store reaches that revision.
    ///
    /// # Errors
    /// Fails if the segment is damaged, or if its timestamps cannot determine which entries precede
    /// the requested time.
    pub fn select(&mut self, object: &Object, content: Bytes) -> Result<Segment, RestoreError> {
        let Kind::Segment { first, last } = object.kind else {
            return Err(Damaged::new(&object.path, "it is not a segment").into());
        };
        let (mut segment, extension) = Segment::read_all(&object.path, content, first, last)?;
        if segment.cluster != self.cluster {
            return Err(Damaged::new(&object.path, "it belongs to another cluster").into());
        }
        let overlap = segment.entries.iter().find(|it| it.index == self.index);
        self.previous_term = overlap.map_or(extension.previous_term, |it| it.term);
        let windows = extension.windows;
        segment.entries.retain(|entry| entry.index > self.index);
        if let RestorePoint::Moment(time) = self.point {
            let count = self.count_until(time, object, &segment, &windows)?;
            segment.entries.truncate(count);
            // No later entry was acknowledged before this one, even if the head lags behind.
            if let (Some(last), Some(complete)) = (segment.entries.last(), &mut self.complete) {
                let earliest = match windows.iter().find(|it| it.contains(last.index)) {
                    Some(window) => Moment(window.since),
                    None => segment.time_of(last.index).unwrap_or(object.time),
                };
                *complete = earliest.max(*complete);
            }
        }
        self.index = segment.entries.last().map_or(self.index, |it| it.index);
        self.windows = windows;
        Ok(segment)
    }

    /// Returns a lower bound on the time of an entry in the last selected segment, if the entry's
    /// timestamp is imprecise.
    pub fn earliest_time_of(&self, index: u64) -> Option<Moment> {
        let window = self.windows.iter().find(|it| it.contains(index))?;
        Some(Moment(window.since))
    }

    /// Returns how many of the segment's leading entries had been acknowledged by `time`. The count
    /// stops at the first entry with a later timestamp.
    fn count_until(
        &mut self,
        time: Moment,
        object: &Object,
        segment: &Segment,
        windows: &[UncertaintyWindow],
    ) -> Result<usize, RestoreError> {
        let timestamp_of = |entry: &Entry| segment.time_of(entry.index).unwrap_or(object.time);
        let is_before = |entry: &&Entry| !self.is_past_point && timestamp_of(entry) <= time;
        let count = segment.entries.iter().take_while(is_before).count();
        let later = &segment.entries[count..];
        self.is_past_point |= !later.is_empty();
        if later
            .iter()
            .any(|it| time.since(timestamp_of(it)) > PRECISION)
        {
            return Err(RestoreError::ClockWentBack {
                time,
                first: self.recipe.snapshot.revision,
                second: object.revision,
            });
        }
        for entry in later {
            let mut windows = windows.iter();
            match windows.find(|it| it.contains(entry.index) && it.since < time.0) {
                None => {
                    self.is_done = true;
                    break;
                }
                Some(window) if is_client_write(entry) => {
                    return Err(RestoreError::UnknownTime {
                        since: Moment(window.since),
                        until: timestamp_of(entry),
                    });
                }
                Some(_) => {}
            }
        }
        Ok(count)
    }

    pub(crate) fn point(&self) -> RestorePoint {
        self.point
    }

    /// Returns whether the requested time has been reached, so that no more segments are needed.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Verifies that the restore has reached the requested revision or time. `revision` and `time`
    /// describe the state that was actually restored. Returns the warnings that were collected
    /// during the restore.
    ///
    /// # Errors
    /// Fails if the restored state lacks acknowledged writes, or if that cannot be ruled out.
    pub fn finish(mut self, revision: i64, time: Moment) -> Result<Vec<String>, RestoreError> {
        if self.is_done
            || matches!(self.point, RestorePoint::Revision(wanted) if revision >= wanted)
        {
            return Ok(self.warnings);
        }
        if let Some(index) = self.recipe.missing {
            return Err(RestoreError::Gap { index, revision });
        }
        let last = self.recipe.segments.last().unwrap_or(&self.recipe.snapshot);
        if last.last() < self.end {
            let index = last.last() + 1;
            return Err(RestoreError::Truncated { index, revision });
        }
        match self.point {
            RestorePoint::Newest => {}
            RestorePoint::Revision(_) => return Err(NoRecipe::TooNew { revision, time }.into()),
            RestorePoint::Moment(wanted) => {
                // `time` proves nothing, because a slow leader can lag behind its followers.
                let complete = self.complete.unwrap_or(last.time.max(time));
                let is_beyond_end = wanted > complete.max(time);
                if is_beyond_end {
                    self.check_beyond_end(wanted, complete, revision)?;
                }
                if is_beyond_end || wanted.since(complete) > PRECISION {
                    self.warnings.push(format!(
                        "the backup is known to be complete only until {complete}; any write \
                         between then and {wanted} is missing"
                    ));
                }
            }
        }
        Ok(self.warnings)
    }

    fn check_beyond_end(
        &self,
        wanted: Moment,
        complete: Moment,
        revision: i64,
    ) -> Result<(), RestoreError> {
        // The `wanted` time is later than the last write in the backup. Either the cluster was idle
        // in between, or the backup stopped early. A leader's heartbeats in the backup target tell
        // the two apart: they give `self.complete`, the time up to which the backup holds every
        // acknowledged write. If that field is `None`, the cluster might just have been idle.
        let may_be_idle = self.complete.is_none();
        let is_plausible = match &self.next {
            Some(Some(snapshot)) if may_be_idle && snapshot.revision == revision => true,
            Some(Some(snapshot)) => {
                return Err(RestoreError::NoRecipe(NoRecipe::Between {
                    end: complete,
                    end_revision: revision,
                    begin: snapshot.time,
                    begin_revision: snapshot.revision,
                }));
            }
            Some(None) => may_be_idle,
            None => may_be_idle || wanted.since(complete) <= BACKUP_LAG_MAX,
        };
        if !is_plausible {
            return Err(RestoreError::Incomplete { complete, revision });
        }
        Ok(())
    }
}

/// Returns whether `entry` holds a write from a client. The Raft log also has entries that the
/// cluster appends on its own, for example after an election or a restart. Those entries make no
/// difference to a cluster that is restored from the backup.
fn is_client_write(entry: &Entry) -> bool {
    if entry.kind() != Ok(EntryType::EntryNormal) || entry.payload().is_empty() {
        return false;
    }
    !InternalRaftRequest::decode(entry.payload()).is_ok_and(|request| {
        request.cluster_member_attr_set.is_some() || request.cluster_version_set.is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{TimelineSpec, catalog};

    #[test]
    fn snapshot_of_a_lagging_leader_does_not_make_the_backup_complete() {
        let catalog = catalog(&[TimelineSpec("a", &[(1, 9)], &[])]);
        let snapshot = &catalog.clusters[0].timelines[0].snapshots[0];
        let complete = Moment(snapshot.time.0 - 3_000);
        let restore = |after_ms: i64| {
            let source = Source {
                name: "a",
                end: 9,
                complete: Some(complete),
                next: None,
            };
            let recipe = Recipe {
                snapshot: snapshot.clone(),
                segments: Vec::new(),
                missing: None,
            };
            let point = RestorePoint::Moment(Moment(snapshot.time.0 + after_ms));
            Plan::new(7, &source, recipe, point).finish(9, snapshot.time)
        };
        for after_ms in [0, 7_000] {
            assert!(restore(after_ms).unwrap()[0].contains(&format!("only until {complete}")));
        }
        assert!(matches!(
            restore(7_001),
            Err(RestoreError::Incomplete { .. })
        ));
    }
}
