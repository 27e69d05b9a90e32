//! Tests that a healthy cluster exports the metrics used by the alert rules and dashboard of etcd's
//! monitoring mixin.

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_testkit::{Cluster, requests, wait_until};

use crate::metrics::Metrics;

/// The metrics that etcd's monitoring mixin (its alert rules and dashboard) queries, each with the
/// labels that the queries filter or group by.
const MIXIN_METRICS: [(&str, &[&str]); 21] = [
    ("etcd_disk_backend_commit_duration_seconds_bucket", &["le"]),
    ("etcd_disk_wal_fsync_duration_seconds_bucket", &["le"]),
    ("etcd_mvcc_db_total_size_in_bytes", &[]),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", &[]),
    ("etcd_network_client_grpc_received_bytes_total", &[]),
    ("etcd_network_client_grpc_sent_bytes_total", &[]),
    ("etcd_network_peer_received_bytes_total", &["From"]),
    (
        "etcd_network_peer_round_trip_time_seconds_bucket",
        &["To", "le"],
    ),
    ("etcd_network_peer_sent_bytes_total", &["To"]),
    ("etcd_network_peer_sent_failures_total", &["To"]),
    ("etcd_server_has_leader", &[]),
    ("etcd_server_leader_changes_seen_total", &[]),
    ("etcd_server_proposals_applied_total", &[]),
    ("etcd_server_proposals_committed_total", &[]),
    ("etcd_server_proposals_failed_total", &[]),
    ("etcd_server_proposals_pending", &[]),
    ("etcd_server_quota_backend_bytes", &[]),
    (
        "grpc_server_handled_total",
        &["grpc_code", "grpc_method", "grpc_service", "grpc_type"],
    ),
    (
        "grpc_server_handling_seconds_bucket",
        &["grpc_method", "grpc_type", "le"],
    ),
    ("grpc_server_started_total", &["grpc_service", "grpc_type"]),
    ("process_resident_memory_bytes", &[]),
];

/// The gRPC status codes that etcd's alert rules count as server failures.
const FAILURE_CODES: [&str; 7] = [
    "Unknown",
    "FailedPrecondition",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
    "DeadlineExceeded",
];

#[tokio::test]
async fn etcd_mixin_finds_its_metrics_and_raises_no_alerts() {
    let members = Cluster::temporary(3)
        .with_args(&["--metrics", "extensive"])
        .started();
    for member in members.iter() {
        let mut kv = member.kv();
        for number in 0..50 {
            let key = format!("key-{number}");
            kv.put(requests::put(&key, &key)).await.unwrap();
            kv.range(requests::get(&key)).await.unwrap();
        }
    }
    for member in members.iter() {
        // A metrics scrape is what makes the member record its peers' round-trip times. Discard the
        // first scrape and check the second.
        Metrics::of(member);
        let scrape = Metrics::of(member);
        for (name, labels) in MIXIN_METRICS {
            let series: Vec<_> = scrape.series(name).collect();
            assert!(!series.is_empty(), "{} has no {name}", member.name);
            for label in labels {
                let has_label = |(labels, _): &(&str, f64)| labels.contains(&format!("{label}=\""));
                assert!(series.iter().all(has_label), "{name} has no {label}");
            }
        }

        // Check that etcd's standard alerts would not fire. Skip the alerts whose conditions depend
        // on the load of the test machine.
        let total = |name| scrape.series(name).map(|(_, value)| value).sum::<f64>();
        assert!(total("etcd_server_has_leader") >= 1.0);
        assert!(total("etcd_server_leader_changes_seen_total") < 4.0);
        assert!(total("etcd_server_proposals_failed_total") < 1.0);
        let failures = scrape
            .series("grpc_server_handled_total")
            .filter(|(labels, _)| {
                let is_code = |code: &&str| labels.contains(&format!("grpc_code=\"{code}\""));
                FAILURE_CODES.iter().any(is_code)
            });
        let failed: f64 = failures.map(|(_, count)| count).sum();
        let handled = total("grpc_server_handled_total");
        assert!(handled >= 100.0 && failed <= handled / 100.0, "{failed}");
        let size = total("etcd_mvcc_db_total_size_in_bytes");
        let in_use = total("etcd_mvcc_db_total_size_in_use_in_bytes");
        let quota = total("etcd_server_quota_backend_bytes");
        assert!(
            size < quota * 0.95 && in_use > size * 0.5,
            "{in_use} of {size}"
        );
    }
}

#[tokio::test]
async fn a_call_that_its_client_abandons_is_counted() {
    let mut cluster = Cluster::temporary(2).serving().await.unwrap();
    cluster[1].kill();
    let count = |name, labels: &[&str]| {
        let scrape = Metrics::of(&cluster[0]);
        let series = scrape.series(name);
        let matching = series.filter(|it| labels.iter().all(|label| it.0.contains(label)));
        matching.map(|it| it.1).sum::<f64>()
    };
    let mut kv = KvClient::new(cluster[0].channel());
    let has_started = async || count("grpc_server_started_total", &["DeleteRange"]) == 1.0;
    tokio::select! {
        result = kv.delete_range(requests::delete("key", "")) => panic!("{result:?}"),
        () = wait_until("the call has started", has_started) => {}
    }
    let labels = ["DeleteRange", "Canceled"];
    let is_counted = async || count("grpc_server_handled_total", &labels) == 1.0;
    wait_until("the call is counted", is_counted).await;
}
