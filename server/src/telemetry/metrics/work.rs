//! Metrics of background work: counters reported by the Raft node, apply latency, compaction,
//! defragmentation and snapshots.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quorate_core::machine::node::{Counts, LEASE_TTL_BOUNDS};
use quorate_core::protocol::interface::Applied;

use super::backups::BackupMetrics;
use super::per_thread::FROM_100_US;
use super::value::{Buckets, Counter, Gauge, Histogram, HistogramSnapshot, doubling};
use super::{FROM_1_MS, FROM_100_MS_TO_51_S, lock};

/// etcd's values for the `op` label of `etcd_server_apply_duration_seconds`. The most frequent come
/// first, because the lookup is linear.
pub(super) const OPERATIONS: [&str; 30] = [
    "Put",
    "Txn",
    "DeleteRange",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseCheckpoint",
    "Compaction",
    "Range",
    "Alarm",
    "Authenticate",
    "AuthEnable",
    "AuthDisable",
    "AuthUserAdd",
    "AuthUserDelete",
    "AuthUserGet",
    "AuthUserChangePassword",
    "AuthUserGrantRole",
    "AuthUserRevokeRole",
    "AuthUserList",
    "AuthRoleList",
    "AuthRoleAdd",
    "AuthRoleDelete",
    "AuthRoleGet",
    "AuthRoleGrantPermission",
    "AuthRoleRevokePermission",
    "ClusterVersionSet",
    "ClusterMemberAttrSet",
    "DowngradeInfoSet",
    "DowngradeVersionTest",
    "unknown",
];

/// The maximum number of distinct reasons in the metric that counts failed learner promotions. Once
/// this limit is reached, a failure with a new reason is counted as "other".
const REASONS_MAX: usize = 32;

/// Exponential latency buckets from 10 ms to 655 s.
const FROM_10_MS_TO_655_S: Buckets = Buckets::seconds(&doubling::<17>(0.01));

/// Exponential latency buckets from 100 ms to 410 s.
const FROM_100_MS_TO_410_S: Buckets = Buckets::seconds(&doubling::<13>(0.1));

/// Exponential latency buckets from 100 ms to 820 s, exported in milliseconds.
const FROM_100_MS_IN_MS: Buckets = Buckets {
    bounds: &doubling::<14>(100.0),
    unit: 1e-6,
};

/// Buckets for lease TTLs, in seconds.
const LEASE_TTLS: Buckets = Buckets {
    bounds: &doubling::<LEASE_TTL_BOUNDS>(1.0),
    unit: 1.0,
};

/// Buckets for the number of items in a batch.
const BATCH_SIZES: Buckets = Buckets {
    bounds: &doubling::<13>(1.0),
    unit: 1.0,
};

/// Metrics of the work done outside the RPC handlers, such as applying entries and compaction.
#[derive(Debug)]
pub(crate) struct WorkMetrics {
    counts: Mutex<Counts>,
    applied: Vec<[Histogram; 2]>,
    /// The number of requests that took longer than `--warning-apply-duration` to apply.
    pub slow_applies: Counter,
    /// The start time of the compaction in progress.
    compaction_started_at: Mutex<Option<Instant>>,
    /// The duration of compactions.
    pub compaction: Histogram,
    /// The end of the last compaction, as a Unix timestamp in seconds.
    pub compaction_ended: Gauge,

    /// The number of inputs, such as client requests and peer messages, that the consensus thread
    /// handled per batch.
    pub consensus_batch: Histogram,
    /// The number of writes per WAL fsync (the group commit size).
    pub wal_batch: Histogram,
    /// The number of bytes written to the WAL.
    pub wal_bytes: Counter,

    /// The duration of `Defragment` calls, each of which writes a checkpoint.
    pub(super) defragmentation: Histogram,
    /// The time for which each defragmentation blocked requests. Always zero in Quorate.
    pub(super) defragmentation_blocking: Histogram,
    /// The number of defragmentations in progress.
    pub(super) defragmenting: Gauge,

    /// The number of snapshot bytes spooled to a temporary file because the client read too slowly.
    pub backup_spilled: Counter,
    /// Metrics of the built-in continuous backup.
    pub backups: BackupMetrics,
    /// The time to send a snapshot, either to a client or to a follower.
    pub snapshot_sent: Histogram,
    /// The time to save a received snapshot.
    pub snapshot_saved: Histogram,
    /// The time to fsync a received snapshot.
    pub snapshot_synced: Histogram,
    /// The number of received snapshots that are being loaded or installed.
    pub installing: Gauge,

    /// The number of learner promotions that succeeded on this member.
    pub promotions: Counter,
    promotions_refused: Mutex<BTreeMap<String, u64>>,
}

impl Default for WorkMetrics {
    fn default() -> Self {
        let pair = |_| [Histogram::new(FROM_100_US), Histogram::new(FROM_100_US)];
        Self {
            counts: Mutex::default(),
            applied: OPERATIONS.iter().map(pair).collect(),
            slow_applies: Counter::default(),
            compaction_started_at: Mutex::default(),
            compaction: Histogram::new(FROM_100_MS_IN_MS),
            compaction_ended: Gauge::default(),
            consensus_batch: Histogram::new(BATCH_SIZES),
            wal_batch: Histogram::new(BATCH_SIZES),
            wal_bytes: Counter::default(),
            defragmentation: Histogram::new(FROM_100_MS_TO_410_S),
            defragmentation_blocking: Histogram::new(FROM_100_MS_TO_410_S),
            defragmenting: Gauge::default(),
            backup_spilled: Counter::default(),
            backups: BackupMetrics::default(),
            snapshot_sent: Histogram::new(FROM_10_MS_TO_655_S),
            snapshot_saved: Histogram::new(FROM_100_MS_TO_51_S),
            snapshot_synced: Histogram::new(FROM_1_MS),
            installing: Gauge::default(),
            promotions: Counter::default(),
            promotions_refused: Mutex::default(),
        }
    }
}

impl WorkMetrics {
    /// Stores the latest counters of the Raft node. The consensus thread calls this after each
    /// batch of inputs. If a compaction has just finished, returns its duration.
    pub(crate) fn publish(&self, counts: Counts) -> Option<Duration> {
        let before = std::mem::replace(&mut *lock(&self.counts), counts);
        if (before.compactions, before.is_compacting) != (counts.compactions, counts.is_compacting)
        {
            return self.time_compaction(&before, &counts);
        }
        None
    }

    /// Returns the Raft node's counters from the last call to [`Self::publish`].
    pub(crate) fn counts(&self) -> Counts {
        *lock(&self.counts)
    }

    /// Records a request's apply latency, and counts it as slow if it exceeds `slow_threshold`.
    pub(crate) fn request_applied(&self, applied: &Applied, slow_threshold: Duration) {
        let index = OPERATIONS
            .iter()
            .position(|known| *known == applied.operation);
        let index = index.expect("the operation is listed in `OPERATIONS`");
        self.applied[index][usize::from(applied.succeeded)].observe(applied.took);
        if applied.took > slow_threshold {
            self.slow_applies.increment();
        }
    }

    /// Records the start of a defragmentation, which counts as in progress until the guard is
    /// dropped.
    pub(crate) fn defragment(&self) -> Defragmenting<'_> {
        self.defragmenting.add(1);
        Defragmenting {
            work: self,
            started_at: Instant::now(),
        }
    }

    /// Counts a rejected learner promotion under the label `reason`. Once there are `REASONS_MAX`
    /// distinct labels, a new reason is counted as `other`.
    pub(crate) fn promotion_refused(&self, reason: &str) {
        let mut refused = lock(&self.promotions_refused);
        let reason = if refused.contains_key(reason) || refused.len() < REASONS_MAX {
            reason
        } else {
            "other"
        };
        *refused.entry(reason.to_owned()).or_default() += 1;
    }

    /// Returns the number of rejected promotions for each reason.
    pub(super) fn promotions_refused(&self) -> BTreeMap<String, u64> {
        lock(&self.promotions_refused).clone()
    }

    /// Returns the histogram of apply latencies for one type of operation. `operation` is an index
    /// into [`OPERATIONS`].
    pub(super) fn apply_duration(&self, operation: usize, succeeded: bool) -> HistogramSnapshot {
        self.applied[operation][usize::from(succeeded)].snapshot()
    }

    /// Tracks the start and end of compactions, and returns the duration when one ends. Overlapping
    /// compactions are timed as one.
    fn time_compaction(&self, before: &Counts, after: &Counts) -> Option<Duration> {
        let mut started_at = lock(&self.compaction_started_at);
        if !before.is_compacting && started_at.is_none() {
            *started_at = Some(Instant::now());
        }
        if after.is_compacting {
            return None;
        }
        let duration = started_at.take()?.elapsed();
        self.compaction.observe(duration);
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        self.compaction_ended
            .set(since.map_or(0, |since| since.as_secs() as i64));
        Some(duration)
    }
}

/// A guard that counts a defragmentation as in progress until it is dropped.
#[derive(Debug)]
pub(crate) struct Defragmenting<'a> {
    work: &'a WorkMetrics,
    started_at: Instant,
}

impl Defragmenting<'_> {
    /// Records that the defragmentation completed.
    pub(crate) fn done(self) {
        self.work.defragmentation.observe(self.started_at.elapsed());
        self.work.defragmentation_blocking.observe(Duration::ZERO);
    }
}

impl Drop for Defragmenting<'_> {
    fn drop(&mut self) {
        self.work.defragmenting.add(-1);
    }
}

/// Converts the node's counts of granted lease TTLs to a histogram.
pub(super) fn lease_ttls(counts: &Counts) -> HistogramSnapshot {
    HistogramSnapshot {
        buckets: LEASE_TTLS,
        counts: counts.lease_ttls.to_vec(),
        sum: counts.lease_ttl_seconds,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_is_timed_from_start_to_completion() {
        let work = WorkMetrics::default();
        let counts = |compactions, is_compacting| Counts {
            compactions,
            is_compacting,
            ..Counts::default()
        };
        work.publish(counts(1, true));
        work.publish(counts(2, true));
        assert_eq!(work.compaction.snapshot().count(), 0, "still in progress");
        work.publish(counts(2, false));
        assert_eq!(work.compaction.snapshot().count(), 1);
        assert!(work.compaction_ended.value() > 1_700_000_000);
        // A compaction that starts and finishes between two calls to `publish` is counted too, and
        // only once.
        work.publish(counts(3, false));
        assert_eq!(work.compaction.snapshot().count(), 2);
        work.publish(counts(3, false));
        assert_eq!(work.compaction.snapshot().count(), 2);
    }

    #[test]
    fn apply_above_the_threshold_is_counted_as_slow() {
        let work = WorkMetrics::default();
        let put = |duration| Applied {
            operation: "Put",
            succeeded: true,
            took: duration,
        };
        let threshold = Duration::from_millis(100);
        work.request_applied(&put(threshold), threshold);
        work.request_applied(&put(threshold + Duration::from_millis(1)), threshold);
        assert_eq!(work.apply_duration(0, true).count(), 2);
        assert_eq!(work.slow_applies.value(), 1);
    }

    #[test]
    fn canceled_defragmentation_is_not_counted_as_in_progress() {
        let work = WorkMetrics::default();
        let defragmenting = work.defragment();
        assert_eq!(work.defragmenting.value(), 1);
        drop(defragmenting);
        work.defragment().done();
        assert_eq!(work.defragmentation.snapshot().count(), 1);
        assert_eq!(work.defragmenting.value(), 0);
        assert_eq!(work.defragmentation_blocking.snapshot().count(), 1);
    }

    #[test]
    fn promotion_failure_cardinality_is_bounded() {
        let work = WorkMetrics::default();
        for reason in 0..1000 {
            work.promotion_refused(&reason.to_string());
        }
        let refused = work.promotions_refused();
        assert!(refused.len() <= REASONS_MAX + 1);
        assert_eq!(refused.values().sum::<u64>(), 1000);
    }
}
