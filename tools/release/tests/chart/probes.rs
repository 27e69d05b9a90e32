//! Tests of the probes that make the kubelet restart a member.

use serde_json::json;

use crate::pods::Pods;
use crate::release::Release;

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn members_that_wait_for_a_quorum_pass_the_startup_and_liveness_probes() {
    let tls = json!({"secureTransport": true, "existingSecret": "tls"});
    let values = json!({"replicaCount": 3, "auth": {"client": tls}});
    let release = Release::install(&values).unwrap();
    let container = &release.pod("StatefulSet")["containers"][0];
    let mut pods = Pods::new(&values);
    pods.start(&release);
    pods.lose_volume(1);
    pods.lose_volume(2);
    // Pod 0 is the only survivor, so pod 1 cannot finish its rejoin.
    for ordinal in [0, 1] {
        pods.replace(&release, ordinal);
        for probe in ["startupProbe", "livenessProbe"] {
            pods.wait_for_probe(container, &container[probe]["httpGet"], ordinal);
        }
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn the_startup_probe_paces_a_rollout_if_there_is_no_readiness_probe() {
    let release = Release::install(&json!({"readinessProbe": {"enabled": false}})).unwrap();
    let container = &release.pod("StatefulSet")["containers"][0];
    assert_eq!(container["startupProbe"]["httpGet"]["path"], "/readyz");
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn probes_use_the_client_port_if_the_user_configures_the_metrics_listener() {
    let url = "http://127.0.0.1:2381";
    let variable = |name, value| json!({"extraEnvVars": [{"name": name, "value": value}]});
    for (values, port) in [
        (
            json!({"args": [format!("--listen-metrics-urls={url}")]}),
            "client",
        ),
        (
            json!({"command": ["etcd", "--config-file=etcd.yml"]}),
            "client",
        ),
        (variable("ETCD_LISTEN_METRICS_URLS", url), "client"),
        (variable("AWS_CONFIG_FILE", "aws.ini"), "metrics"),
        (json!({"extraEnvVarsCM": "settings"}), "client"),
    ] {
        let release = Release::install(&values).unwrap();
        let container = &release.pod("StatefulSet")["containers"][0];
        for probe in ["startupProbe", "livenessProbe"] {
            assert_eq!(container[probe]["httpGet"]["port"], port, "{values}");
        }
    }
}
