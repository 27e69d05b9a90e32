//! Hot-path request metrics, sharded per IO thread to avoid contention.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::clients::{self, Client, Costs, Usage};
#[cfg(test)]
use super::grpc::method_index;
use super::grpc::{METHODS, MethodMetrics};
use super::value::{Buckets, Counter, Histogram, doubling};
use super::{FROM_1_MS, HistogramSnapshot, lock};

/// The values of the `type` label of `etcd_server_request_duration_seconds`.
pub(crate) const REQUEST_TYPES: [&str; 32] = [
    "Range",
    "ReadonlyTxn",
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseCheckpoint",
    "Alarm",
    "Authenticate",
    "AuthEnable",
    "AuthDisable",
    "AuthStatus",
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
    "Unknown",
];

/// The maximum number of distinct `client_api_version` label values per thread. Clients choose
/// these values, so there must be a limit. Versions beyond the limit are counted as "unknown".
const CLIENT_VERSIONS_MAX: usize = 64;
/// Longer client version strings are counted as "unknown".
const CLIENT_VERSION_BYTES_MAX: usize = 64;

/// Exponential latency buckets from 100 µs to 52 s.
pub(super) const FROM_100_US: Buckets = Buckets::seconds(&doubling::<20>(0.0001));

/// One thread's shard of the hot-path metrics.
#[derive(Debug)]
pub(crate) struct ThreadMetrics {
    /// The number of bytes received from gRPC clients, including framing.
    pub client_received_bytes: Counter,
    /// The number of bytes sent to gRPC clients, including framing.
    pub client_sent_bytes: Counter,
    /// The number of range reads, including those in read-only transactions.
    pub ranges: Counter,
    /// The number of events sent to watch streams.
    pub events: Counter,
    /// The time to build a watch response that contains events.
    pub watch_response: Histogram,
    /// The time to build a watch response, divided by its number of events.
    pub watch_event: Histogram,
    /// The time to build the response to a watch create or cancel request.
    pub watch_control: Histogram,
    /// The time to build a watch progress notification.
    pub watch_progress: Histogram,
    /// The number of failures to receive a request on a watch stream.
    pub watch_broken: Counter,
    /// The number of failures to receive a request on a lease keep-alive stream.
    pub keep_alive_broken: Counter,
    /// The resources consumed by each client of this thread.
    pub costs: Arc<Costs>,
    methods: Vec<MethodMetrics>,
    request_duration: Vec<[Histogram; 2]>,
    range_duration: [Histogram; 2],
    client_requests: Mutex<BTreeMap<(String, &'static str), u64>>,
}

impl ThreadMetrics {
    fn new(extensive: bool) -> Self {
        let pair = |buckets| [Histogram::new(buckets), Histogram::new(buckets)];
        Self {
            client_received_bytes: Counter::default(),
            client_sent_bytes: Counter::default(),
            ranges: Counter::default(),
            events: Counter::default(),
            watch_response: Histogram::new(FROM_1_MS),
            watch_event: Histogram::new(FROM_1_MS),
            watch_control: Histogram::new(FROM_1_MS),
            watch_progress: Histogram::new(FROM_1_MS),
            watch_broken: Counter::default(),
            keep_alive_broken: Counter::default(),
            costs: Arc::default(),
            methods: METHODS
                .iter()
                .map(|_| MethodMetrics::new(extensive))
                .collect(),
            request_duration: REQUEST_TYPES.iter().map(|_| pair(FROM_1_MS)).collect(),
            range_duration: pair(FROM_100_US),
            client_requests: Mutex::default(),
        }
    }

    /// Returns a method's metrics, given its index in [`METHODS`].
    pub(crate) fn method(&self, index: usize) -> &MethodMetrics {
        &self.methods[index]
    }

    /// Returns the metrics of the gRPC method at `path`, such as `/etcdserverpb.KV/Put`. Returns
    /// `None` if no metrics are kept for that method.
    #[cfg(test)]
    pub(crate) fn method_at(&self, path: &str) -> Option<&MethodMetrics> {
        method_index(path).map(|index| self.method(index))
    }

    /// Records a request's latency from arrival to response. `request_type` must be one of
    /// [`REQUEST_TYPES`].
    pub(crate) fn request_done(&self, request_type: &str, succeeded: bool, latency: Duration) {
        let index = REQUEST_TYPES
            .iter()
            .position(|known| *known == request_type);
        let index = index.expect("the request type is listed in `REQUEST_TYPES`");
        self.request_duration[index][usize::from(succeeded)].observe(latency);
    }

    /// Records a watch response with `events` events that took `latency` to build. For a response
    /// without events, `is_control` distinguishes a reply to a create or cancel request from a
    /// progress notification.
    pub(crate) fn record_watch_response(&self, events: usize, is_control: bool, latency: Duration) {
        if events > 0 {
            self.events.add(events as u64);
            self.watch_response.observe(latency);
            self.watch_event.observe(latency / events as u32);
        } else if is_control {
            self.watch_control.observe(latency);
        } else {
            self.watch_progress.observe(latency);
        }
    }

    /// Records the latency of a range read from the store.
    pub(crate) fn range_done(&self, succeeded: bool, latency: Duration) {
        self.range_duration[usize::from(succeeded)].observe(latency);
    }

    /// Counts a request by the API version that the client reported. `kind` is `unary` or `stream`.
    pub(crate) fn client_request(&self, version: Option<&str>, kind: &'static str) {
        let mut requests = lock(&self.client_requests);
        let version = version
            .filter(|version| version.len() <= CLIENT_VERSION_BYTES_MAX)
            .unwrap_or("unknown");
        let mut known = requests.iter_mut();
        if let Some((_, count)) = known.find(|(key, _)| key.0 == version && key.1 == kind) {
            *count += 1;
            return;
        }
        let label = if requests.len() < CLIENT_VERSIONS_MAX {
            version
        } else {
            "unknown"
        };
        *requests.entry((label.to_owned(), kind)).or_default() += 1;
    }
}

/// The number of metric shards. If there are more threads, some share a shard, which is correct but
/// slower.
const THREADS_MAX: usize = 16;

/// The number of threads that have been assigned a shard, process-wide.
static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

/// The per-thread metric shards of one member.
#[derive(Debug)]
pub(crate) struct ThreadShards {
    // Each shard is boxed separately to avoid false sharing.
    shards: [Box<ThreadMetrics>; THREADS_MAX],
}

impl ThreadShards {
    pub(super) fn new(extensive: bool) -> Self {
        Self {
            shards: std::array::from_fn(|_| Box::new(ThreadMetrics::new(extensive))),
        }
    }

    /// Returns the calling thread's shard. Shards are assigned round-robin on first use.
    pub(super) fn current(&self) -> &ThreadMetrics {
        thread_local! {
            static SHARD_INDEX: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % THREADS_MAX;
        }
        &self.shards[SHARD_INDEX.with(|index| *index)]
    }

    /// Returns the shards that have been assigned to a thread. All other shards are still zero.
    fn assigned(&self) -> &[Box<ThreadMetrics>] {
        &self.shards[..NEXT_SHARD.load(Ordering::Relaxed).clamp(1, THREADS_MAX)]
    }

    /// Sums a counter over all shards.
    pub(crate) fn sum(&self, counter: impl Fn(&ThreadMetrics) -> &Counter) -> u64 {
        let shards = self.assigned().iter();
        shards.map(|thread| counter(thread).value()).sum()
    }

    /// Returns the sum of one histogram over all per-thread shards. The `histogram` function
    /// selects that histogram from a shard.
    pub(super) fn histogram(
        &self,
        histogram: impl Fn(&ThreadMetrics) -> &Histogram,
    ) -> HistogramSnapshot {
        let shards = self.assigned().iter();
        let mut snapshots = shards.map(|thread| histogram(thread).snapshot());
        let mut total = snapshots.next().expect("at least one shard is assigned");
        snapshots.for_each(|snapshot| total.add(&snapshot));
        total
    }

    /// Returns the request latencies for an index into [`REQUEST_TYPES`].
    pub(crate) fn request_duration(
        &self,
        request_type: usize,
        succeeded: bool,
    ) -> HistogramSnapshot {
        self.histogram(|thread| &thread.request_duration[request_type][usize::from(succeeded)])
    }

    /// Returns the latencies of range reads.
    pub(super) fn range_duration(&self, succeeded: bool) -> HistogramSnapshot {
        self.histogram(|thread| &thread.range_duration[usize::from(succeeded)])
    }

    /// Returns a gRPC method's latencies, or `None` without `--metrics=extensive`.
    pub(super) fn handling(&self, method: usize) -> Option<HistogramSnapshot> {
        self.shards[0].methods[method].handling.as_ref()?;
        Some(self.histogram(|thread| {
            let handling = thread.methods[method].handling.as_ref();
            handling.expect("all shards have the same `extensive` setting")
        }))
    }

    /// Returns the clients that used the most IO thread time, and the length of the period over
    /// which that time was measured. `now` is the time since startup.
    pub(super) fn top_clients(&self, now: Duration) -> (Vec<(Arc<Client>, Usage)>, Duration) {
        let costs = self.assigned().iter().map(|thread| &*thread.costs);
        clients::top_clients(costs, now)
    }

    /// Returns the request counts by client API version and RPC kind.
    pub(super) fn client_requests(&self) -> BTreeMap<(String, &'static str), u64> {
        let mut total = BTreeMap::new();
        for thread in self.assigned() {
            for (key, count) in lock(&thread.client_requests).iter() {
                *total.entry(key.clone()).or_default() += count;
            }
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_of_all_threads_are_summed() {
        let threads = ThreadShards::new(false);
        std::thread::scope(|scope| {
            for _ in 0..2 * THREADS_MAX {
                scope.spawn(|| {
                    let thread = threads.current();
                    let put = thread.method_at("/etcdserverpb.KV/Put").unwrap();
                    put.started.increment();
                    thread.request_done("Put", true, Duration::from_millis(3));
                    thread.client_request(Some("3.7"), "unary");
                });
            }
        });
        let count = 2 * THREADS_MAX as u64;
        let put = method_index("/etcdserverpb.KV/Put").unwrap();
        assert_eq!(threads.sum(|thread| &thread.method(put).started), count);
        assert_eq!(threads.request_duration(2, true).count(), count);
        let requests = threads.client_requests();
        assert_eq!(requests[&("3.7".to_owned(), "unary")], count);
    }

    #[test]
    fn client_version_cardinality_is_bounded() {
        let thread = ThreadMetrics::new(false);
        for version in 0..1000 {
            thread.client_request(Some(&version.to_string()), "unary");
        }
        thread.client_request(Some(&"x".repeat(1000)), "unary");
        thread.client_request(None, "unary");
        let requests = thread.client_requests.into_inner().unwrap();
        assert!(requests.len() <= CLIENT_VERSIONS_MAX + 1);
        assert_eq!(requests.values().sum::<u64>(), 1002);
    }
}
