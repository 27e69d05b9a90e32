//! Compares the `/metrics` output with that of real etcd, as recorded in `etcd-3.7.4.txt`.

mod monitoring;
mod reference;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::primitives::repair::Verdict;
use quorate_core::protocol::interface::Applied;

use super::*;
use crate::vitals::{Certificate, Phase};

/// The type, label names and bucket bounds of a metric family.
#[derive(Debug, Default, PartialEq, Eq)]
struct FamilySchema {
    kind: String,
    labels: BTreeSet<String>,
    bounds: Vec<String>,
}

fn etcd_families() -> BTreeMap<String, FamilySchema> {
    let list = |text: &str| -> Vec<String> {
        text.split(',')
            .filter(|item| *item != "-")
            .map(str::to_owned)
            .collect()
    };
    include_str!("../etcd-3.7.4.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| {
            let fields: Vec<&str> = line.split(' ').collect();
            let [name, kind, labels, bounds] = fields[..] else {
                panic!("{line}")
            };
            let schema = FamilySchema {
                kind: kind.to_owned(),
                labels: list(labels).into_iter().collect(),
                bounds: list(bounds),
            };
            (name.to_owned(), schema)
        })
        .collect()
}

/// Parses `/metrics` output as a scraper would. Panics on a sample that belongs to no declared
/// family.
fn parse_families(text: &str) -> BTreeMap<String, FamilySchema> {
    let mut families = BTreeMap::<String, FamilySchema>::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            let schema = FamilySchema {
                kind: kind.to_owned(),
                ..FamilySchema::default()
            };
            let earlier = families.insert(name.to_owned(), schema);
            assert!(earlier.is_none(), "{name} is declared twice");
            continue;
        }
        if line.starts_with("# HELP ") {
            continue;
        }
        let (series, value) = line.rsplit_once(' ').unwrap();
        value.parse::<f64>().unwrap_or_else(|_| panic!("{line}"));
        let series = series.trim_end_matches('}');
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let family = family_of(name, &families);
        let schema = families
            .get_mut(family)
            .unwrap_or_else(|| panic!("{line} has no family"));
        for pair in labels.split("\",").filter(|pair| !pair.is_empty()) {
            let (label, value) = pair.split_once("=\"").unwrap();
            let value = value.trim_end_matches('"');
            if label != "le" {
                schema.labels.insert(label.to_owned());
            } else if !schema.bounds.iter().any(|bound| bound == value) {
                schema.bounds.push(value.to_owned());
            }
        }
    }
    families
}

/// Returns the metric family of the series `name`. For a histogram, that is `name` without its
/// `_bucket`, `_sum` or `_count` suffix.
fn family_of<'a>(name: &'a str, families: &BTreeMap<String, FamilySchema>) -> &'a str {
    let suffixes = ["_bucket", "_sum", "_count"].iter();
    let mut bases = suffixes.filter_map(|suffix| name.strip_suffix(suffix));
    bases
        .find(|base| families.contains_key(*base))
        .unwrap_or(name)
}

/// Returns metrics in which every family has a sample, so that all families are exported.
fn populated_metrics() -> (Metrics, Gauges) {
    let member = MemberId(0x2e12_59d4_15f2_a040);
    let identity = Identity {
        member,
        gates: FeatureGates::default(),
        extensive: true,
    };
    let metrics = Metrics::new(identity);
    metrics.vitals.start.enter(Phase::Log);
    metrics.vitals.waits.watch("consensus");
    metrics.vitals.set_certificates(vec![Certificate {
        side: "client",
        begins: 1,
        ends: 2,
    }]);
    metrics.vitals.tls.set_unusable("client", false);
    let checks = CheckSample {
        probes: vec![(MemberId(2), true)],
        probe_summaries: vec![quorate_net::peer::probe_history::ProbeSummary {
            member: MemberId(2),
            clock_offset_seconds: Some(0.0),
            ..Default::default()
        }],
        ..CheckSample::default()
    };
    let request = r#"{"name":"b","peer_urls":[],"cause":"missing","new_id":1,
        "has_checked_peers":false}"#;
    let (request, verdict) = (serde_json::from_str(request), Verdict::NotLeader);
    metrics
        .vitals
        .repair
        .on_verdict(&request.unwrap(), &verdict);
    let thread = metrics.thread();
    for request_type in REQUEST_TYPES {
        thread.request_done(request_type, true, Duration::from_millis(1));
    }
    thread.range_done(false, Duration::from_micros(10));
    thread.client_request(Some("3.7"), "unary");
    thread.costs.add(
        &Arc::new(Client::anonymous("10.0.0.7", "a/1")),
        Cost::default(),
    );
    metrics.record_health_check("readyz", "non_learner", true);
    metrics.record_health_check("readyz", "non_learner", false);
    let link = metrics.peer(MemberId(2));
    link.round_trip.observe(Duration::from_millis(2));
    for snapshots in [&link.snapshots_sent, &link.snapshots_received] {
        snapshots.end(snapshots.begin(), true);
    }
    thread.watch_broken.increment();
    thread.keep_alive_broken.increment();
    metrics.work.promotion_refused("no");
    metrics.work.backups.is_wanted.set(1);
    metrics.work.request_applied(
        &Applied {
            operation: "Put",
            succeeded: true,
            took: Duration::from_millis(1),
        },
        Duration::from_secs(1),
    );
    let gauges = Gauges {
        leader_changes: Some(1),
        cluster_version: Some("3.7.0".to_owned()),
        compact_revision: 1,
        keys: Some(1),
        watch_streams: Some(1),
        watchers: Some(1),
        slow_watchers: Some(1),
        members: vec![member, MemberId(2)],
        alarms: vec![(member, "NOSPACE")],
        checks,
        ..Gauges::default()
    };
    (metrics, gauges)
}

/// Returns the names of all metric families that a member can export.
pub(crate) fn exported_families() -> BTreeSet<String> {
    let (metrics, gauges) = populated_metrics();
    parse_families(&metrics.render(&gauges))
        .into_keys()
        .collect()
}

#[test]
fn every_family_has_the_type_labels_and_buckets_of_etcds() {
    let etcd = etcd_families();
    let (metrics, gauges) = populated_metrics();
    for (name, schema) in parse_families(&metrics.render(&gauges)) {
        if name.starts_with("quorate_") {
            continue;
        }
        let Some(expected) = etcd.get(&name) else {
            panic!("etcd has no {name}")
        };
        assert_eq!(&schema, expected, "{name}");
    }
}

#[test]
#[cfg_attr(
    any(not(target_os = "linux"), feature = "portable"),
    ignore = "needs /proc"
)]
fn the_documentation_names_exactly_the_metrics_that_are_absent() {
    let documentation = include_str!("../../../../../docs/reference/compatibility.md");
    let (_, section) = documentation.split_once("## Metrics").unwrap();
    let (etcd, exported) = (etcd_families(), exported_families());
    let mut absent = BTreeSet::new();
    for row in section.lines().take_while(|line| !line.starts_with("## ")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let &[_, names, difference, _] = &cells[..] else {
            continue;
        };
        for name in names.split('`').skip(1).step_by(2) {
            let is_absent = difference.starts_with("absent");
            assert_eq!(is_absent, !exported.contains(name), "{name}: {difference}");
            assert!(etcd.contains_key(name), "etcd has no {name}");
            if is_absent {
                absent.insert(name.to_owned());
            }
        }
    }
    for name in etcd.keys() {
        let is_covered = exported.contains(name) || absent.contains(name);
        assert!(is_covered, "{name} is absent, but not documented as such");
    }
}

#[test]
fn grpc_series_are_exported_as_zero_before_any_call() {
    let text = Metrics::for_test().render(&Gauges::default());
    let labels =
        "grpc_method=\"RangeStream\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"server_stream\"";
    assert!(text.contains(&format!("\ngrpc_server_started_total{{{labels}}} 0\n")));
    assert!(text.contains(&format!(
        "\ngrpc_server_handled_total{{grpc_code=\"Unavailable\",{labels}}} 0\n"
    )));
    assert_eq!(
        text.matches("\ngrpc_server_handled_total{").count(),
        45 * 17
    );
    // The latency histogram requires `--metrics=extensive`.
    assert!(!text.contains("grpc_server_handling_seconds"));
}

#[test]
fn member_identity_is_exported_in_labels() {
    let (metrics, mut gauges) = populated_metrics();
    gauges.has_leader = true;
    let text = metrics.render(&gauges);
    for line in [
        "etcd_server_id{server_id=\"2e1259d415f2a040\"} 1",
        "etcd_server_version{server_version=\"3.7.5\"} 1",
        "etcd_server_has_leader 1",
        "etcd_server_feature_enabled{name=\"AllAlpha\",stage=\"ALPHA\"} 0",
        "etcd_server_feature_enabled{name=\"FastLeaseKeepAlive\",stage=\"BETA\"} 1",
        "etcd_network_known_peers{Local=\"2e1259d415f2a040\",Remote=\"2\"} 1",
        "etcd_debugging_server_alarms{alarm_type=\"NOSPACE\",server_id=\"2e1259d415f2a040\"} 1",
        "etcd_server_healthchecks_total{name=\"non_learner\",status=\"error\",type=\"readyz\"} 1",
        "etcd_network_peer_round_trip_time_seconds_bucket{To=\"2\",le=\"0.0032\"} 1",
    ] {
        assert!(text.contains(&format!("\n{line}\n")), "{line}\n{text}");
    }
}
