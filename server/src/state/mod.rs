//! The state that all threads of a member share: its identity, its latest Raft status and read
//! access to its store.
//!
//! The consensus thread publishes the status after it has processed a batch of inputs, and before
//! it delivers the resulting replies. A response therefore never carries an outdated term or
//! leader. Other threads only read the status.

mod headers;
mod holdings;
mod limits;
pub(crate) mod prefix_quotas;
mod settings;
mod throttle;
#[cfg(madsim)]
mod usage;
mod watch_counts;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::Status;
use quorate_core::primitives::repair::FileDamage;
use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_core::protocol::interface::SpaceCommand;
use quorate_core::store::mvcc::View;
use quorate_core::store::request::fits_quota;
use quorate_net::peer::PeerStatus;
use quorate_net::peer::probe_history::ProbeSummary;
use quorate_proto::etcdserverpb::RangeRequest;
use tokio::sync::{Semaphore, watch};

pub(crate) use self::headers::{is_v38_client, with_client_version};
pub(crate) use self::holdings::HeldWatches;
use self::holdings::Holdings;
pub(crate) use self::limits::Limits;
pub(crate) use self::limits::io_thread_count;
use self::prefix_quotas::PrefixQuotas;
pub(crate) use self::settings::SharedSettings;
pub(crate) use self::throttle::Throttle;
pub(crate) use self::watch_counts::WatchCounts;
pub(crate) use self::watch_counts::WatchGauges;
use crate::admission::Gates;
use crate::auth::Authenticator;
use crate::host::lock;
use crate::host::queue::Queue;
use crate::http::HttpEndpoints;
use crate::telemetry::metrics::{CheckSample, Metrics};
use crate::telemetry::prefixes::PrefixLoad;
use crate::telemetry::spans::CallTracer;
use crate::vitals::{SharedAvailability, Vitals};

/// This many concurrent reads keep an SSD busy. Each needs a thread with its own stack.
const COLD_READS_MAX: usize = 32;

/// The shared, read-mostly state of a running member.
#[derive(Debug)]
pub(crate) struct ServerState {
    /// This member's ID.
    pub member: MemberId,
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// The limits and timeouts of this server.
    pub limits: Limits,
    /// Read access to the MVCC store.
    pub view: View,
    /// Authenticates callers by their tokens.
    pub guard: Authenticator,
    pub(crate) vitals: Arc<Vitals>,
    /// The server's Prometheus metrics. No decision may depend on them.
    pub metrics: Arc<Metrics>,
    /// The non-gRPC HTTP endpoints.
    pub pages: HttpEndpoints,
    /// The path of the checkpoint file.
    pub database: PathBuf,
    /// Allows only one snapshot at a time to be generated for a backup. The limit exists because
    /// each snapshot in progress keeps compaction from removing the revisions that the snapshot
    /// reads.
    pub(crate) backup_permit: Arc<Semaphore>,
    /// Has one weak reference for each snapshot that holds or awaits `backup_permit`.
    pub(crate) backup_requests: Arc<()>,
    /// Limits the threads that wait for values from the disk.
    pub(crate) cold_reads: Arc<Semaphore>,
    pub(crate) gates: Gates,
    pub(crate) prefix_quotas: PrefixQuotas,
    pub(crate) prefix_load: PrefixLoad,
    pub(crate) holdings: Arc<Holdings>,
    pub(crate) settings: SharedSettings,
    /// Allows one scan of the prefixes' sizes at a time, which bounds the memory of such scans.
    pub(crate) space_scan_permit: Semaphore,
    /// The revision of the latest physical compaction whose caller has waited too long.
    pub(crate) overdue_compaction: AtomicI64,
    /// The keys on which the predicted branches of the transactions in flight depend.
    pub(crate) claimed_keys: Mutex<BTreeSet<Bytes>>,
    /// Whether a peer has reported that this member was removed from the cluster. The report can
    /// arrive before the removal appears in the local Raft log.
    pub(crate) is_removed: watch::Sender<bool>,
    /// The scrubber thread's queue. Any thread reports the damage that it runs into here.
    pub(crate) damage_reports: Arc<Queue<FileDamage>>,
    /// The space thread's queue.
    pub(crate) space_commands: Arc<Queue<SpaceCommand>>,
    /// The exporter of RPC trace spans, if distributed tracing is enabled.
    pub spans: Option<CallTracer>,
    status: watch::Sender<Arc<Status>>,
    /// Notifies receivers only when the leader changes. `status` also contains the leader, but that
    /// channel wakes its receivers on every status update.
    leader_sender: watch::Sender<Option<MemberId>>,
    // The next four fields are copies of the `status` fields that every response needs, so that
    // building a response takes no lock.
    term: AtomicU64,
    leader: AtomicU64,
    learner: AtomicBool,
    size_bytes: AtomicU64,
    /// The database size, or zero while a compaction may still reduce it.
    pub(crate) compacted_size_bytes: AtomicU64,
    /// Whether a request, the shutdown or a follower waits for a checkpoint.
    pub(crate) is_checkpoint_awaited: AtomicBool,
    /// Whether the store can serve a linearizable read at once, as in a cluster of one member.
    pub(crate) skips_read_index: AtomicBool,
    /// The watch gauges of each event loop.
    watches: Mutex<Vec<Arc<WatchGauges>>>,
}

impl ServerState {
    /// Creates the state of a member that is about to start.
    #[expect(
        clippy::too_many_arguments,
        reason = "the arguments all have distinct types"
    )]
    pub(crate) fn new(
        metadata: Metadata,
        limits: Limits,
        view: View,
        guard: Authenticator,
        status: Status,
        metrics: Arc<Metrics>,
        pages: HttpEndpoints,
        database: PathBuf,
    ) -> Self {
        let state = Self {
            member: metadata.member,
            cluster: metadata.cluster,
            gates: Gates::new(
                io_thread_count(),
                limits.open_requests_max,
                limits.open_bytes_max,
            ),
            prefix_quotas: PrefixQuotas::default(),
            prefix_load: PrefixLoad::new(),
            holdings: Arc::default(),
            settings: SharedSettings::default(),
            space_scan_permit: Semaphore::new(1),
            limits,
            view,
            guard,
            vitals: Arc::clone(&metrics.vitals),
            metrics,
            pages,
            database,
            backup_permit: Arc::new(Semaphore::new(1)),
            backup_requests: Arc::default(),
            cold_reads: Arc::new(Semaphore::new(COLD_READS_MAX)),
            overdue_compaction: AtomicI64::new(0),
            claimed_keys: Mutex::default(),
            is_removed: watch::Sender::new(false),
            damage_reports: Arc::default(),
            space_commands: Arc::default(),
            spans: None,
            status: watch::Sender::new(Arc::new(status.clone())),
            leader_sender: watch::Sender::new(status.leader),
            term: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            learner: AtomicBool::new(false),
            size_bytes: AtomicU64::new(0),
            compacted_size_bytes: AtomicU64::new(0),
            is_checkpoint_awaited: AtomicBool::new(false),
            skips_read_index: AtomicBool::new(false),
            watches: Mutex::default(),
        };
        state.copy_hot_fields(&status);
        state
    }

    /// Sets the tracer that exports a distributed tracing span for each RPC.
    pub(crate) fn with_spans(self, spans: Option<CallTracer>) -> Self {
        Self { spans, ..self }
    }

    /// Makes a new Raft status visible to all threads. Only the code that drives the Raft node
    /// calls this.
    pub(crate) fn publish(&self, status: Status) {
        if self.leader() != status.leader {
            self.leader_sender.send_replace(status.leader);
        }
        self.copy_hot_fields(&status);
        self.status.send_replace(Arc::new(status));
    }

    /// Returns the Raft node's status, as last published to the server's other threads.
    pub(crate) fn status(&self) -> Arc<Status> {
        Arc::clone(&self.status.borrow())
    }

    /// Returns the storage version as `X.Y.0`, if the member has one.
    pub(crate) fn storage_version(&self) -> Option<String> {
        let (major, minor) = self.status().storage_version?;
        Some(format!("{major}.{minor}.0"))
    }

    /// Subscribes to status changes.
    pub(crate) fn watch_status(&self) -> watch::Receiver<Arc<Status>> {
        self.status.subscribe()
    }

    pub(crate) fn availability(&self) -> &SharedAvailability {
        &self.vitals.availability
    }

    /// Subscribes to leader changes.
    pub(crate) fn watch_leader(&self) -> watch::Receiver<Option<MemberId>> {
        self.leader_sender.subscribe()
    }

    /// The leader, if this member knows one.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        match self.leader.load(Ordering::Acquire) {
            0 => None,
            id => Some(MemberId(id)),
        }
    }

    /// Returns whether this member is a learner, which rejects most RPCs.
    pub(crate) fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Acquire)
    }

    /// Returns the database size that counts toward the quota.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Acquire)
    }

    /// Returns whether the quota, the disk or the memory is too full to put off a compaction.
    fn is_short_of_room(&self) -> bool {
        let (size, room) = (self.size_bytes(), self.vitals.space.status().room_bytes);
        !fits_quota(size, size / 3, self.limits.quota_bytes)
            || room.is_some_and(|it| it < size / 8)
            || self.vitals.memory.is_nearly_full()
    }

    /// Returns the revision up to which a compaction must not wait for unsent watch events.
    pub(crate) fn needed_history(&self) -> i64 {
        match self.is_short_of_room() {
            true => i64::MAX,
            false => self.overdue_compaction.load(Ordering::Relaxed),
        }
    }

    /// Returns the number of live keys. The key index counts them without visiting each one.
    pub(crate) fn key_count(&self) -> Option<u64> {
        let everything = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            count_only: true,
            ..RangeRequest::default()
        };
        let counted = self.view.range(&everything).ok()?;
        u64::try_from(counted.count).ok()
    }

    /// Creates and registers the watch gauges for a new event loop.
    pub(crate) fn register_watch_gauges(&self) -> Arc<WatchGauges> {
        let gauges = Arc::new(WatchGauges::default());
        lock(&self.watches).push(Arc::clone(&gauges));
        gauges
    }

    /// Returns the watch gauges, aggregated over all event loops.
    pub(crate) fn watch_counts(&self) -> WatchCounts {
        let mut counts = WatchCounts::default();
        for gauges in &*lock(&self.watches) {
            counts.streams += gauges.streams.load(Ordering::Relaxed);
            counts.watchers += gauges.watchers.load(Ordering::Relaxed);
            counts.behind += gauges.behind.load(Ordering::Relaxed);
            counts.pending += gauges.pending.load(Ordering::Relaxed);
            counts.lag = counts.lag.max(gauges.lag.load(Ordering::Relaxed));
        }
        counts
    }

    /// Returns the values that only a scrape needs.
    pub(crate) fn sample_checks(
        &self,
        links: &[PeerStatus],
        probe_summaries: Vec<ProbeSummary>,
    ) -> CheckSample {
        let quotas = self.prefix_quotas.usage();
        let ratios = quotas.map(|(_, used, quota)| used as f64 / quota.max(1) as f64);
        CheckSample {
            settings_hash: self.settings.hash(),
            prefix_quota_ratio: ratios.fold(0.0, f64::max),
            awaits_auth: self.guard.is_required && !self.guard.rules.is_enabled(),
            probes: links.iter().map(|it| (it.member, it.healthy)).collect(),
            probe_summaries,
        }
    }

    fn copy_hot_fields(&self, status: &Status) {
        self.term.store(status.term.0, Ordering::Release);
        self.leader.store(
            status.leader.map_or(0, |leader| leader.0),
            Ordering::Release,
        );
        self.learner.store(status.is_learner, Ordering::Release);
        self.size_bytes.store(status.size_bytes, Ordering::Release);
    }
}
