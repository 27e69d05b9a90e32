//! Tests every setting in the Helm chart's schema with sample values. Each sample value must either
//! produce a chart that starts a working member, or make Helm fail with an error that names the
//! setting.
//!
//! The test cases are derived from the schema, so a new setting is covered as soon as it is
//! declared.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use serde_json::{Value, json};

use crate::pods::{Pods, root_password};
use crate::release::{Release, items, text};
use crate::{merged, read};

/// Returns Helm values that enable every optional feature. Each test case starts from these and
/// changes one setting.
fn all_features_on() -> Value {
    let tls =
        json!({"secureTransport": true, "enableAuthentication": true, "existingSecret": "tls"});
    json!({
        "auth": {
            "client": tls,
            "peer": tls,
            "rbac": {"rootPassword": "password"},
            "token": {"type": "jwt", "signMethod": "ES256", "privateKey": {"existingSecret": "jwt"}},
        },
        "backup": {"encryption": {"existingSecret": "backup-key"}},
        "metrics": {"enabled": true, "podMonitor": {"enabled": true}, "prometheusRule": {"enabled": true}},
        "persistentVolumeClaimRetentionPolicy": {"enabled": true},
        "service": {"type": "LoadBalancer"},
    })
}

/// A test case that sets the Helm setting at `path`, such as `["auth", "token", "type"]`, to
/// `value`.
struct Case {
    path: Vec<String>,
    value: Value,
    /// Whether the Helm chart must accept the value. The chart is allowed to reject boundary
    /// values, and strings that the YAML parser or the server might misparse.
    must_render: bool,
}

fn collect_cases(schema: &Value, path: &[String], found: &mut Vec<Case>) {
    if let Some(properties) = schema["properties"].as_object() {
        for (name, property) in properties {
            collect_cases(
                property,
                &[path, std::slice::from_ref(name)].concat(),
                found,
            );
        }
        return;
    }
    let mut valid = [items(&schema["enum"]), items(&schema["examples"])].concat();
    let mut edge_cases = Vec::new();
    let types = schema["type"].as_array().cloned();
    for kind in types.unwrap_or_else(|| schema.get("type").into_iter().cloned().collect()) {
        match text(&kind) {
            "boolean" => valid.extend([json!(true), json!(false)]),
            "string" => edge_cases.extend(["", "123", "a: b, c"].map(Value::from)),
            // Keep `replicaCount` small, because each replica runs as a process.
            "integer" if path == ["replicaCount"] => valid.extend([1, 2, 3].map(Value::from)),
            "integer" => {
                valid.push(json!(1));
                edge_cases.push(schema.get("minimum").cloned().unwrap_or(json!(-1)));
                edge_cases.push(schema.get("maximum").cloned().unwrap_or(json!(1_000_000)));
                edge_cases.push(json!(2379));
            }
            "array" => valid.push(list_example(&path.join("."))),
            "object" => valid.push(json!({"example": "1"})),
            other => panic!("no samples for type {other}"),
        }
    }
    assert!(
        !valid.is_empty() || !edge_cases.is_empty(),
        "{path:?} has no type"
    );
    let valid = valid.into_iter().map(|value| (value, true));
    for (value, must_render) in valid.chain(edge_cases.into_iter().map(|value| (value, false))) {
        found.push(Case {
            path: path.to_vec(),
            value,
            must_render,
        });
    }
}

/// Returns an example value for the Helm setting at `path`, which is a list. The chart passes most
/// lists to Kubernetes unchanged, so only a few lists need realistic content.
fn list_example(path: &str) -> Value {
    match path {
        "command" => json!(["etcd", "--snapshot-count=5000"]),
        "args" => json!(["--snapshot-count=5000"]),
        "extraEnvVars" => json!([{"name": "ETCD_SNAPSHOT_COUNT", "value": "5000"}]),
        "extraVolumeMounts" => json!([{"name": "tmp", "mountPath": "/backups"}]),
        "extraDeploy" => json!([{"kind": "ConfigMap", "metadata": {"name": "extra"}}]),
        "removedMembers" => json!(["store-quorate-1"]),
        _ => json!([{"name": "example"}]),
    }
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn every_value_of_the_schema_starts_a_member_or_is_rejected_by_name() {
    let schema = serde_json::from_str(&read("values.schema.json")).unwrap();
    let mut all = Vec::new();
    collect_cases(&schema, &[], &mut all);
    assert!(all.len() > 300);
    let (started, failed) = (Mutex::default(), Mutex::new(Vec::new()));
    let run_case = |case: &Case| {
        let nest = |value, name: &String| json!({name: value});
        let change = case.path.iter().rfold(case.value.clone(), nest);
        let mut values = merged(&all_features_on(), &change);
        let client = &mut values["auth"]["client"];
        if client["secureTransport"] == false || client["useAutoTLS"] == true {
            // A new cluster would be rejected, because it could not check certificates.
            client["enableAuthentication"] = false.into();
        }
        let check = || match Release::install(&values) {
            Ok(release) => check(&release, &values, &started),
            Err(error) => {
                assert!(!case.must_render, "{error}");
                assert!(error.contains(case.path.last().unwrap()), "{error}");
            }
        };
        if catch_unwind(AssertUnwindSafe(check)).is_err() {
            failed.lock().unwrap().push(change.to_string());
        }
    };
    // A new member is idle for a second before it forms a cluster, so overlap the cases.
    const THREADS: usize = 6;
    std::thread::scope(|scope| {
        for first in 0..THREADS {
            let cases = all.iter().skip(first).step_by(THREADS);
            scope.spawn(move || cases.for_each(run_case));
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(started.lock().unwrap().len() > 50);
}

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn every_combination_of_tls_values_forms_a_cluster() {
    for bits in 0..8 {
        let tls = json!({
            "secureTransport": bits & 1 != 0,
            "useAutoTLS": bits & 2 != 0,
            "enableAuthentication": bits & 4 != 0,
            // A Kubernetes Secret is needed only when `secureTransport` is on and `useAutoTLS` is
            // off.
            "existingSecret": if bits & 3 == 1 { "tls" } else { "" },
        });
        println!("{tls}");
        let values = json!({"replicaCount": 2, "auth": {"client": tls, "peer": tls}});
        let is_ineffective = bits & 4 != 0 && bits != 5;
        assert_eq!(Release::install(&values).is_err(), is_ineffective);
        let release = Release::upgrade(&values).unwrap();
        check(&release, &values, &Mutex::default());
        assert_eq!(release.notes.contains("WARNING"), is_ineffective);
    }
}

/// Checks the field types in `release`, starts its pods, and runs the commands in its `NOTES.txt`.
/// `started` holds the pod configurations that earlier calls have run. If this release's
/// configuration is among them, only the field types are checked.
fn check(release: &Release, values: &Value, started: &Mutex<BTreeSet<String>>) {
    release.objects.iter().for_each(check_types);
    let process_spec = |kind| {
        let container = &release.pod(kind)["containers"][0];
        let fields = ["command", "args", "env", "ports", "volumeMounts"];
        json!([
            fields.map(|field| &container[field]),
            container["readinessProbe"]["httpGet"]
        ])
    };
    let password = root_password(release);
    let key = json!([
        process_spec("StatefulSet"),
        process_spec("Job"),
        release.notes,
        password
    ]);
    if !started.lock().unwrap().insert(key.to_string()) {
        return;
    }
    let mut pods = Pods::new(values);
    if release.variable("ETCD_INITIAL_CLUSTER_STATE") == Some("existing") {
        let new = merged(values, &json!({"initialClusterState": "new"}));
        pods.start(&Release::install(&new).unwrap());
    }
    pods.start(release);
    if !release.object("Job").is_null() {
        pods.run_job(release);
    }
    let health = pods.notes_command(release).output().unwrap();
    assert!(health.status.success(), "{health:?}");
}

/// Asserts that fields which must be strings are rendered as strings. If a template inserts a value
/// such as `123` without quotes, YAML reads it as a number.
fn check_types(node: &Value) {
    const STRINGS: [&str; 7] = [
        "name",
        "namespace",
        "image",
        "secretName",
        "serviceAccountName",
        "app.kubernetes.io/name",
        "interval",
    ];
    items(node).iter().for_each(check_types);
    for (field, value) in node.as_object().into_iter().flatten() {
        let is_valid = value.is_string() || !STRINGS.contains(&field.as_str());
        assert!(is_valid, "{field}: {value} is not a string");
        check_types(value);
    }
}
