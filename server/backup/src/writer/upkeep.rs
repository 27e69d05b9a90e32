//! Audits the backup and enforces its retention period. In an audit, the leader lists the objects
//! in the backup target (a directory or bucket) to verify that its uploads still exist. The leader
//! then deletes the expired objects.
//!
//! The leader deletes an object only if both of these conditions hold:
//!
//! - The object belongs to the backup of the leader's own Raft log.
//! - The audit's listing contains a snapshot that is newer than the object.
//!
//! Under these conditions, a delete request is safe even if it takes effect much later.

use std::cmp::Reverse;
use std::time::Duration;

#[cfg(feature = "museum")]
use quorate_core::bugs::{Bug, is_injected};

use super::retention::Retention;
use super::snapshots::SnapshotScheduler;
use super::{Action, Context, Notice, Outcome, unexpected};
use crate::catalog::{Cluster, Timeline, expired};
use crate::head::{Head, Heads};
use crate::inventory::{CONCURRENT_MS, Inventory, Summary};
use crate::object::Object;

/// How often the leader checks that the newest snapshot still exists in the backup target. This is
/// also the minimum interval between audits. An audit is a more expensive check, which lists all of
/// this cluster's objects in the target.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The delay between two audits is this duration times the number of log segments in the backup. An
/// audit lists all of the cluster's objects in the backup target. The delay therefore limits the
/// average request rate to one page of 1,000 objects every five seconds.
const AUDIT_INTERVAL_PER_OBJECT: Duration = Duration::from_millis(5);

/// How long a newly started backup writer waits before it deletes any expired object. The writer
/// might be running in a copy of the cluster, and might have taken over the original cluster's
/// backup. The delay gives the original cluster time to notice that and to reclaim its backup.
const RETENTION_DELAY: Duration = Duration::from_secs(20);

/// The delay before retrying a failed deletion of backup objects. The delay is long, because such a
/// failure is usually caused by a missing permission.
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// How long this cluster stays in conflict with another cluster that has the same cluster ID and
/// writes to the same backup storage. After a heartbeat from such a cluster is found in the
/// storage, the other cluster is assumed to keep running for this long.
const CONFLICT_DURATION: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    step: Step,
    /// The progress records that were last read from the backup target. Each current or former
    /// leader has a record that states how much of the Raft log it has uploaded.
    heads: Heads,
    check_at: Duration,
    audit_at: Duration,
    remove_at: Duration,
    /// The paths of the expired objects that are waiting to be deleted. They were found by the last
    /// listing of the backup target.
    expired: Vec<String>,
    /// The oldest snapshot in the most recent listing of the backup's objects.
    oldest: Option<Object>,
    /// The first Raft index that is missing from the backup, according to the last listing of the
    /// backup's objects. This field prevents reporting the same gap twice.
    missing: Option<u64>,
    has_audited: bool,
    /// The monotonic time at which this leader last noticed that another cluster with the same ID
    /// had updated its heartbeat in the backup target.
    conflict_seen_at: Option<Duration>,
    /// Whether a restore without `--timeline` would miss this cluster's backup, because another
    /// cluster with the same ID also has a backup there. Such a restore would either select the
    /// other cluster's backup, or fail because the choice is ambiguous.
    is_shadowed: bool,
    /// Whether this cluster does not continue an older backup with its ID.
    is_unrelated: bool,
    retention: Retention,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Probe,
    /// The objects in the backup target are being listed. The fields hold the writer's state from
    /// before the listing began. The result is checked against that earlier state, because objects
    /// that are uploaded during the listing might be missing from the result.
    List {
        end: u64,
        snapshot: Option<Object>,
        heads: Heads,
    },
    Remove(usize),
}

impl Upkeep {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            remove_at: context.now.monotonic + RETENTION_DELAY,
            ..Self::default()
        }
    }

    pub(super) fn on_heads(
        &mut self,
        context: &mut Context,
        own_head: &Head,
        heads: Heads,
        is_own_missing: bool,
    ) {
        if is_own_missing {
            self.check_at = Duration::ZERO;
            self.audit_at = Duration::ZERO;
        }
        let has_advanced = |head: &&Head| {
            let mut known = self.heads.for_timeline(&head.timeline);
            head.timeline != own_head.timeline
                && head.process() != own_head.process()
                && known.all(|known| known.heartbeat < head.heartbeat)
        };
        if !self.heads.valid.is_empty()
            && let Some(rival) = heads.valid.iter().find(has_advanced)
        {
            if !self.has_seen_other_writer(context) {
                let timeline = rival.timeline.clone();
                context.notices.push(Notice::Conflict(timeline));
            }
            self.conflict_seen_at = Some(context.now.monotonic);
        }
        self.heads = heads;
    }

    pub(super) fn has_conflict(&self, context: &Context) -> bool {
        self.is_shadowed || self.has_seen_other_writer(context)
    }

    pub(super) fn is_unrelated(&self) -> bool {
        self.is_unrelated
    }

    fn has_seen_other_writer(&self, context: &Context) -> bool {
        let is_recent = |seen| context.now.monotonic < seen + CONFLICT_DURATION;
        self.conflict_seen_at.is_some_and(is_recent)
    }

    pub(super) fn poll(
        &mut self,
        context: &Context,
        own_head: &Head,
        snapshots: &SnapshotScheduler,
    ) -> Option<Action> {
        let now = context.now.monotonic;
        if !self.expired.is_empty() {
            let objects = self
                .expired
                .iter()
                .filter(|it| Object::parse(it, 0).is_some());
            self.step = Step::Remove(objects.count());
            return Some(Action::Remove(std::mem::take(&mut self.expired)));
        }
        if now < self.check_at {
            return None;
        }
        self.check_at = now + CHECK_INTERVAL;
        if now < self.audit_at {
            let path = snapshots.newest()?.path.clone();
            self.step = Step::Probe;
            return Some(Action::Probe(path));
        }
        self.step = Step::List {
            end: own_head.end,
            snapshot: snapshots.newest().cloned(),
            heads: self.heads.clone(),
        };
        Some(Action::List)
    }

    pub(super) fn complete(
        &mut self,
        context: &mut Context,
        own_head: &Head,
        snapshots: &mut SnapshotScheduler,
        result: Result<Outcome, String>,
    ) {
        match (std::mem::take(&mut self.step), result) {
            (Step::Probe, Ok(Outcome::Exists(true))) | (Step::Remove(0), Ok(_)) => {}
            (Step::Probe, Ok(Outcome::Exists(false))) => {
                self.check_at = Duration::ZERO;
                self.audit_at = Duration::ZERO;
            }
            (
                Step::List {
                    end,
                    snapshot,
                    heads,
                },
                Ok(Outcome::Catalog(catalog)),
            ) => {
                self.retention.on_markers(context, catalog.markers);
                // Skip the check for lost backup objects if a snapshot was uploaded while the
                // object list was being fetched. The list might omit that snapshot, and the check
                // would then report it as lost.
                if snapshot.as_ref() == snapshots.newest() {
                    let id = context.settings.cluster;
                    let cluster = catalog.clusters.into_iter().find(|it| it.id == id);
                    let timelines = cluster.map(|it| it.timelines).unwrap_or_default();
                    let inventory = Inventory::new(Cluster { id, timelines }, &heads);
                    self.audit(context, own_head, end, snapshots, &inventory);
                }
            }
            (Step::Remove(count), Ok(_)) => context.notices.push(Notice::Removed(count)),
            (Step::Remove(_), Err(error)) => {
                context.notices.push(Notice::RemoveFailed(error));
                self.remove_at = context.now.monotonic + REMOVE_RETRY_INTERVAL;
            }
            (_, Err(error)) => context.notices.push(Notice::Failed(error)),
            (_, Ok(outcome)) => unexpected(&outcome),
        }
    }

    fn audit(
        &mut self,
        context: &mut Context,
        own_head: &Head,
        end: u64,
        snapshots: &mut SnapshotScheduler,
        inventory: &Inventory,
    ) {
        let (now, all) = (context.now.monotonic, inventory.timelines());
        let segment_count = all
            .iter()
            .map(|listed| listed.timeline.segments.len())
            .sum::<usize>();
        let segment_count = u32::try_from(segment_count).unwrap_or(u32::MAX);
        self.audit_at = now + AUDIT_INTERVAL_PER_OBJECT * segment_count;
        let is_foreign =
            |listed: &&Summary| listed.lineage != own_head.lineage || listed.is_forked();
        let others = all.iter().filter(is_foreign);
        if let Some(latest) = others.clone().map(|listed| listed.heartbeat).max() {
            context.advance_clock(latest, context.now);
        }
        let foreign = others.filter(|listed| listed.timeline.newest().is_some());
        let foreign: Vec<_> = foreign.map(|listed| listed.timeline.path.clone()).collect();
        if !std::mem::replace(&mut self.has_audited, true) && !foreign.is_empty() {
            context.notices.push(Notice::Foreign(foreign));
        }

        for damaged in inventory.damaged() {
            let error =
                format!("{damaged}; delete this head object, because no leader will rewrite it");
            context.notices.push(Notice::Failed(error));
        }

        let is_unrelated = inventory.is_newest_unrelated();
        if is_unrelated && !self.is_unrelated {
            context.notices.push(Notice::Unrelated);
        }
        self.is_unrelated = is_unrelated;

        let empty = Timeline::empty(&own_head.timeline);
        let summary = all
            .iter()
            .find(|listed| listed.timeline.path == own_head.timeline);
        let timeline = summary.map_or(&empty, |listed| &listed.timeline);
        if !self.check_objects(context, timeline, end, snapshots) {
            return;
        }
        self.is_shadowed = inventory.eligible().pop().is_none_or(|newest| {
            newest.lineage != own_head.lineage
                || inventory.check_no_concurrent_cluster(newest).is_err()
        });
        if now >= self.remove_at {
            self.apply_retention(context, own_head, timeline, inventory);
        }
    }

    /// Reports snapshots and log segments that are missing from the backup. Returns whether the
    /// latest state can still be restored.
    fn check_objects(
        &mut self,
        context: &mut Context,
        timeline: &Timeline,
        end: u64,
        snapshots: &mut SnapshotScheduler,
    ) -> bool {
        let missing_after = |snapshot: &Object| {
            let missing = timeline.missing_after(snapshot.last(), end);
            missing.filter(|missing| *missing <= end)
        };
        let oldest = timeline.snapshots.first();
        let missing = oldest.and_then(missing_after);
        let lost_snapshot = self.oldest.take().or_else(|| snapshots.newest().cloned());
        // A missing snapshot is not necessarily lost. This leader or a former leader might have
        // deleted the snapshot because it had expired. Deleting expired snapshots always leaves at
        // least one snapshot that is older than the retention period. So if the oldest remaining
        // snapshot is older than that period, do not report a loss.
        let retention = context.settings.retention.unwrap_or(Duration::MAX);
        let is_too_new = |snapshot: &Object| context.now.wall.since(snapshot.time) < retention;
        let lost_snapshot = lost_snapshot
            .filter(|known| oldest.is_none_or(|it| it.kind > known.kind && is_too_new(it)));
        let reason = if let Some(snapshot) = lost_snapshot {
            Some(format!(
                "{} is missing from the backup target",
                snapshot.path
            ))
        } else if let Some(index) = missing.filter(|_| missing != self.missing) {
            let path = &timeline.path;
            Some(format!(
                "the segment with entry {index} is missing from {path}"
            ))
        } else {
            None
        };
        context.notices.extend(reason.map(Notice::Lost));
        self.oldest = oldest.cloned();
        self.missing = missing;

        let newest = timeline.snapshots.last();
        let Some(newest) = newest.filter(|snapshot| missing_after(snapshot).is_none()) else {
            snapshots.request(context.now.monotonic);
            return false;
        };
        let (segments, _) = timeline.segments_after(newest.last());
        snapshots.on_restorable(newest, segments.iter().map(|it| it.bytes).sum());
        true
    }

    fn apply_retention(
        &mut self,
        context: &Context,
        own_head: &Head,
        timeline: &Timeline,
        all: &Inventory,
    ) {
        // A timeline is a backup directory that holds snapshots and log segments. Delete expired
        // objects only from this writer's timeline and from earlier timelines of the same Raft log.
        // Skip a timeline if a clone (another cluster with the same ID) has taken it over or is
        // still writing to it, because that timeline also holds the clone's entries.
        let started = Timeline::start_time(&own_head.timeline)
            .unwrap_or_default()
            .0;
        let is_predecessor = |it: &&Summary| {
            #[cfg(feature = "museum")]
            if is_injected(Bug::ForeignRetention) {
                return it.timeline.path < own_head.timeline;
            }
            it.lineage == own_head.lineage
                && it.timeline.path < own_head.timeline
                && !it.is_forked()
                && it.heartbeat <= started.saturating_add(CONCURRENT_MS)
        };
        let predecessors = all.timelines().iter().filter(is_predecessor);
        let mut lineage: Vec<_> = predecessors.map(|it| &it.timeline).collect();
        lineage.push(timeline);

        let settings = &context.settings;
        let objects = self.retention.period(context).map(|retention| {
            expired(
                &lineage,
                context.now.wall,
                retention,
                settings.snapshot_interval,
            )
        });
        let objects = objects.unwrap_or_default();
        self.expired = objects.iter().map(|it| it.path.clone()).collect();

        // Each leader stores its upload progress in a record called a head. A head belongs to a
        // timeline, which is the backup of one Raft log. Delete a timeline's heads only after its
        // snapshots and segments are gone. Otherwise those files would look like another cluster's
        // backup.
        //
        // A head can also record that another cluster with the same ID took over some timeline.
        // Keep such a head until the timeline that was taken over is empty too.
        let emptied = lineage.iter().take_while(|it| it.newest().is_none());
        let has_objects = |path: &str| {
            let mut timelines = all.timelines().iter().map(|it| &it.timeline);
            timelines.any(|it| it.path == path && it.newest().is_some())
        };
        let heads = emptied.flat_map(|it| self.heads.for_timeline(&it.path));
        let heads = heads.filter(|it| it.fork.as_ref().is_none_or(|it| !has_objects(&it.timeline)));
        let heads = superseded(&self.heads, own_head).into_iter().chain(heads);
        self.expired.extend(heads.map(Head::path));
        self.expired.extend(self.retention.take_stale_markers());
    }
}

/// Returns the heads of earlier leaders of this writer's timeline, and its own earlier generations.
///
/// The newest head comes first. Deletion stops at the first error, and a server may reject the
/// delete marker for an old head that has reached the version limit.
fn superseded<'a>(heads: &'a Heads, own_head: &'a Head) -> Vec<&'a Head> {
    let heads = || heads.for_timeline(&own_head.timeline);
    // `own_head` may be of a generation that has not been stored yet.
    let own = heads().filter(|it| it.has_same_writer(own_head));
    let stored = own.map(|it| it.generation).max().unwrap_or(0);
    let is_superseded = |it: &&Head| {
        it.term < own_head.term || it.has_same_writer(own_head) && it.generation < stored
    };
    let mut superseded: Vec<_> = heads().filter(is_superseded).collect();
    superseded.sort_by_key(|it| Reverse((it.term, it.generation)));
    superseded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Catalog;
    use crate::moment::Moment;
    use crate::object::snapshot_path;

    fn head(writer: u64, started: i64) -> Head {
        let timeline = Timeline::new_path(0, writer, Moment(started));
        Head {
            lineage: timeline.clone(),
            lineage_start: started,
            heartbeat: started,
            timeline,
            writer,
            ..Head::default()
        }
    }

    fn heads(heads: &[&Head]) -> Heads {
        Heads::new(heads.iter().map(|it| (it.path(), it.to_bytes())))
    }

    #[test]
    fn a_head_is_superseded_only_once_a_later_generation_is_stored() {
        let generation = |term, generation| {
            let mut head = Head {
                term,
                ..head(1, 1_000)
            };
            head.set_generation(generation);
            head
        };
        let [former, first, second, third] =
            [(1, 7), (2, 0), (2, 1), (2, 2)].map(|(term, number)| generation(term, number));
        // The clone's ID equals the `writer` field of the second generation.
        let clone = Head {
            generation: 0,
            ..second.clone()
        };
        let stored = heads(&[&former, &first, &second, &clone]);
        assert_eq!(superseded(&stored, &third), [&first, &former]);
    }

    #[test]
    fn a_conflict_is_reported_once_even_if_an_audit_finds_it_first() {
        let (context, snapshots) = (&mut Context::default(), &mut SnapshotScheduler::default());
        let (own, mut drill) = (head(1, 1_000), head(2, 5_000));
        let mut upkeep = Upkeep::new(context);
        upkeep.on_heads(context, &own, heads(&[&own]), false);

        upkeep.poll(context, &own, snapshots).unwrap();
        let snapshot = |it: &Head| (snapshot_path(&it.timeline, 1, 1, Moment(it.heartbeat)), 1);
        let listing = Outcome::Catalog(Catalog::new([&own, &drill].map(snapshot)));
        upkeep.complete(context, &own, snapshots, Ok(listing));
        assert!(upkeep.has_conflict(context));

        for _ in 0..2 {
            drill.heartbeat += 5_000;
            upkeep.on_heads(context, &own, heads(&[&own, &drill]), false);
        }
        let notices = &mut context.notices;
        notices.retain(|it| matches!(it, Notice::Conflict(_)));
        assert_eq!(*notices, [Notice::Conflict(drill.timeline)]);
    }
}
