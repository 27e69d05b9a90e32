//! Parses the list of objects in a backup target (a directory or an S3 bucket). Groups the
//! snapshots and log segments by cluster, and then by timeline. A *timeline* is the backup of one
//! Raft log: its snapshots and its log segments.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::marker::Marker;
use crate::moment::Moment;
use crate::object::{Kind, Object};

/// All backups in a backup target, which is a directory or an S3 bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The clusters that have backups, sorted by cluster ID.
    pub clusters: Vec<Cluster>,
    pub(crate) markers: Vec<Marker>,
}

/// The backups of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster ID.
    pub id: u64,
    /// The cluster's timelines. A timeline is the backup of one Raft log. The list is sorted by
    /// timeline name, and each name starts with the timeline's creation time.
    pub timelines: Vec<Timeline>,
}

/// The backup of one Raft log: full snapshots and the log segments that follow them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// The timeline's directory, relative to the root of the backup target.
    pub path: String,
    /// The full snapshots, sorted by Raft index.
    pub snapshots: Vec<Object>,
    /// The log segments, sorted by first Raft index. Their index ranges may overlap.
    pub segments: Vec<Object>,
}

impl Catalog {
    /// Builds a catalog from a listing of the backup storage, given as `(path, size in bytes)`
    /// pairs. Ignores files that are neither snapshots nor segments of the Raft log.
    pub fn new(listing: impl IntoIterator<Item = (String, u64)>) -> Self {
        let mut clusters: BTreeMap<u64, BTreeMap<String, Timeline>> = BTreeMap::new();
        let mut markers = Vec::new();
        for (path, bytes) in listing {
            let Some(object) = Object::parse(&path, bytes) else {
                markers.extend(Marker::parse(&path));
                continue;
            };
            let Some((timeline, _)) = path.rsplit_once('/') else {
                continue;
            };
            let Some((cluster, name)) = timeline.split_once('/') else {
                continue;
            };
            let Ok(cluster) = u64::from_str_radix(cluster, 16) else {
                continue;
            };
            let timelines = clusters.entry(cluster).or_default();
            let entry = timelines
                .entry(name.to_owned())
                .or_insert_with(|| Timeline {
                    path: timeline.to_owned(),
                    snapshots: Vec::new(),
                    segments: Vec::new(),
                });
            match object.kind {
                Kind::Snapshot { .. } => entry.snapshots.push(object),
                Kind::Segment { .. } => entry.segments.push(object),
            }
        }
        let cluster = |(id, timelines): (u64, BTreeMap<String, Timeline>)| {
            let mut timelines: Vec<_> = timelines.into_values().collect();
            for timeline in &mut timelines {
                timeline
                    .snapshots
                    .sort_by_key(|object| (object.kind, object.time));
                timeline
                    .segments
                    .sort_by_key(|object| (object.kind, object.time));
            }
            Cluster { id, timelines }
        };
        Self {
            clusters: clusters.into_iter().map(cluster).collect(),
            markers,
        }
    }

    /// Returns the backups of the cluster with this ID, if there are any.
    pub fn cluster(&self, id: u64) -> Option<&Cluster> {
        self.clusters.iter().find(|cluster| cluster.id == id)
    }
}

/// Returns the directory of a cluster's backups, relative to the root of the backup target.
pub(crate) fn cluster_path(cluster: u64) -> String {
    format!("{cluster:016x}")
}

/// Returns the snapshots and log segments that can be deleted. The function finds the newest
/// snapshot that is older than `retention`, and returns everything before that snapshot.
///
/// Each element of `timelines` is a backup of a Raft log. All elements must come from the same Raft
/// log, and must be sorted oldest first.
///
/// A snapshot's age is the sum of the intervals between it, the later snapshots and `now`. Each of
/// those intervals counts as at most `interval`. A clock that jumps forward therefore cannot expire
/// the whole history at once.
///
/// The result lists each snapshot before the segments that follow it. An interrupted deletion
/// therefore never leaves a snapshot whose following segments are missing.
pub(crate) fn expired<'a>(
    timelines: &[&'a Timeline],
    now: Moment,
    retention: Duration,
    interval: Duration,
) -> Vec<&'a Object> {
    let mut expired = Vec::new();
    let (mut age, mut later_time) = (Duration::ZERO, now);
    let mut is_covered = false;
    for timeline in timelines.iter().rev() {
        if is_covered {
            expired.extend(timeline.snapshots.iter().chain(&timeline.segments));
            continue;
        }
        let base = timeline.snapshots.iter().rposition(|snapshot| {
            age = age.saturating_add(later_time.since(snapshot.time).min(interval));
            later_time = snapshot.time;
            age.min(now.since(snapshot.time)) >= retention
        });
        if let Some(base) = base {
            let index = timeline.snapshots[base].last();
            expired.extend(&timeline.snapshots[..base]);
            expired.extend(
                timeline
                    .segments
                    .iter()
                    .filter(|segment| segment.last() <= index),
            );
            is_covered = true;
        }
    }
    expired
}

impl Timeline {
    /// Returns the directory for a new timeline (the backup of one Raft log). The name starts with
    /// the time, so the newest timeline sorts last.
    pub(crate) fn new_path(cluster: u64, member: u64, now: Moment) -> String {
        let cluster = cluster_path(cluster);
        format!("{cluster}/{}-{member:x}", now.to_name())
    }

    pub(crate) fn empty(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            snapshots: Vec::new(),
            segments: Vec::new(),
        }
    }

    /// Parses the creation time from the `path` of a timeline. A timeline is a directory that holds
    /// the backup of one Raft log.
    pub(crate) fn start_time(path: &str) -> Option<Moment> {
        let (_, name) = path.rsplit_once('/')?;
        Moment::from_name(name.split_once('-')?.0)
    }

    /// Returns the first Raft index after `index` that is in no log segment, or `None` if no entry
    /// is missing. `end` is the last index that is known to have been uploaded, so entries between
    /// the last segment and `end` also count as missing.
    pub(crate) fn missing_after(&self, index: u64, end: u64) -> Option<u64> {
        let (segments, missing) = self.segments_after(index);
        let reached = segments.last().map_or(index, |segment| segment.last());
        missing.or((reached < end).then_some(reached + 1))
    }

    /// Returns the contiguous log segments that follow Raft index `index`. If there is a gap after
    /// these segments, and more segments exist beyond the gap, also returns the first missing
    /// index.
    pub(crate) fn segments_after(&self, index: u64) -> (Vec<&Object>, Option<u64>) {
        let mut next = index + 1;
        let mut following = Vec::new();
        for segment in &self.segments {
            let Kind::Segment { first, last } = segment.kind else {
                unreachable!("`segments` contains only segments");
            };
            if last < next {
                continue;
            }
            if first > next {
                return (following, Some(next));
            }
            following.push(segment);
            next = last + 1;
        }
        (following, None)
    }

    /// Returns the snapshot or segment whose last Raft index is the highest.
    pub fn newest(&self) -> Option<&Object> {
        // The last segment in sort order does not always end last: segments overlap if two leaders
        // uploaded the same entries.
        let objects = self.snapshots.iter().chain(&self.segments);
        objects.max_by_key(|object| (object.last(), object.time))
    }

    /// Returns the total size in bytes of the snapshots and log segments in this timeline (the
    /// backup of one Raft log).
    pub fn bytes(&self) -> u64 {
        let objects = self.snapshots.iter().chain(&self.segments);
        objects.map(|object| object.bytes).sum()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn expired_objects(cluster: &Cluster, now: Moment, retention: Duration) -> Vec<&Object> {
        let timelines: Vec<_> = cluster.timelines.iter().collect();
        expired(&timelines, now, retention, Duration::MAX)
    }
    use crate::object::{segment_path, snapshot_path};

    const HOUR: i64 = 3_600_000;

    /// A test description of a timeline (the backup of one Raft log). The fields are its name, its
    /// snapshots as `(hour, index)`, and its log segments as `(hour, first index, last index)`.
    pub(crate) struct TimelineSpec<'a>(
        pub(crate) &'a str,
        pub(crate) &'a [(i64, u64)],
        pub(crate) &'a [(i64, u64, u64)],
    );

    /// Builds a catalog for cluster 7 in which every revision equals its Raft index.
    pub(crate) fn catalog(timelines: &[TimelineSpec<'_>]) -> Catalog {
        let mut listing = vec![("7/readme.txt".to_owned(), 1)];
        for TimelineSpec(name, snapshots, segments) in timelines {
            let timeline_path = format!("{}/{name}", cluster_path(7));
            for &(hour, index) in *snapshots {
                let path = snapshot_path(&timeline_path, index, index as i64, Moment(hour * HOUR));
                listing.push((path, 100));
            }
            for &(hour, first, last) in *segments {
                let path = segment_path(
                    &timeline_path,
                    first,
                    last,
                    last as i64,
                    Moment(hour * HOUR),
                );
                listing.push((path, 10));
            }
        }
        Catalog::new(listing)
    }

    #[test]
    fn segments_after_a_snapshot_may_overlap_and_stop_at_a_gap() {
        let catalog = catalog(&[TimelineSpec(
            "a",
            &[(1, 10)],
            &[
                (2, 5, 12),
                (3, 11, 15),
                (3, 13, 14),
                (5, 16, 20),
                (6, 25, 30),
            ],
        )]);
        let timeline = &catalog.clusters[0].timelines[0];
        let (segments, missing) = timeline.segments_after(10);
        let lasts: Vec<_> = segments.iter().map(|segment| segment.last()).collect();
        assert_eq!((lasts, missing), (vec![12, 15, 20], Some(21)));
        assert_eq!(timeline.segments_after(24).0.len(), 1);
        assert_eq!(timeline.newest().map(Object::last), Some(30));
    }

    #[test]
    fn retention_keeps_objects_needed_for_the_oldest_restore_point() {
        let catalog = catalog(&[
            TimelineSpec("a", &[(1, 10)], &[(2, 11, 15)]),
            TimelineSpec(
                "b",
                &[(3, 20), (6, 40), (9, 60)],
                &[(4, 21, 30), (6, 31, 45), (8, 46, 60), (10, 61, 70)],
            ),
        ]);
        let expired_at = |now: i64, hours: u64| -> Vec<(u64, u64)> {
            let retention = Duration::from_secs(3600 * hours);
            let objects = expired_objects(&catalog.clusters[0], Moment(now * HOUR), retention);
            let numbers = |object: &&Object| (object.bytes, object.last());
            objects.iter().map(numbers).collect()
        };
        assert_eq!(
            expired_at(10, 9),
            [],
            "restoring hour 1 needs the first snapshot"
        );
        // At hour 10, a retention of 7 hours must keep hour 3 restorable. "a" and "b" are the
        // backups of two different Raft logs. "b" has a snapshot from hour 3, so the older "a" is
        // not needed, and both its snapshot and its segment expire. Each tuple is an expired
        // object's `(size, last index)`.
        assert_eq!(expired_at(10, 7), [(100, 10), (10, 15)]);
        // The current time is hour 10, so a retention of 3 hours must keep hour 7 restorable. That
        // needs only the snapshot from hour 6 and the entries after it, so all older objects
        // expire.
        assert_eq!(
            expired_at(10, 3),
            [(100, 20), (10, 30), (100, 10), (10, 15)]
        );
    }

    #[test]
    fn the_newest_segment_is_the_one_that_ends_last() {
        let catalog = catalog(&[TimelineSpec(
            "a",
            &[(1, 10)],
            &[(2, 11, 12), (3, 13, 14), (4, 11, 20)],
        )]);
        let newest = catalog.clusters[0].timelines[0].newest();
        assert_eq!(newest.map(Object::last), Some(20));
    }

    #[test]
    fn idle_cluster_keeps_its_newer_snapshots() {
        let catalog = catalog(&[TimelineSpec("a", &[(9, 10), (1, 10), (5, 10)], &[])]);
        let expired = expired_objects(
            &catalog.clusters[0],
            Moment(10 * HOUR),
            Duration::from_secs(4 * 3600),
        );
        let times: Vec<_> = expired.iter().map(|object| object.time).collect();
        assert_eq!(times, [Moment(HOUR)]);
    }

    #[test]
    fn a_clock_that_jumps_forward_does_not_expire_the_history() {
        let catalog = catalog(&[TimelineSpec(
            "a",
            &[(1, 10), (2, 20), (3, 30), (9000, 40)],
            &[],
        )]);
        let timelines = [&catalog.clusters[0].timelines[0]];
        let hour = Duration::from_secs(3600);
        let expired = expired(&timelines, Moment(9000 * HOUR), 3 * hour, hour);
        assert!(expired.is_empty(), "{expired:?}");
    }
}
