//! Tests that a healthy cluster exports the metrics used by the alert rules and dashboard of etcd's
//! monitoring mixin.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::cluster::start;
use crate::http_endpoints::get;
use crate::support::Member;

/// The metrics that the mixin queries, each with the labels that it filters or groups by.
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

/// The gRPC status codes that the mixin counts as server failures.
const FAILURE_CODES: [&str; 7] = [
    "Unknown",
    "FailedPrecondition",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
    "DeadlineExceeded",
];

/// A parsed `/metrics` response: maps each metric name to its series, as raw label text and value.
struct Scrape(BTreeMap<String, Vec<(String, f64)>>);

impl Scrape {
    fn fetch(member: &Member) -> Self {
        let (_, text) = get(&member.client_address(), "/metrics");
        let mut series: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series_name, value) = line.rsplit_once(' ').unwrap();
            let (name, labels) = series_name.split_once('{').unwrap_or((series_name, ""));
            let value = value.parse().unwrap();
            let values = series.entry(name.to_owned()).or_default();
            values.push((labels.to_owned(), value));
        }
        Self(series)
    }

    /// Sums the series of the metric `name` whose labels match `filter`.
    fn sum(&self, name: &str, filter: impl Fn(&str) -> bool) -> f64 {
        let series = self.0.get(name).into_iter().flatten();
        let matching = series.filter(|(labels, _)| filter(labels));
        matching.map(|(_, value)| value).sum()
    }

    fn total(&self, name: &str) -> f64 {
        self.sum(name, |_| true)
    }
}

#[tokio::test]
async fn etcd_mixin_finds_its_metrics_and_raises_no_alerts() {
    let mut members: Vec<_> = Member::cluster(3)
        .into_iter()
        .map(|member| member.with(&["--metrics", "extensive"]))
        .collect();
    start(&mut members);
    for member in &members {
        let mut kv = member.kv().await;
        for number in 0..50 {
            let key = Bytes::from(format!("key-{number}"));
            let put = pb::PutRequest {
                key: key.clone(),
                value: key.clone(),
                ..Default::default()
            };
            kv.put(put).await.unwrap();
            let range = pb::RangeRequest {
                key,
                ..Default::default()
            };
            kv.range(range).await.unwrap();
        }
    }
    for member in &members {
        // A scrape records the peer round-trip times, so scrape twice.
        Scrape::fetch(member);
        let scrape = Scrape::fetch(member);
        for (name, labels) in MIXIN_METRICS {
            let series = scrape.0.get(name);
            let series = series.unwrap_or_else(|| panic!("{} has no {name}", member.name));
            for label in labels {
                let has_label = |labels: &str| labels.contains(&format!("{label}=\""));
                assert!(
                    series.iter().all(|(labels, _)| has_label(labels)),
                    "{name} has no {label}"
                );
            }
        }

        // Check the mixin's alert conditions that do not depend on the load of the test machine.
        assert!(scrape.total("etcd_server_has_leader") >= 1.0);
        assert!(scrape.total("etcd_server_leader_changes_seen_total") < 4.0);
        assert!(scrape.total("etcd_server_proposals_failed_total") < 1.0);
        let failed = scrape.sum("grpc_server_handled_total", |labels| {
            let is_code = |code: &&str| labels.contains(&format!("grpc_code=\"{code}\""));
            FAILURE_CODES.iter().any(is_code)
        });
        let handled = scrape.total("grpc_server_handled_total");
        assert!(handled >= 100.0 && failed <= handled / 100.0, "{failed}");
        let size = scrape.total("etcd_mvcc_db_total_size_in_bytes");
        let in_use = scrape.total("etcd_mvcc_db_total_size_in_use_in_bytes");
        let quota = scrape.total("etcd_server_quota_backend_bytes");
        assert!(
            size < quota * 0.95 && in_use > size * 0.5,
            "{in_use} of {size}"
        );
    }
}
