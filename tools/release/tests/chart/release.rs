//! Renders the chart with Helm.

use std::ffi::OsStr;
use std::process::Command;

use saphyr::{LoadableYamlNode as _, Yaml};
use serde_json::Value;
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
        Self::render(values, &[], "/dev/null".as_ref())
    }

    pub(crate) fn upgrade(values: &Value) -> Result<Self, String> {
        Self::render(values, &["--is-upgrade"], "/dev/null".as_ref())
    }

    /// Renders the chart with `helm template`. Returns Helm's error output if it rejects the
    /// values.
    pub(crate) fn render(
        values: &Value,
        flags: &[&str],
        kubeconfig: &OsStr,
    ) -> Result<Self, String> {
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
        // Pass the values in a file instead of with `--set`. Helm parses numbers as floats only in
        // a file, and the templates must handle that.
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, values.to_string()).unwrap();
        let output = Command::new("helm")
            .args(["template", "store"])
            .arg(crate::chart())
            .arg("--values")
            .arg(file.path())
            .args(flags)
            .env("KUBECONFIG", kubeconfig)
            .output()
            .unwrap();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        let text = String::from_utf8(output.stdout).unwrap();
        let documents = Yaml::load_from_str(&text).unwrap();
        let objects: Vec<_> = documents.iter().map(to_json).collect();
        let notes = objects.iter().find_map(|it| it["data"]["notes"].as_str());
        let notes = notes.unwrap().to_owned();
        Ok(Self { objects, notes })
    }

    /// Returns the first object of `kind`, or null if there is none.
    pub(crate) fn object(&self, kind: &str) -> &Value {
        let found = self.objects.iter().find(|object| object["kind"] == kind);
        found.unwrap_or(&Value::Null)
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
