//! The console's API for the samples behind its charts, events and peer links.
//!
//! A member serves its last hour of samples at `/debug/history`. For etcd and older releases, one
//! sample of the same shape is built from `/metrics` on each call. Neither endpoint needs a login or
//! a quorum.

use std::collections::{BTreeSet, HashMap};

use futures_util::future::join_all;
use quorate_net::client::Client;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::members::{MEMBER_TIMEOUT, MemberClients};
use crate::health::{Metrics, endpoint_name};

// These select what a member's own samples count (`server/src/telemetry/history/sample.rs`).
const COUNTED_SERVICES: [&str; 3] = ["etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Auth"];
const TIMED_REQUESTS: [&str; 5] = ["Range", "ReadonlyTxn", "Put", "DeleteRange", "Txn"];
const LATENCY_BUCKETS: usize = 15;

#[derive(Debug, Deserialize)]
pub(crate) struct RecordingsRequest {
    /// For each endpoint, the time of the newest sample that the browser has.
    after: HashMap<String, u64>,
}

/// The new samples of one member. Times are Unix milliseconds on the sampler's clock.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Recording {
    member: String,
    #[serde(default)]
    endpoint: String,
    /// Whether the member keeps no history, so that the sample comes from `/metrics`.
    #[serde(default)]
    is_scraped: bool,
    /// Changes with each restart, which resets the counters.
    started_at: u64,
    /// The time of the browser's request.
    now: u64,
    samples: Vec<Value>,
}

/// Fetches the samples of all members that respond.
pub(crate) async fn fetch_all(
    client: &Client,
    members: &MemberClients,
    request: &RecordingsRequest,
) -> Vec<Recording> {
    let started = Instant::now();
    let clients = members.all(client);
    let recordings = clients.iter().map(async |client| {
        let endpoint = endpoint_name(client);
        let after = request.after.get(&endpoint).copied().unwrap_or(0);
        let recording = timeout(MEMBER_TIMEOUT, fetch(client, after)).await.ok()??;
        let elapsed_ms = started.elapsed().as_millis() as u64;
        Some(Recording {
            endpoint,
            now: recording.now.saturating_sub(elapsed_ms),
            ..recording
        })
    });
    let mut recordings: Vec<_> = join_all(recordings).await.into_iter().flatten().collect();
    // Several endpoints can lead to one member.
    let mut seen = BTreeSet::new();
    recordings.retain(|it| seen.insert(it.member.clone()));
    recordings
}

async fn fetch(client: &Client, after: u64) -> Option<Recording> {
    let path = format!("/debug/history?after={after}");
    if let Ok(recording) = serde_json::from_str(&client.http_get(&path).await.ok()?) {
        return Some(recording);
    }
    let metrics = client.metrics().await.ok()?;
    let now = jiff::Timestamp::now().as_millisecond();
    scrape(&Metrics(&metrics), now.try_into().ok()?)
}

fn scrape(metrics: &Metrics<'_>, now: u64) -> Option<Recording> {
    let value = |name| metrics.value(name, "").unwrap_or(0.0);
    let member = metrics.label("etcd_server_id", "server_id")?;
    let (succeeded, failed) = count_requests(metrics);
    let active = |name, label| -> BTreeSet<_> {
        let series = series(metrics, name).filter(|it| it.1 > 0.0);
        series.filter_map(|mut it| it.0.remove(label)).collect()
    };
    let connected = active("etcd_network_active_peers", "Remote");
    let mut peers = active("etcd_network_known_peers", "Remote");
    peers.remove(&member);
    let link = |peer| json!({"peer": peer, "isActive": connected.contains(peer)});
    let term = metrics.label("quorate_log_last_index", "term");
    let sample = json!({
        "at": now,
        "succeeded": succeeded,
        "failed": failed,
        "latency": count_by_latency(metrics),
        "syncs": value("etcd_disk_wal_fsync_duration_seconds_count"),
        "syncSeconds": value("etcd_disk_wal_fsync_duration_seconds_sum"),
        "pendingSyncSeconds": value("quorate_wal_sync_in_flight_seconds"),
        "term": term.and_then(|it| it.parse::<u64>().ok()),
        "hasLeader": value("etcd_server_has_leader") > 0.0,
        "isLeader": value("etcd_server_is_leader") > 0.0,
        "condition": metrics.label("quorate_member_condition", "condition"),
        "alarms": active("etcd_debugging_server_alarms", "alarm_type"),
        "links": peers.iter().map(link).collect::<Vec<_>>(),
    });
    Some(Recording {
        member,
        endpoint: String::new(),
        is_scraped: true,
        started_at: (1000.0 * value("process_start_time_seconds")) as u64,
        now,
        samples: vec![sample],
    })
}

/// Returns the numbers of successful and of failed calls.
fn count_requests(metrics: &Metrics<'_>) -> (f64, f64) {
    let (mut succeeded, mut failed) = (0.0, 0.0);
    for (labels, count) in series(metrics, "grpc_server_handled_total") {
        let label = |name| labels.get(name).map_or("", String::as_str);
        if label("grpc_type") == "unary" && COUNTED_SERVICES.contains(&label("grpc_service")) {
            match label("grpc_code") {
                "OK" => succeeded += count,
                _ => failed += count,
            }
        }
    }
    (succeeded, failed)
}

/// Returns the number of requests that took up to 1 ms, 2 ms, ..., 8.192 s, and more.
fn count_by_latency(metrics: &Metrics<'_>) -> [f64; LATENCY_BUCKETS] {
    let mut counts = [0.0; LATENCY_BUCKETS];
    for (labels, count) in series(metrics, "etcd_server_request_duration_seconds_bucket") {
        let label = |name| labels.get(name).map_or("", String::as_str);
        if let Ok(bound) = label("le").parse::<f64>()
            && TIMED_REQUESTS.contains(&label("type"))
        {
            let bucket = (1000.0 * bound).log2().round() as usize;
            counts[bucket.min(LATENCY_BUCKETS - 1)] += count;
        }
    }
    // A Prometheus bucket includes all lower ones.
    for bucket in (1..LATENCY_BUCKETS).rev() {
        counts[bucket] = (counts[bucket] - counts[bucket - 1]).max(0.0);
    }
    counts
}

fn series(
    metrics: &Metrics<'_>,
    name: &str,
) -> impl Iterator<Item = (HashMap<String, String>, f64)> {
    let series = metrics.series(name);
    series.map(|(labels, value)| (HashMap::from_iter(labels), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrape_of_etcd_becomes_a_sample() {
        let mut metrics = r#"
etcd_server_id{server_id="a"} 1
etcd_server_has_leader 1
etcd_network_known_peers{Local="a",Remote="a"} 1
etcd_network_known_peers{Local="a",Remote="b"} 1
etcd_network_known_peers{Local="a",Remote="c"} 1
etcd_network_active_peers{Local="a",Remote="b"} 1
etcd_network_active_peers{Local="a",Remote="c"} 0
grpc_server_handled_total{grpc_code="OK",grpc_service="etcdserverpb.KV",grpc_type="unary"} 3
grpc_server_handled_total{grpc_code="OK",grpc_service="etcdserverpb.Lease",grpc_type="unary"} 4
grpc_server_handled_total{grpc_code="Internal",grpc_service="etcdserverpb.KV",grpc_type="unary"} 2
grpc_server_handled_total{grpc_code="OK",grpc_service="etcdserverpb.Cluster",grpc_type="unary"} 50
etcd_server_request_duration_seconds_bucket{type="Authenticate",le="+Inf"} 50
etcd_server_request_duration_seconds_bucket{type="Put",le="+Inf"} 5
etcd_disk_wal_fsync_duration_seconds_sum 0.5
etcd_disk_wal_fsync_duration_seconds_count 10
process_start_time_seconds 1.5e+03
"#
        .to_owned();
        for bucket in 2..14 {
            let labels = format!("type=\"Put\",le=\"{}\"", f64::from(1 << bucket) / 1000.0);
            metrics += &format!("etcd_server_request_duration_seconds_bucket{{{labels}}} 3\n");
        }
        let recording = scrape(&Metrics(&metrics), 9).unwrap();
        assert_eq!((&*recording.member, recording.started_at), ("a", 1_500_000));
        let mut latency = [0.0; LATENCY_BUCKETS];
        (latency[2], latency[14]) = (3.0, 2.0);
        let expected = json!({
            "at": 9,
            "succeeded": 7.0,
            "failed": 2.0,
            "latency": latency,
            "syncs": 10.0,
            "syncSeconds": 0.5,
            "pendingSyncSeconds": 0.0,
            "term": null,
            "hasLeader": true,
            "isLeader": false,
            "condition": null,
            "alarms": [],
            "links": [{"peer": "b", "isActive": true}, {"peer": "c", "isActive": false}],
        });
        assert_eq!(recording.samples, [expected]);
        assert!(scrape(&Metrics("404 page not found"), 9).is_none());
    }
}
