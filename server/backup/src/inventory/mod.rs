//! Orders a cluster's timelines and selects the timeline to restore from. A timeline is a series of
//! snapshots and log segments that backs up one Raft log.
//!
//! One Raft log can have several timelines. The timelines that are known to come from the same Raft
//! log form a *lineage*. Copied and restored clusters can share a cluster ID, but each has its own
//! lineage.
//!
//! Leaders write heartbeats to the backup target, which show when each lineage was running.
//! Lineages are ordered by these heartbeats, never by name. For an older lineage A and a newer
//! lineage B:
//!
//! - If B started after A had stopped, B is the successor of A, provided that it continues A's
//!   history (see [`history`]).
//! - If B ran only while A was running, B is a clone, and is restored only on request.
//! - If B started while A was running and then outlived A, the operator must choose between them.

mod history;

use std::collections::{BTreeMap, BTreeSet};

use self::history::count_unrelated;
use crate::catalog::{Cluster, Timeline};
use crate::head::{Head, Heads, Origin};
use crate::moment::Moment;
use crate::object::Object;
use crate::plan::{Plan, RestoreError, Source};
use crate::recipe::{NoRecipe, Recipe, RestorePoint};
use crate::segment::Damaged;
use crate::timestamps::PRECISION;

/// A leader periodically writes a timestamp, called a heartbeat, to the backup target. Two leaders
/// count as running concurrently if their heartbeats are at most this many milliseconds apart. The
/// value is twice the interval between those heartbeats.
pub(crate) const CONCURRENT_MS: i64 = 10_000;

/// The tolerance for deciding whether two clusters wrote to one backup concurrently: an old
/// cluster, and a new cluster that took over the backup. A cluster shows that it is running by
/// writing heartbeats (timestamps) to the backup target. The clusters do not count as concurrent if
/// the old cluster's last heartbeat is at most this long after the new cluster's start time.
///
/// The new cluster picks a start time that is later than every heartbeat that it has read. It can
/// still miss a heartbeat that was being uploaded, and clock skew can make that heartbeat appear
/// later than the start time.
const LATE_HEARTBEAT_MS: i64 = 2_000;

/// An overview of one cluster's backups. The backup of one Raft log is called a timeline. The
/// overview lists the cluster's timelines, along with the upload progress and the heartbeat times
/// that the cluster's leaders recorded for them.
#[derive(Clone, Debug)]
pub struct Inventory {
    cluster: u64,
    timelines: Vec<Summary>,
    damaged: Vec<Damaged>,
}

/// A summary of one timeline in an [`Inventory`]. A timeline is the backup of one Raft log. Each
/// leader that uploads to a timeline also stores a record of its progress, and the summary includes
/// metadata from those records.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Summary {
    /// The timeline that this summary describes. A timeline is the backup of one Raft log, and
    /// consists of snapshots and log segments.
    pub timeline: Timeline,
    /// The time up to which this backup is complete: it contains every write that was acknowledged
    /// by then. `None` if no leader has recorded its upload progress for this backup.
    pub complete: Option<Moment>,
    /// Whether a clone cluster wrote this backup. A cluster is a clone if an older cluster with the
    /// same ID kept running for as long as the newer cluster existed.
    pub is_clone: bool,
    pub(crate) lineage: String,
    pub(crate) lineage_start: i64,
    origin: Option<Origin>,
    pub(crate) heartbeat: i64,
    /// The index of the last Raft entry that was uploaded. It stays the same if the backup file
    /// that held the entry is deleted.
    pub(crate) end: u64,
    /// A summary of only the part of this backup that the original cluster wrote. It is set only if
    /// another cluster with the same ID later took over the backup.
    before_fork: Option<Box<Summary>>,
}

impl Inventory {
    /// Builds the inventory of a cluster's backups. `cluster` lists the backup objects. `heads`
    /// holds the records in which the cluster's leaders store their upload progress.
    ///
    /// The caller must read `heads` before listing the objects. In the opposite order, a segment
    /// could be uploaded after the listing but before `heads` is read. The segment would then be
    /// missing from the list, and would look deleted.
    pub fn new(cluster: Cluster, heads: &Heads) -> Self {
        let mut timelines = cluster.timelines;
        let named: BTreeSet<_> = heads.valid.iter().map(|head| &head.timeline).collect();
        for path in named {
            if !timelines.iter().any(|timeline| timeline.path == *path) {
                timelines.push(Timeline::empty(path));
            }
        }
        let summary = |timeline| Summary::new(timeline, heads);
        let mut timelines: Vec<_> = timelines.into_iter().map(summary).collect();
        timelines.sort_by_cached_key(|it| {
            let it = it.original();
            (
                it.lineage_start,
                it.lineage.clone(),
                it.last(),
                it.heartbeat,
            )
        });
        let lineage_lifetimes = lifetimes(&timelines);
        for it in &mut timelines {
            let subject = lineage_lifetimes[&it.lineage];
            it.is_clone = lineage_lifetimes
                .values()
                .any(|older| is_clone_of(subject, *older));
        }
        Self {
            cluster: cluster.id,
            timelines,
            damaged: heads.damaged.clone(),
        }
    }

    /// Returns the cluster ID.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Returns all timelines, oldest first. A timeline is the backup of one Raft log. A timeline
    /// stays in this list even after its snapshots and log segments have been deleted, as long as
    /// some leader's record of its upload progress still names the timeline.
    pub fn timelines(&self) -> &[Summary] {
        &self.timelines
    }

    /// Returns an error for each progress record that could not be decoded. Each leader writes such
    /// a record to state how far it has backed up its Raft log. The records determine the order of
    /// the timelines (each the backup of one Raft log), so a damaged record can put the timelines
    /// in the wrong order.
    pub fn damaged(&self) -> &[Damaged] {
        &self.damaged
    }

    /// Selects the backup objects that are needed to restore `point`.
    ///
    /// A backup can hold several timelines, each of which is the backup of one Raft log. If
    /// `timeline` is given, only the timeline with that name or path is used.
    ///
    /// # Errors
    /// Fails if the backup does not contain the requested state, or if the choice of timeline is
    /// ambiguous.
    pub fn plan(&self, point: RestorePoint, timeline: Option<&str>) -> Result<Plan, RestoreError> {
        let mut plan = match timeline {
            None => self.plan_by_default(point)?,
            Some(name) => {
                let mut timelines = self.timelines.iter();
                let found = timelines.find(|it| it.name() == name || it.timeline.path == name);
                let found = found.ok_or_else(|| RestoreError::NoTimeline(name.to_owned()))?;
                self.plan_among(&[found], point)?
            }
        };
        let damaged = self.damaged.iter();
        plan.warnings.extend(damaged.map(ToString::to_string));
        Ok(plan)
    }

    /// Returns whether `timeline` holds another Raft log than the newest timeline does, such as the
    /// log from before a restore.
    pub fn is_superseded(&self, timeline: &Summary) -> bool {
        let newest = self.eligible().pop();
        newest.is_some_and(|newest| newest.lineage != timeline.original().lineage)
    }

    /// Returns the timelines that a restore chooses from if `--timeline` is not set, oldest first.
    /// A timeline is the backup of one Raft log.
    ///
    /// Data written by clones is excluded. A cluster counts as a clone if an older cluster with the
    /// same ID was running for as long as the newer cluster existed.
    pub(crate) fn eligible(&self) -> Vec<&Summary> {
        let timelines = self.timelines.iter().filter(|summary| !summary.is_clone);
        timelines.map(Summary::original).collect()
    }

    /// Returns whether the newest timeline fails to continue the history of an older one.
    pub(crate) fn is_newest_unrelated(&self) -> bool {
        let eligible = self.eligible();
        !eligible.is_empty() && count_unrelated(&eligible) == eligible.len()
    }

    fn plan_by_default(&self, point: RestorePoint) -> Result<Plan, RestoreError> {
        let eligible = self.eligible();
        let newest = *eligible.last().ok_or(NoRecipe::Empty)?;
        self.check_no_concurrent_cluster(newest)?;
        let unrelated = count_unrelated(&eligible);
        if unrelated == eligible.len() {
            return Err(RestoreError::Unrelated);
        }
        let mut plan = self.plan_among(&eligible, point)?;
        let mut related = eligible[unrelated..].iter();
        let chosen = related.find(|summary| summary.name() == plan.timeline);
        let chosen = chosen.ok_or(RestoreError::Unrelated)?;
        self.check_no_concurrent_cluster(chosen)?;
        let others = self.timelines.iter();
        let others =
            others.filter(|summary| summary.lineage != chosen.lineage && !summary.is_empty());
        let others: Vec<_> = others.map(Summary::name).collect();
        if !others.is_empty() {
            plan.warnings.push(format!(
                "using timeline {}; other clusters with the same ID may have written {}. Use \
                 --timeline to restore one of those instead",
                plan.timeline,
                others.join(", ")
            ));
        }
        Ok(plan)
    }

    /// Fails if two clusters with the same ID wrote backups at the same time. The backups in
    /// `subject` are compared with all [`Self::eligible`] ones. Backups of the same origin conflict
    /// if their Raft logs diverge, and others conflict if their clusters' lifetimes overlap.
    pub(crate) fn check_no_concurrent_cluster(
        &self,
        subject: &Summary,
    ) -> Result<(), RestoreError> {
        let lineage_lifetimes = lifetimes(&self.timelines);
        let is_conflicting = |other: &&Summary| {
            let (a, b) = (
                lineage_lifetimes[&subject.lineage],
                lineage_lifetimes[&other.lineage],
            );
            let is_concurrent = if other.lineage == subject.lineage {
                other.name() != subject.name() && subject.has_diverged_from(other)
            } else {
                overlap(a.min(b), a.max(b))
            };
            // A timeline (a directory of snapshots and log segments) causes no conflict if it is
            // empty. An operator can therefore resolve a conflict by deleting that directory. It
            // does not matter that the leaders' records of their uploads to it remain in `heads/`.
            is_concurrent && !other.is_empty()
        };
        match self.eligible().into_iter().rfind(is_conflicting) {
            Some(conflicting) => Err(RestoreError::Rivals(
                subject.name().into(),
                conflicting.name().into(),
            )),
            None => Ok(()),
        }
    }

    fn plan_among(
        &self,
        timelines: &[&Summary],
        point: RestorePoint,
    ) -> Result<Plan, RestoreError> {
        let at = match point {
            RestorePoint::Newest => timelines
                .iter()
                .rposition(|summary| summary.has_snapshot(|_| true)),
            RestorePoint::Revision(revision) => find_revision(timelines, revision)?,
            RestorePoint::Moment(time) => {
                check_clock(timelines, time)?;
                let has_time =
                    |summary: &&Summary| summary.has_snapshot(|snapshot| snapshot.time <= time);
                timelines.iter().rposition(has_time)
            }
        };
        let find = |timelines: &[&Summary]| {
            let timelines = timelines
                .iter()
                .map(|summary| summary.timeline.clone())
                .collect();
            let id = self.cluster;
            Recipe::find(&Cluster { id, timelines }, point)
        };
        let Some(at) = at else {
            return Err(find(timelines).err().unwrap_or(NoRecipe::Empty).into());
        };
        let (chosen, later) = (timelines[at], &timelines[at + 1..]);
        let source = Source {
            name: chosen.name(),
            end: chosen.end,
            complete: chosen.complete,
            next: later.first().map(|next| &next.timeline),
        };
        let mut plan = Plan::new(self.cluster, &source, find(&[chosen])?, point);
        if matches!(point, RestorePoint::Moment(_)) && chosen.complete.is_none() {
            plan.warnings.push(format!(
                "timeline {} was written by version 0.1.0 (it has no head object), so its \
                 timestamps are upload times; a restore by --time may omit writes made shortly \
                 before a leader change or an outage",
                plan.timeline
            ));
        }
        if let (RestorePoint::Newest, Some(newest)) = (point, later.last()) {
            let refusal = RestoreError::NoSnapshot {
                newest: newest.name().to_owned(),
                older: chosen.name().to_owned(),
            };
            // The newest timeline (the backup of one Raft log) has no snapshot, so the plan falls
            // back to an older timeline. Reject the plan if a leader has recorded upload progress
            // for the newest timeline. If no leader has, the newest timeline might be left over
            // from a deposed leader, so only warn.
            if newest.complete.is_some() {
                return Err(refusal);
            }
            plan.warnings.push(refusal.to_string());
        }
        Ok(plan)
    }
}

impl Summary {
    fn new(timeline: Timeline, heads: &Heads) -> Self {
        let path = timeline.path.clone();
        let head = heads.latest(&path);
        // Each leader keeps a progress record, called a head. Before it uploads a Raft entry, the
        // leader announces the entry's index in its head. A backup object beyond the highest
        // announced index must therefore come from Quorate 0.1.0, which writes no heads. The
        // timestamps of such objects are the only evidence of when that version was running.
        let announced = heads
            .for_timeline(&path)
            .map(|head| head.announced.index)
            .max();
        let objects = || timeline.snapshots.iter().chain(&timeline.segments);
        let unannounced =
            |object: &Object| (Some(object.last()) > announced).then_some(object.time.0);
        let written = objects().filter_map(unannounced).max();
        // A snapshot is no evidence that the entries before it were uploaded.
        let logged = timeline.segments.iter().filter_map(unannounced).max();
        let started = Timeline::start_time(&path).or_else(|| objects().map(|it| it.time).min());
        let lineage_start = head.map_or(started.unwrap_or_default().0, |head| head.lineage_start);
        let heartbeat = written.max(head.map(|head| head.heartbeat));
        let complete = |head: &Head| Moment(head.complete_until.max(logged.unwrap_or(i64::MIN)));
        let mut summary = Self {
            complete: head.map(complete),
            is_clone: false,
            lineage: head.map_or_else(|| path.clone(), |head| head.lineage.clone()),
            lineage_start,
            origin: heads.for_timeline(&path).find_map(|head| head.origin),
            heartbeat: heartbeat.unwrap_or(lineage_start).max(lineage_start),
            end: head.map_or(0, |head| head.end),
            before_fork: None,
            timeline,
        };
        if let Some(fork) = heads.fork_of(&path) {
            let mut original = summary.clone();
            let is_shared = |object: &Object| object.last() <= fork.last_shared;
            original.timeline.snapshots.retain(is_shared);
            original.timeline.segments.retain(is_shared);
            original.end = fork.end;
            original.complete = Some(Moment(fork.complete_until));
            original.heartbeat = fork.heartbeat;
            summary.before_fork = Some(Box::new(original));
        }
        summary
    }

    /// Returns the directory name of this timeline (the backup of one Raft log).
    pub fn name(&self) -> &str {
        let path = &self.timeline.path;
        path.rsplit_once('/').map_or(path, |(_, name)| name)
    }

    /// Returns the time at which the backup of this Raft log began. Retention does not change it.
    pub fn started(&self) -> Moment {
        Moment(self.lineage_start)
    }

    /// Returns the first Raft index whose entry was uploaded but is now missing from the backup
    /// target. Entries that the oldest snapshot covers are ignored.
    pub fn missing(&self) -> Option<u64> {
        let snapshot = self.timeline.snapshots.first()?;
        self.timeline.missing_after(snapshot.last(), self.end)
    }

    /// Returns the revision and time of the earliest restorable state, or `None` until the first
    /// snapshot is uploaded.
    pub fn earliest(&self) -> Option<(i64, Moment)> {
        let snapshot = self.timeline.snapshots.first()?;
        Some((snapshot.revision, snapshot.time))
    }

    /// Returns the last revision and the last time that the timeline covers, or `None` if it has
    /// neither snapshots nor log segments.
    pub fn latest(&self) -> Option<(i64, Moment)> {
        let newest = self.timeline.newest()?;
        let complete = self.complete.unwrap_or_default();
        Some((newest.revision, newest.time.max(complete)))
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.before_fork.is_some()
    }

    fn original(&self) -> &Self {
        self.before_fork.as_deref().unwrap_or(self)
    }

    /// Returns whether two different clusters must have written `self` and `other`, although both
    /// are backups that continue the same Raft log. This happens if the original cluster stops
    /// writing to a backup, and a copy of the cluster then continues that backup.
    fn has_diverged_from(&self, other: &Self) -> bool {
        let lifetime = |summary: &Self| {
            let started = Timeline::start_time(&summary.timeline.path);
            (
                started.map_or(summary.lineage_start, |time| time.0),
                summary.heartbeat,
            )
        };
        let (a, b) = (lifetime(self), lifetime(other));
        let ran_together = a.1.min(b.1) > a.0.max(b.0).saturating_add(CONCURRENT_MS);
        let is_outlived = b.1 > a.1.saturating_add(CONCURRENT_MS);
        ran_together || (is_outlived && other.last() < self.last())
    }

    fn last(&self) -> u64 {
        self.timeline.newest().map_or(0, Object::last).max(self.end)
    }

    fn is_empty(&self) -> bool {
        self.timeline.newest().is_none()
    }

    fn has_snapshot(&self, is_wanted: impl Fn(&Object) -> bool) -> bool {
        self.timeline.snapshots.iter().any(is_wanted)
    }
}

/// The period in which a cluster was writing backups. The cluster's leaders periodically write
/// heartbeats to the backup target. `first` and `last` are the times of the first and last
/// heartbeat, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lifetime {
    first: i64,
    last: i64,
    /// Whether `first` and `last` both come from a hybrid logical clock. Leaders store such
    /// timestamps when they record the progress of their backup. If `false`, Quorate 0.1.0 wrote
    /// part of the backup. The times for that part are wall-clock times, which are taken from the
    /// names of the backup objects.
    is_logical: bool,
}

fn lifetimes(timelines: &[Summary]) -> BTreeMap<String, Lifetime> {
    let mut lineage_lifetimes = BTreeMap::<String, Lifetime>::new();
    for summary in timelines.iter().map(Summary::original) {
        let lifetime = lineage_lifetimes
            .entry(summary.lineage.clone())
            .or_insert(Lifetime {
                first: summary.lineage_start,
                last: summary.heartbeat,
                is_logical: true,
            });
        lifetime.last = lifetime.last.max(summary.heartbeat);
        lifetime.is_logical &= summary.complete.is_some();
    }
    lineage_lifetimes
}

fn overlap(older: Lifetime, newer: Lifetime) -> bool {
    let tolerance = match older.is_logical && newer.is_logical {
        true => LATE_HEARTBEAT_MS,
        false => CONCURRENT_MS,
    };
    older.last > newer.first.saturating_add(tolerance)
}

fn is_clone_of(subject: Lifetime, older: Lifetime) -> bool {
    let both_alive =
        overlap(older, subject) && older.last.saturating_add(CONCURRENT_MS) >= subject.last;
    older.first < subject.first && (older.last >= subject.last || both_alive)
}

/// Returns the index in `timelines` of the newest timeline that contains `revision`. A timeline is
/// the backup of one Raft log.
///
/// Fails if a cluster's backup has a gap at `revision`. The backup of an older cluster might
/// contain the same revision number, but with different data, so the search does not fall back to
/// it.
fn find_revision(timelines: &[&Summary], revision: i64) -> Result<Option<usize>, RestoreError> {
    for (at, summary) in timelines.iter().enumerate().rev() {
        if !summary.has_snapshot(|snapshot| snapshot.revision <= revision) {
            continue;
        }
        let end = summary
            .timeline
            .newest()
            .expect("the timeline has a snapshot");
        if end.revision >= revision {
            return Ok(Some(at));
        }
        let same_lineage = |other: &&&Summary| other.lineage == summary.lineage;
        let mut later = timelines[at + 1..].iter().filter(same_lineage);
        if later.next().is_some() || summary.end > end.last() {
            return Err(RestoreError::RevisionInGap {
                wanted: revision,
                before: end.revision,
            });
        }
    }
    Ok(None)
}

/// Fails if `time` is ambiguous. That happens if a leader's clock was set back, so that the clock
/// passed `time` twice.
fn check_clock(timelines: &[&Summary], time: Moment) -> Result<(), RestoreError> {
    let mut objects: Vec<_> = timelines
        .iter()
        .flat_map(|it| {
            let objects = it.timeline.snapshots.iter().chain(&it.timeline.segments);
            objects.map(|object| ((it.lineage_start, object.last()), object))
        })
        .collect();
    objects.sort_by_key(|(position, object)| (*position, object.time));
    let is_later = |object: &Object| object.time.since(time) > PRECISION;
    let Some(at) = objects.iter().position(|(_, object)| is_later(object)) else {
        return Ok(());
    };
    match objects[at..].iter().rfind(|(_, it)| it.time <= time) {
        Some((_, again)) => Err(RestoreError::ClockWentBack {
            time,
            first: objects[at.saturating_sub(1)].1.revision,
            second: again.revision,
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{TimelineSpec, catalog};
    use crate::head::Position;

    #[test]
    fn a_snapshot_whose_head_was_lost_does_not_make_the_log_complete() {
        let mut catalog = catalog(&[TimelineSpec("a", &[(1, 9), (3, 20)], &[(2, 10, 14)])]);
        let timeline = catalog.clusters.remove(0).timelines.remove(0);
        let complete = timeline.segments[0].time;
        let mut heads = Heads::default();
        heads.valid.push(Head {
            timeline: timeline.path.clone(),
            announced: Position {
                index: 14,
                ..Position::default()
            },
            end: 14,
            complete_until: complete.0,
            ..Head::default()
        });
        assert_eq!(Summary::new(timeline, &heads).complete, Some(complete));
    }
}
