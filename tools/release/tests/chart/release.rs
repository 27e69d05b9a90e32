//! Renders the chart with Helm.

use std::path::Path;
use std::process::Command;

use saphyr::{LoadableYamlNode as _, Yaml};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

/// Name prefix of the pods, given that the tests name their Helm release `store`. Each pod is named
/// `<NAME>-<ordinal>`.
pub(crate) const NAME: &str = "store-quorate";

/// A rendered Helm release: the objects that Helm would send to Kubernetes, and the text of
/// `NOTES.txt`.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) objects: Vec<Value>,
    pub(crate) notes: String,
}

impl Release {
    pub(crate) fn install(values: &Value) -> Result<Self, String> {
        Self::render(&with_offline_defaults(values), &[])
    }

    pub(crate) fn upgrade(values: &Value) -> Result<Self, String> {
        Self::render(&with_offline_defaults(values), &["--is-upgrade"])
    }

    /// Renders the chart with `helm template`. Returns Helm's error output if it rejects the
    /// values.
    pub(crate) fn render(values: &Value, flags: &[&str]) -> Result<Self, String> {
        // `helm template` does not print `NOTES.txt`, so add a `ConfigMap` that contains the
        // rendered text.
        let notes = "apiVersion: v1\nkind: ConfigMap\nmetadata: { name: notes }\ndata:\n  \
                     notes: {{ include \"quorate/templates/NOTES.txt\" . | toJson }}";
        let mut values = values.clone();
        let mut extra = values["extraDeploy"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        extra.push(notes.into());
        values["extraDeploy"] = extra.into();
        let mut command = Command::new("helm");
        command
            .arg("template")
            .args(flags)
            .env("KUBECONFIG", "/dev/null");
        let objects = parse(&helm(&mut command, &crate::chart(), &values)?);
        let notes = objects.iter().find_map(|it| it["data"]["notes"].as_str());
        let notes = notes.unwrap().to_owned();
        Ok(Self { objects, notes })
    }

    /// Returns the first object of `kind`, or null if there is none.
    pub(crate) fn object(&self, kind: &str) -> &Value {
        let found = self.objects.iter().find(|object| object["kind"] == kind);
        found.unwrap_or(&Value::Null)
    }

    /// Returns the base64-encoded files of the generated peer certificate.
    pub(crate) fn peer_files(&self) -> &Value {
        let mut data = self.objects.iter().map(|object| &object["data"]);
        data.find(|data| data["tls.key"].is_string()).unwrap()
    }

    /// Returns the pod spec of the object of `kind`, which is `StatefulSet` or `Job`.
    pub(crate) fn pod(&self, kind: &str) -> &Value {
        &self.object(kind)["spec"]["template"]["spec"]
    }

    /// Returns the value of the environment variable `name` in the `StatefulSet`'s container.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        let variables = items(&self.pod("StatefulSet")["containers"][0]["env"]);
        let found = variables.iter().rfind(|variable| variable["name"] == name);
        found.map(|variable| text(&variable["value"]))
    }
}

/// Adds the values that `helm template` needs, because it cannot keep generated secrets.
fn with_offline_defaults(values: &Value) -> Value {
    let auth = json!({"rbac": {"rootPassword": "default"}, "peer": {"allowUnauthenticated": true}});
    crate::merged(&json!({"auth": auth}), values)
}

/// Runs a Helm command on the release `store`.
pub(crate) fn helm(command: &mut Command, chart: &Path, values: &Value) -> Result<String, String> {
    // Pass the values in a file instead of with `--set`. Helm parses numbers as floats only in a
    // file, and the templates must handle that.
    let file = json_file(values);
    run(command
        .arg("store")
        .arg(chart)
        .arg("--values")
        .arg(file.path()))
}

/// Returns the command's stdout, or its stderr if it fails. Panics if the binary is missing.
pub(crate) fn run(command: &mut Command) -> Result<String, String> {
    // Helm and kubectl exit too soon to benefit from garbage collection.
    let output = command.env("GOGC", "off").output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(String::from_utf8(output.stdout).unwrap())
}

pub(crate) fn json_file(value: &Value) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, value.to_string()).unwrap();
    file
}

pub(crate) fn parse(manifests: &str) -> Vec<Value> {
    let documents = Yaml::load_from_str(manifests).unwrap();
    documents.iter().map(to_json).collect()
}

/// Returns the items of a JSON array, or an empty slice if the array is missing.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns `value` as a string. Panics on any other type, which Kubernetes would also reject.
#[track_caller]
pub(crate) fn text(value: &Value) -> &str {
    match value {
        Value::String(text) => text,
        other => panic!("{other} is not a string"),
    }
}

pub(crate) fn to_json(node: &Yaml<'_>) -> Value {
    if let Some(mapping) = node.as_mapping() {
        let entry = |(key, value)| (text(&to_json(key)).to_owned(), to_json(value));
        return Value::Object(mapping.iter().map(entry).collect());
    }
    if let Some(sequence) = node.as_sequence() {
        return sequence.iter().map(to_json).collect();
    }
    (node.as_str().map(Value::from))
        .or(node.as_bool().map(Value::from))
        .or(node.as_integer().map(Value::from))
        .or(node.as_floating_point().map(Value::from))
        .unwrap_or_default()
}
