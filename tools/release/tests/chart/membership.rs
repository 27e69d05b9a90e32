//! Tests of the Helm chart's safety checks, which look up the objects that already exist in
//! Kubernetes. A mock Kubernetes API server on loopback provides those objects.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::merged;
use crate::release::{NAME, Release, text};

/// Renders the Helm chart with `values`, against a mock Kubernetes API server that reports
/// `objects` as already existing.
fn render(objects: &[Value], values: &Value, is_upgrade: bool) -> Result<Release, String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let objects = objects.to_vec();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // Helm may close a connection early.
            let _ = respond(&stream, &objects);
        }
    });
    let kubeconfig = NamedTempFile::new().unwrap();
    let config = json!({
        "clusters": [{"name": "mock", "cluster": {"server": format!("http://{address}")}}],
        "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
        "current-context": "mock",
    });
    std::fs::write(&kubeconfig, config.to_string()).unwrap();
    let upgrade = format!("--is-upgrade={is_upgrade}");
    let flags = [
        "--dry-run=server",
        "--disable-openapi-validation",
        "--take-ownership",
        &upgrade,
    ];
    Release::render(values, &flags, kubeconfig.path().as_os_str())
}

fn respond(mut stream: &TcpStream, objects: &[Value]) -> std::io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split([' ', '?']).nth(1));
    let (status, body) = match resource(path.unwrap_or_default(), objects) {
        Some(body) => (200, body),
        None => (
            404,
            json!({"kind": "Status", "apiVersion": "v1", "reason": "NotFound", "code": 404}),
        ),
    };
    let headers = "Content-Type: application/json\r\nConnection: close";
    write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}")
}

fn resource(path: &str, objects: &[Value]) -> Option<Value> {
    const KINDS: [(&str, &[&str]); 5] = [
        (
            "v1",
            &[
                "ConfigMap",
                "PersistentVolumeClaim",
                "Secret",
                "Service",
                "ServiceAccount",
            ],
        ),
        ("apps/v1", &["StatefulSet"]),
        ("batch/v1", &["Job"]),
        ("policy/v1", &["PodDisruptionBudget"]),
        ("networking.k8s.io/v1", &["NetworkPolicy"]),
    ];
    let plural = |kind: &str| format!("{}s", kind.to_lowercase());
    let group = |(version, _): &(&str, _)| {
        let name = version.strip_suffix("/v1")?;
        Some(json!({"name": name, "versions": [{"groupVersion": version, "version": "v1"}]}))
    };
    match path {
        "/version" => return Some(json!({"major": "1", "minor": "33", "gitVersion": "v1.33.0"})),
        "/api" => return Some(json!({"versions": ["v1"]})),
        "/apis" => return Some(json!({"groups": Vec::from_iter(KINDS.iter().filter_map(group))})),
        _ => {}
    }
    let (_, rest) = path.get(1..)?.split_once('/')?;
    if let Some((version, kinds)) = KINDS.iter().find(|(version, _)| *version == rest) {
        let entry = |kind: &&str| json!({"name": plural(kind), "kind": kind, "namespaced": true});
        let resources: Vec<_> = kinds.iter().map(entry).collect();
        return Some(json!({"groupVersion": version, "resources": resources}));
    }
    let is_requested = |object: &&Value| {
        let (kind, name) = (text(&object["kind"]), text(&object["metadata"]["name"]));
        path.ends_with(&format!("/{}/{name}", plural(kind)))
    };
    objects.iter().find(is_requested).cloned()
}

fn three_members() -> Value {
    let release = Release::install(&json!({"replicaCount": 3})).unwrap();
    release.object("StatefulSet").clone()
}

/// Renders a Helm upgrade to `values` while the `StatefulSet` `live` exists. Asserts that the chart
/// fails with an error containing `problem`, or that it succeeds if `problem` is empty.
#[track_caller]
fn check_upgrade(live: &Value, values: &Value, problem: &str) {
    match render(std::slice::from_ref(live), values, true) {
        Ok(_) => assert_eq!(problem, "", "{values} was accepted"),
        Err(error) => assert!(!problem.is_empty() && error.contains(problem), "{error}"),
    }
}

#[test]
#[ignore = "needs helm: run ci/chart.sh"]
fn scaling_down_needs_every_stopped_member_to_be_removed() {
    let live = three_members();
    let last = [format!("{NAME}-2")];
    check_upgrade(&live, &json!({"replicaCount": 3}), "");
    check_upgrade(&live, &json!({"replicaCount": 4}), "");
    // An upgrade that omits `replicaCount` falls back to the default of one replica, so it is
    // rejected like any other scale-down.
    check_upgrade(&live, &json!({}), "member remove");
    check_upgrade(
        &live,
        &json!({"replicaCount": 2}),
        "removedMembers={store-quorate-2}",
    );
    check_upgrade(
        &live,
        &json!({"replicaCount": 2, "removedMembers": last}),
        "",
    );
    check_upgrade(
        &live,
        &json!({"replicaCount": 1, "removedMembers": last}),
        "member remove",
    );
    check_upgrade(
        &live,
        &json!({"replicaCount": 3, "removedMembers": last}),
        "off the list",
    );

    let stopped = merged(&live, &json!({"spec": {"replicas": 0}}));
    check_upgrade(&stopped, &json!({"replicaCount": 1}), "member remove");
    check_upgrade(&stopped, &json!({"replicaCount": 3}), "");
}

#[test]
#[ignore = "needs helm: run ci/chart.sh"]
fn reinstalling_on_the_volumes_of_a_larger_cluster_is_rejected() {
    let claims = [0, 1, 2].map(|ordinal| {
        let name = format!("data-{NAME}-{ordinal}");
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}})
    });
    let error = render(&claims, &json!({}), false).unwrap_err();
    assert!(error.contains("set replicaCount=3"), "{error}");
    render(&claims, &json!({"replicaCount": 3}), false).unwrap();
    let error = render(&claims[..1], &json!({"replicaCount": 3}), false).unwrap_err();
    assert!(error.contains("second cluster"), "{error}");
}

#[test]
#[ignore = "needs helm: run ci/chart.sh"]
fn upgrades_that_would_split_the_cluster_are_rejected() {
    let live = three_members();
    let grown = json!({"replicaCount": 7, "initialClusterState": "new"});
    check_upgrade(&live, &grown, "second cluster");
    for change in [
        json!({"auth": {"peer": {"secureTransport": true, "useAutoTLS": true}}}),
        json!({"containerPorts": {"peer": 2390}}),
        json!({"clusterDomain": "other.local"}),
    ] {
        let values = merged(&change, &json!({"replicaCount": 3}));
        check_upgrade(&live, &values, "peer URLs would change");
        check_upgrade(
            &live,
            &merged(&values, &json!({"allowPeerUrlChange": true})),
            "",
        );
    }
}

#[test]
#[ignore = "needs helm: run ci/chart.sh"]
fn the_peer_ca_is_used_unless_the_secret_has_none_or_the_values_set_it() {
    const VARIABLE: &str = "ETCD_PEER_TRUSTED_CA_FILE";
    let values = json!({"auth": {"peer": {"secureTransport": true, "existingSecret": "tls"}}});
    for (key, expected) in [
        ("ca.crt", Some("/etc/quorate/peer/ca.crt")),
        ("tls.crt", None),
    ] {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "data": {key: "eA=="}});
        let release = render(&[secret], &values, false).unwrap();
        assert_eq!(release.variable(VARIABLE), expected);
    }
    // The server rejects a flag that is also set as an environment variable, so the chart must omit
    // the variable.
    let with_flag = merged(&values, &json!({"args": ["--peer-trusted-ca-file=/ca"]}));
    let release = Release::install(&with_flag).unwrap();
    assert_eq!(release.variable(VARIABLE), None);
}
