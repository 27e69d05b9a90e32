//! Evaluates the chart's alert rules with promtool, on series with the labels of its `PodMonitor`.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::release::{Release, items, json_file, run, text};

/// The labels of the release's own members, and of others that its rules must ignore.
const OWN: &str = r#"job="etcd",namespace="default",app_kubernetes_io_instance="store""#;
const FOREIGN: [&str; 3] = [
    r#"job="kube-etcd",namespace="kube-system""#,
    r#"job="etcd",namespace="default",app_kubernetes_io_instance="other""#,
    r#"job="etcd",namespace="other",app_kubernetes_io_instance="store""#,
];

/// An alert, a series, and its values on three members: first when the alert must fire, and then
/// when it must not. An empty value is an absent series.
type Case = (
    &'static str,
    &'static str,
    [&'static str; 3],
    [&'static str; 3],
);

#[rustfmt::skip]
const CASES: [Case; 26] = [
    ("QuorumLost", "up{", ["0", "0", "0"], ["1", "1", "0"]),
    ("NoTargets", "up{", [""; 3], ["0"; 3]),
    ("MemberMissing", "up{", ["1", "", ""], ["1", "0", "0"]),
    ("MemberStarting", r#"quorate_starting{phase="cluster","#, ["1", "0", "0"], ["0"; 3]),
    ("PeerLinkBroken", r#"quorate_peer_reachable{To="a","#, ["0", "1", ""], ["0", "0", ""]),
    ("PeerCannotReconnect", r#"quorate_peer_connect_failures{To="b","#, ["3", "0", "0"], ["2"; 3]),
    ("PeerLinkLossy", r#"quorate_peer_late_probes{To="b","#, ["4", "0", "0"], ["3"; 3]),
    ("ClockSkew", r#"quorate_peer_clock_offset_seconds{To="b","#, ["-2", "0", "0"], ["0.5"; 3]),
    ("DataDirectoryChanged", "quorate_data_directory_changed{", ["1", "0", "0"], ["0"; 3]),
    ("CertificateExpires", r#"quorate_certificate_end_timestamp_seconds{side="peer-ca","#, ["9000"; 3], ["9000000"; 3]),
    ("TlsFilesUnusable", r#"quorate_tls_files_unusable{side="peer","#, ["1", "0", "0"], ["0"; 3]),
    ("ClientCertificateExpired", "quorate_tls_expired_client{", ["1", "0", "0"], ["0"; 3]),
    ("PrefixQuotaLow", "quorate_prefix_quota_usage_ratio{", ["0.9"; 3], ["0.5"; 3]),
    ("PrefixQuotaFull", "quorate_prefix_quota_usage_ratio{", ["1.1"; 3], ["0.9"; 3]),
    ("SettingsDiffer", "quorate_settings_hash{", ["7", "7", "8"], ["7"; 3]),
    ("BackupNotOnAllMembers", "quorate_backup_conflict{", ["0", "0", ""], ["0"; 3]),
    ("BackupUnrelated", "quorate_backup_unrelated{", ["1", "0", "0"], ["0"; 3]),
    ("AuthNotEnabled", "quorate_auth_setup_pending{", ["1"; 3], ["0"; 3]),
    ("MemberCrashes", "quorate_recent_crashes{", ["2", "0", "0"], ["1"; 3]),
    ("ForceNewClusterIsSet", "quorate_force_new_cluster{", ["1", "0", "0"], ["0"; 3]),
    ("MemberPauses", "quorate_recent_pauses{", ["3", "0", "0"], ["2"; 3]),
    ("CompactsOften", "quorate_recent_compactions{", ["5", "0", "0"], ["4"; 3]),
    ("LeaseLeak", "quorate_leases{", ["5000"; 3], ["900"; 3]),
    ("FileDescriptorsLow", "process_open_fds{", ["900"; 3], ["100"; 3]),
    ("TooManyConnections", "quorate_connection_usage_ratio{", ["0.9"; 3], ["0.5"; 3]),
    ("RequestsRejected", "quorate_client_rejected_per_second{", ["5"; 3], ["0"; 3]),
];

/// The series with which some rules compare.
const BASELINE: [(&str, &str); 4] = [
    (r#"quorate_peer_reachable{To="b","#, "1"),
    ("quorate_build_info{", "1"),
    ("etcd_debugging_mvcc_keys_total{", "10"),
    ("process_max_fds{", "1000"),
];

fn release() -> Release {
    let enabled = json!({"enabled": true});
    let metrics = json!({"enabled": true, "podMonitor": enabled, "prometheusRule": enabled});
    Release::install(&json!({"replicaCount": 3, "metrics": metrics})).unwrap()
}

fn series(labels: &str, metric: &str, values: [&str; 3]) -> Vec<Value> {
    let baseline = BASELINE.map(|(metric, value)| (metric, [value; 3]));
    let mut series = Vec::new();
    for (metric, values) in baseline.into_iter().chain([(metric, values)]) {
        for (pod, value) in values.iter().enumerate().filter(|it| !it.1.is_empty()) {
            let name = format!(r#"{metric}{labels},pod="p{pod}",instance="i{pod}"}}"#);
            series.push(json!({"series": name, "values": format!("{value}+0x40")}));
        }
    }
    series
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn every_selector_has_the_labels_that_the_pod_monitor_attaches() {
    let release = release();
    let monitor = &release.object("PodMonitor")["spec"];
    let pod = &release.object("StatefulSet")["spec"]["template"]["metadata"]["labels"];
    assert_eq!(pod[text(&monitor["jobLabel"])], "etcd");
    assert_eq!(
        monitor["podTargetLabels"],
        json!(["app.kubernetes.io/instance"])
    );
    assert_eq!(pod["app.kubernetes.io/instance"], "store");
    for rule in items(&release.object("PrometheusRule")["spec"]["groups"][0]["rules"]) {
        let expression = text(&rule["expr"]);
        let selectors = expression.matches('{').count();
        assert!(
            selectors > 0 && expression.matches(OWN).count() == selectors,
            "{expression}"
        );
    }
}

#[test]
#[ignore = "needs helm and promtool: run ci/all.sh chart"]
fn alerts_fire_for_the_release_and_for_no_other_cluster() {
    let rules = json_file(&release().object("PrometheusRule")["spec"]);
    let mut tests = Vec::new();
    for (alert, metric, bad, good) in CASES {
        for (own, foreign, fires) in [(bad, good, true), (good, bad, false)] {
            let mut input = series(OWN, metric, own);
            input.extend(FOREIGN.iter().flat_map(|it| series(it, metric, foreign)));
            tests.push(expect(alert, &input, fires));
        }
    }
    evaluate(rules.path(), &tests);
}

#[test]
#[ignore = "needs promtool: run ci/all.sh chart"]
fn the_plain_rules_notice_that_one_of_two_clusters_has_no_targets() {
    let tests = [("1+0x9 stale", true), ("1+0x40", false)].map(|(values, fires)| {
        let up = |cluster, values| {
            json!({"series": format!(r#"up{{job="etcd",cluster="{cluster}"}}"#), "values": values})
        };
        expect("ClusterVanished", &[up("a", "1+0x40"), up("b", values)], fires)
    });
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("chart/alerts.yaml");
    evaluate(&rules, &tests);
}

/// Returns a promtool test of whether `alert` fires after 35 minutes of `input`.
fn expect(alert: &str, input: &[Value], fires: bool) -> Value {
    let expression = format!(r#"group(ALERTS{{alertname="Quorate{alert}",alertstate="firing"}})"#);
    let samples = Vec::from_iter(fires.then(|| json!({"labels": "{}", "value": 1})));
    let query = json!({"expr": expression, "eval_time": "35m", "exp_samples": samples});
    json!({"interval": "1m", "input_series": input, "promql_expr_test": [query]})
}

fn evaluate(rules: &Path, tests: &[Value]) {
    let tests = json_file(&json!({"rule_files": [rules], "tests": tests}));
    let result = run(Command::new("promtool")
        .args(["test", "rules"])
        .arg(tests.path()));
    result.unwrap_or_else(|error| panic!("{error}"));
}
