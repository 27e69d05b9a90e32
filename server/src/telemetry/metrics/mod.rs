//! Prometheus metrics, under etcd's metric names.
//!
//! The `exposition` module writes the Prometheus text format byte for byte as etcd's Go client
//! does. The existing Rust crates do not: they rename counters or format numbers differently.
//!
//! Each scrape calls [`Metrics::render`], which combines three sources:
//!
//! - [`ThreadMetrics`] holds the hot-path metrics. Each IO thread has its own shard, to avoid cache
//!   line contention, and the scrape sums the shards.
//! - [`Metrics`] holds the values that the consensus, WAL and peer code record.
//! - [`Gauges`] is passed in by the caller. It holds state that the member already tracks (leader,
//!   revisions, sizes), so that this state is not duplicated here.

mod backups;
mod checks;
mod clients;
mod exposition;
mod grpc;
mod per_thread;
mod render;
mod value;
mod work;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorate_core::primitives::types::MemberId;

use self::per_thread::ThreadShards;
use self::value::doubling;
use crate::config::FeatureGates;
use crate::host::lock;
use crate::vitals::Vitals;

pub(crate) use self::backups::BackupMetrics;
pub(crate) use self::checks::CheckSample;
pub(crate) use self::clients::{Client, Cost, Costs};
pub(crate) use self::exposition::CONTENT_TYPE;
pub(crate) use self::grpc::{CODES, METHODS, MethodMetrics, MethodType};
pub(crate) use self::per_thread::{REQUEST_TYPES, ThreadMetrics};
pub(crate) use self::render::render_start;
pub(crate) use self::value::{Buckets, Counter, Gauge, Histogram, HistogramSnapshot};
pub(crate) use self::work::WorkMetrics;

/// Exponential latency buckets from 1 ms to 8 s.
const FROM_1_MS: Buckets = Buckets::seconds(&doubling::<14>(0.001));

/// Exponential latency buckets from 100 µs to 3 s.
const FROM_100_US_TO_3_S: Buckets = Buckets::seconds(&doubling::<16>(0.0001));

/// Exponential latency buckets from 10 ms to 164 s.
const FROM_10_MS: Buckets = Buckets::seconds(&doubling::<15>(0.01));

/// Exponential latency buckets from 100 ms to 51 s.
const FROM_100_MS_TO_51_S: Buckets = Buckets::seconds(&doubling::<10>(0.1));

/// The member's properties that stay constant while it runs.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// This member's ID.
    pub member: MemberId,
    /// The feature gates, exported as `etcd_server_feature_enabled`.
    pub gates: FeatureGates,
    /// Whether to record a latency histogram for each gRPC method (`--metrics=extensive`).
    pub extensive: bool,
}

/// All metrics of one member, shared by all of its threads.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) identity: Identity,
    pub(super) threads: ThreadShards,
    /// Metrics of background work: applying entries, compaction, snapshots and backups.
    pub work: WorkMetrics,
    /// The member's health, for scrapes only. All other code uses `ServerState::vitals`.
    pub vitals: Arc<Vitals>,
    pub(crate) checks: checks::CheckMetrics,

    /// The latency of WAL fsyncs.
    pub wal_fsync: Histogram,
    /// The latency of WAL writes, excluding the fsync.
    pub wal_write: Histogram,
    /// The time to write a checkpoint.
    pub checkpoint: Histogram,
    /// The time to flush one 1 MiB chunk of a checkpoint. It is exported under the name of etcd's
    /// metric for the backend commit duration.
    pub commit: Histogram,

    /// The number of this member's proposals that timed out before they were applied.
    pub proposals_failed: Counter,
    /// The number of linearizable reads that failed for a reason other than a timeout.
    pub read_indexes_failed: Counter,
    /// The number of linearizable reads that timed out, which etcd's metric calls "slow".
    pub read_indexes_slow: Counter,

    /// The duration of `Hash` requests, which hash the whole store.
    pub hash: Histogram,
    /// The duration of `HashKV` requests, which hash the keys up to a revision.
    pub hash_revision: Histogram,

    /// The number of successful `/health` checks.
    pub health_success: Counter,
    /// The number of failed `/health` checks.
    pub health_failures: Counter,
    health_checks: Mutex<BTreeMap<(&'static str, &'static str), HealthCheck>>,

    scrapes_started: Counter,
    scrapes_finished: Counter,

    peers: Mutex<BTreeMap<MemberId, Arc<PeerMetrics>>>,
}

/// The result counts of one `/livez` or `/readyz` check.
#[derive(Clone, Copy, Debug, Default)]
struct HealthCheck {
    succeeded: u64,
    failed: u64,
    last_succeeded: bool,
}

/// Metrics of the connection to one peer.
#[derive(Debug)]
pub(crate) struct PeerMetrics {
    /// The total size of the messages sent, in bytes.
    pub sent_bytes: Counter,
    /// The total size of the messages received, in bytes.
    pub received_bytes: Counter,
    /// The number of failures to send a message.
    pub sent_failures: Counter,
    /// The number of failures to receive a message.
    pub received_failures: Counter,
    /// The number of times that the peer was disconnected.
    pub disconnected: Counter,
    /// 1 while the peer is connected, otherwise 0.
    pub active: Gauge,
    /// The round-trip time to the peer.
    pub round_trip: Histogram,
    /// Snapshot transfers to the peer.
    pub snapshots_sent: SnapshotMetrics,
    /// Snapshot transfers from the peer.
    pub snapshots_received: SnapshotMetrics,
}

/// Metrics of the snapshot transfers with one peer, in one direction.
#[derive(Debug)]
pub(crate) struct SnapshotMetrics {
    /// The number of successful transfers.
    pub succeeded: Counter,
    /// The number of failed transfers.
    pub failed: Counter,
    /// The number of transfers in progress.
    pub in_flight: Gauge,
    /// The duration of successful transfers.
    pub duration: Histogram,
}

impl Default for SnapshotMetrics {
    fn default() -> Self {
        Self {
            succeeded: Counter::default(),
            failed: Counter::default(),
            in_flight: Gauge::default(),
            duration: Histogram::new(FROM_100_MS_TO_51_S),
        }
    }
}

impl SnapshotMetrics {
    /// Records the start of a transfer. Pass the returned time to [`Self::end`].
    pub(crate) fn begin(&self) -> Instant {
        self.in_flight.add(1);
        Instant::now()
    }

    /// Records the result of a transfer that started at `started_at`.
    pub(crate) fn end(&self, started_at: Instant, succeeded: bool) {
        self.in_flight.add(-1);
        if succeeded {
            self.succeeded.increment();
            self.duration.observe(started_at.elapsed());
        } else {
            self.failed.increment();
        }
    }

    /// Records the start of an incoming snapshot transfer. Dropping the returned guard without
    /// calling its `end` method records a failure.
    pub(crate) fn begin_receive(&self) -> SnapshotReceiveGuard<'_> {
        SnapshotReceiveGuard(Some((self, self.begin())))
    }

    /// Whether any transfer has ever started.
    fn is_used(&self) -> bool {
        self.succeeded.value() + self.failed.value() > 0 || self.in_flight.value() > 0
    }
}

/// Tracks an incoming snapshot transfer. If the guard is dropped before `end` is called, for
/// example because the connection broke, the transfer is recorded as failed.
pub(crate) struct SnapshotReceiveGuard<'a>(Option<(&'a SnapshotMetrics, Instant)>);

impl SnapshotReceiveGuard<'_> {
    /// Records the result of the transfer.
    pub(crate) fn end(mut self, succeeded: bool) {
        self.finish(succeeded);
    }

    fn finish(&mut self, succeeded: bool) {
        if let Some((metrics, started_at)) = self.0.take() {
            metrics.end(started_at, succeeded);
        }
    }
}

impl Drop for SnapshotReceiveGuard<'_> {
    fn drop(&mut self) {
        self.finish(false);
    }
}

impl Default for PeerMetrics {
    fn default() -> Self {
        Self {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            sent_failures: Counter::default(),
            received_failures: Counter::default(),
            disconnected: Counter::default(),
            active: Gauge::default(),
            round_trip: Histogram::new(FROM_100_US_TO_3_S),
            snapshots_sent: SnapshotMetrics::default(),
            snapshots_received: SnapshotMetrics::default(),
        }
    }
}

/// The member's state at the time of a scrape. Fields that are `None` are omitted from the output.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gauges {
    /// Whether this member knows a leader.
    pub has_leader: bool,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// The number of leader changes that this member has seen.
    pub leader_changes: Option<u64>,
    /// The cluster version, such as `3.7.0`, once it has been set.
    pub cluster_version: Option<String>,
    /// The storage version of the durable checkpoint, such as `3.7.0`.
    pub storage_version: Option<String>,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// The index of the last Raft log entry.
    pub last: u64,
    /// The term of the last Raft log entry.
    pub last_term: u64,
    /// The number of proposals waiting to be committed and applied.
    pub proposals_pending: u64,
    /// The effective quota in bytes. A disabled quota is exported as 0, as in etcd.
    pub quota_bytes: i64,
    /// The database size that counts against the quota, in bytes.
    pub db_bytes: i64,
    /// The counterpart of etcd's `dbSizeInUse`. It equals `db_bytes`, because the store has no free
    /// pages.
    pub db_bytes_in_use: i64,
    /// The current revision.
    pub revision: i64,
    /// The last compacted revision; -1 when there was no compaction.
    pub compact_revision: i64,
    /// The auth revision, which tracks changes to users, roles and whether auth is enabled.
    pub auth_revision: u64,
    /// The number of live keys.
    pub keys: Option<u64>,
    /// The number of open watch streams.
    pub watch_streams: Option<u64>,
    /// The number of watchers across all streams.
    pub watchers: Option<u64>,
    /// The number of watchers that are behind the current revision.
    pub slow_watchers: Option<u64>,
    /// The number of events waiting to be sent to watchers.
    pub events_pending: u64,
    /// The number of revisions by which the slowest watcher is behind.
    pub watch_lag: u64,
    /// The number of inputs, such as client requests and peer messages, that are queued for the
    /// consensus thread.
    pub consensus_waiting: u64,
    /// The IDs of all members, including this member.
    pub members: Vec<MemberId>,
    /// The active alarms, as (member, alarm name).
    pub alarms: Vec<(MemberId, &'static str)>,
    pub(crate) checks: CheckSample,
}

impl Metrics {
    /// Creates the metrics, with all values at zero.
    pub(crate) fn new(identity: Identity) -> Self {
        Self {
            threads: ThreadShards::new(identity.extensive),
            identity,
            work: WorkMetrics::default(),
            vitals: Arc::default(),
            checks: checks::CheckMetrics::default(),
            wal_fsync: Histogram::new(FROM_1_MS),
            wal_write: Histogram::new(FROM_1_MS),
            checkpoint: Histogram::new(FROM_1_MS),
            commit: Histogram::new(FROM_1_MS),
            proposals_failed: Counter::default(),
            read_indexes_failed: Counter::default(),
            read_indexes_slow: Counter::default(),
            hash: Histogram::new(FROM_10_MS),
            hash_revision: Histogram::new(FROM_10_MS),
            health_success: Counter::default(),
            health_failures: Counter::default(),
            health_checks: Mutex::default(),
            scrapes_started: Counter::default(),
            scrapes_finished: Counter::default(),
            peers: Mutex::default(),
        }
    }

    /// Replaces the empty health indicators that the constructor created with `vitals`. This keeps
    /// the measurements that `vitals` has collected since the process started.
    #[must_use]
    pub(crate) fn with_vitals(self, vitals: Arc<Vitals>) -> Self {
        Self { vitals, ..self }
    }

    /// Returns the calling thread's metrics shard.
    pub(crate) fn thread(&self) -> &ThreadMetrics {
        self.threads.current()
    }

    /// Returns the metrics for `peer`, creating them if needed. This takes a lock, so callers
    /// should cache the handle.
    pub(crate) fn peer(&self, peer: MemberId) -> Arc<PeerMetrics> {
        Arc::clone(lock(&self.peers).entry(peer).or_default())
    }

    /// Records the result of the health check `name`. `kind` is the endpoint that ran it, `livez`
    /// or `readyz`.
    pub(crate) fn record_health_check(
        &self,
        kind: &'static str,
        name: &'static str,
        succeeded: bool,
    ) {
        let mut checks = lock(&self.health_checks);
        let check = checks.entry((kind, name)).or_default();
        check.last_succeeded = succeeded;
        if succeeded {
            check.succeeded += 1;
        } else {
            check.failed += 1;
        }
    }

    /// Creates the metrics of member 1 with default settings.
    #[cfg(test)]
    pub(crate) fn for_test() -> Self {
        Self::new(Identity {
            member: MemberId(1),
            gates: FeatureGates::default(),
            extensive: false,
        })
    }
}

#[cfg(test)]
mod tests;
