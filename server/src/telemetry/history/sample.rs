//! The counters and states that the history records. `quoratectl` builds the same JSON from the
//! `/metrics` of members that keep no history (`cli/ctl/src/console/recording.rs`).

use std::sync::atomic::Ordering::Relaxed;

use quorate_core::machine::node::Status;
use quorate_core::primitives::types::MemberId;
use quorate_net::peer::PeerStatus;
use serde::Serialize;

use super::hexadecimal;
use crate::host::clock::stopwatch;
use crate::telemetry::metrics::{CODES, METHODS, MethodType, Metrics, REQUEST_TYPES};

/// Bounds the size of a sample. Clusters rarely have more than seven members.
const LINKS_MAX: usize = 16;
/// The buckets of `etcd_server_request_duration_seconds`: up to 1 ms, 2 ms, ..., 8.192 s, and more.
const LATENCY_BUCKETS: usize = 15;
/// The services whose unary calls are counted. The others mostly serve monitoring, such as the
/// console's own polls, and a stream ends with an error when its client simply leaves.
const COUNTED_SERVICES: [&str; 3] = ["etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Auth"];
/// The requests whose latency is recorded. Logins and compactions are slow by design.
const TIMED_REQUESTS: [&str; 5] = ["Range", "ReadonlyTxn", "Put", "DeleteRange", "Txn"];

/// The member at one time. Counters are totals since the start of the process.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Sample {
    pub(super) at: u64,
    succeeded: u64,
    failed: u64,
    /// The number of requests in each latency bucket.
    latency: [u64; LATENCY_BUCKETS],
    syncs: u64,
    sync_seconds: f64,
    /// The age of the WAL fsync in progress, which `sync_seconds` does not include yet.
    pending_sync_seconds: f64,
    /// The term of the last log entry. Unlike the current term, it rises only with a new leader.
    term: u64,
    has_leader: bool,
    is_leader: bool,
    condition: &'static str,
    /// The distinct kinds of active alarms.
    alarms: Box<[&'static str]>,
    links: Box<[Link]>,
}

/// The member's view of its link to one peer.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Link {
    #[serde(serialize_with = "hexadecimal")]
    peer: MemberId,
    /// Includes stream heartbeats, so it rises on an idle link too.
    received_bytes: u64,
    /// The round-trip time of the last probe, or `None` if that probe failed.
    probe_ms: Option<f32>,
}

impl Sample {
    pub(super) fn take(at: u64, metrics: &Metrics, status: &Status, links: &[PeerStatus]) -> Self {
        let (succeeded, failed) = count_requests(metrics);
        let syncs = metrics.wal_fsync.snapshot();
        let alarms = status.alarms.iter().map(|it| it.alarm().as_str_name());
        let mut alarms: Vec<_> = alarms.collect();
        alarms.sort_unstable();
        alarms.dedup();
        Self {
            at,
            succeeded,
            failed,
            latency: count_by_latency(metrics),
            syncs: syncs.count(),
            sync_seconds: syncs.sum as f64 * syncs.buckets.unit,
            pending_sync_seconds: metrics.vitals.syncs.in_flight(stopwatch()).as_secs_f64(),
            term: status.last.1.0,
            has_leader: status.leader.is_some(),
            is_leader: status.leader == Some(metrics.identity.member),
            // To the node, a member that has lost its files has a hung disk.
            condition: match metrics.vitals.repair.is_data_replaced.load(Relaxed) {
                true => "data_directory_changed",
                false => metrics.vitals.availability.get().condition.name(),
            },
            alarms: alarms.into(),
            links: links.iter().take(LINKS_MAX).map(Link::from).collect(),
        }
    }

    /// Returns the size of each allocation that the sample owns.
    #[cfg(test)]
    pub(super) fn allocations(&self) -> [usize; 2] {
        [size_of_val(&*self.alarms), size_of_val(&*self.links)]
    }
}

impl From<&PeerStatus> for Link {
    fn from(link: &PeerStatus) -> Self {
        let round_trip = link.round_trip.filter(|_| link.healthy);
        Self {
            peer: link.member,
            received_bytes: link.received_bytes,
            probe_ms: round_trip.map(|it| it.as_micros() as f32 / 1000.0),
        }
    }
}

/// Returns the numbers of successful and of failed calls.
fn count_requests(metrics: &Metrics) -> (u64, u64) {
    let (mut succeeded, mut failed) = (0, 0);
    for (index, method) in METHODS.iter().enumerate() {
        if method.kind == MethodType::Unary && COUNTED_SERVICES.contains(&method.service) {
            let handled = |code: usize| metrics.threads.sum(|it| &it.method(index).handled[code]);
            succeeded += handled(0);
            failed += (1..CODES.len()).map(handled).sum::<u64>();
        }
    }
    (succeeded, failed)
}

fn count_by_latency(metrics: &Metrics) -> [u64; LATENCY_BUCKETS] {
    let mut totals = [0; LATENCY_BUCKETS];
    let types = REQUEST_TYPES.iter().enumerate();
    for (index, _) in types.filter(|(_, name)| TIMED_REQUESTS.contains(name)) {
        for succeeded in [false, true] {
            let counts = metrics.threads.request_duration(index, succeeded).counts;
            for (total, count) in totals.iter_mut().zip(counts) {
                *total += count;
            }
        }
    }
    totals
}
