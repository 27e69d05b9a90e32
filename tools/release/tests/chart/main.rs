//! Tests of the Helm chart.
//!
//! The tests marked `#[ignore]` need helm, promtool, Kubernetes, curl and the workspace's binaries,
//! and fail without them. `ci/processes/chart.sh` installs the tools and runs those tests.

mod alerts;
mod kubernetes;
mod lifecycle;
mod pods;
mod probes;
mod release;
mod schema;
mod security;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_testkit::TIMEOUT;
use saphyr::{LoadableYamlNode as _, Yaml};
use serde_json::Value;

fn chart() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("chart")
}

fn read(name: &str) -> String {
    fs::read_to_string(chart().join(name)).unwrap()
}

fn defaults() -> Value {
    let text = read("values.yaml");
    release::to_json(&Yaml::load_from_str(&text).unwrap()[0])
}

#[track_caller]
fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Merges objects recursively, as Helm merges values files.
fn merged(base: &Value, changes: &Value) -> Value {
    let (Some(base), Some(changes)) = (base.as_object(), changes.as_object()) else {
        return changes.clone();
    };
    let mut result = base.clone();
    for (name, change) in changes {
        let old = base.get(name).unwrap_or(&Value::Null);
        result.insert(name.clone(), merged(old, change));
    }
    result.into()
}

/// Returns the dotted path of every key in `values.yaml`, including keys of nested mappings.
fn values() -> BTreeSet<String> {
    fn walk(node: &Yaml<'_>, path: &str, found: &mut BTreeSet<String>) {
        for (name, value) in node.as_mapping().into_iter().flatten() {
            let name = name.as_str().unwrap();
            let path = format!("{path}.{name}");
            walk(value, &path, found);
            found.insert(path);
        }
    }
    let text = read("values.yaml");
    let documents = Yaml::load_from_str(&text).unwrap();
    let mut found = BTreeSet::new();
    walk(&documents[0], "", &mut found);
    found
}

/// Returns the dotted path of every key that `values.schema.json` allows.
fn allowed() -> BTreeSet<String> {
    fn walk(node: &Value, path: &str, found: &mut BTreeSet<String>) {
        for (name, value) in node["properties"].as_object().into_iter().flatten() {
            let path = format!("{path}.{name}");
            walk(value, &path, found);
            found.insert(path);
        }
    }
    let schema = serde_json::from_str(&read("values.schema.json")).unwrap();
    let mut found = BTreeSet::new();
    walk(&schema, "", &mut found);
    found
}

#[test]
fn schema_and_values_file_have_the_same_keys() {
    let (values, allowed) = (values(), allowed());
    assert!(values.len() > 100);
    assert_eq!(values, allowed);
}

#[test]
fn templates_reference_only_defined_values() {
    let values = values();
    let mut references = 0;
    for entry in fs::read_dir(chart().join("templates")).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        for rest in text.split(".Values").skip(1) {
            let is_part = |character: char| character.is_ascii_alphanumeric() || character == '.';
            let value: String = rest.chars().take_while(|it| is_part(*it)).collect();
            let value = value.trim_end_matches('.');
            assert!(
                value.is_empty() || values.contains(value),
                "{}: there is no value {value}",
                path.display()
            );
            references += 1;
        }
    }
    assert!(references > 80);
}

#[test]
fn chart_version_matches_the_binaries() {
    let text = read("Chart.yaml");
    let documents = Yaml::load_from_str(&text).unwrap();
    for field in ["version", "appVersion"] {
        let version = documents[0][field].as_str();
        assert_eq!(version, Some(env!("CARGO_PKG_VERSION")), "{field}");
    }
}

/// Sets of `--set` overrides that exercise the optional parts of the templates.
const VALUE_SETS: [&[&str]; 4] = [
    &[],
    &[
        "replicaCount=3",
        "persistence.enabled=false",
        "auth.rbac.create=false",
    ],
    &[
        "metrics.enabled=true",
        "metrics.podMonitor.enabled=true",
        "metrics.prometheusRule.enabled=true",
        "auth.client.secureTransport=true",
        "auth.client.useAutoTLS=true",
        "service.type=NodePort",
        "service.nodePorts.client=30379",
    ],
    &[
        "auth.client.secureTransport=true",
        "auth.client.enableAuthentication=true",
        "auth.client.existingSecret=clients",
        "auth.peer.secureTransport=true",
        "auth.peer.enableAuthentication=true",
        "auth.peer.existingSecret=peers",
        "auth.token.type=jwt",
        "auth.token.privateKey.existingSecret=tokens",
        "persistentVolumeClaimRetentionPolicy.enabled=true",
    ],
];

#[test]
#[ignore = "needs helm: run ci/all.sh chart"]
fn helm_lints_and_renders_the_chart() {
    let helm = |command: &[&str], overrides: &[&str]| {
        let set_flags = overrides.iter().flat_map(|value| ["--set", value]);
        Command::new("helm")
            .args(command)
            .arg(chart())
            .args(["--set", "auth.rbac.rootPassword=password"])
            .args(["--set", "auth.peer.allowUnauthenticated=true"])
            .args(set_flags)
            .output()
    };
    for overrides in VALUE_SETS {
        let checked = helm(&["lint", "--strict"], overrides).unwrap();
        assert!(checked.status.success(), "{overrides:?}: {checked:?}");
        let rendered = helm(&["template", "release"], overrides).unwrap();
        assert!(rendered.status.success(), "{overrides:?}: {rendered:?}");
        let text = String::from_utf8(rendered.stdout).unwrap();
        let objects = Yaml::load_from_str(&text).unwrap();
        let kinds = objects.iter().filter_map(|object| object["kind"].as_str());
        assert!(kinds.filter(|kind| *kind == "StatefulSet").count() == 1);
    }
    let rejected = helm(&["template"], &["volumePermissions.enabled=true"]).unwrap();
    let error = String::from_utf8_lossy(&rejected.stderr);
    assert!(error.contains("volumePermissions"), "{error}");
}
