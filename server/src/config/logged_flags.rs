//! Flag values that are kept only for the startup log line. These flags either have no effect in
//! Quorate or are stored elsewhere in `Config` in parsed form.

use std::collections::BTreeMap;

use quorate_etcd_cli::go::duration;
use serde_json::Value as Json;

use super::settings::{Settings, Value};

const LOGGED_FLAGS: [&str; 20] = [
    "auto-compaction-mode",
    "backup-image-interval",
    "backup-retention",
    "discovery-cacert",
    "discovery-cert",
    "discovery-dial-timeout",
    "discovery-endpoints",
    "discovery-insecure-skip-tls-verify",
    "discovery-insecure-transport",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
    "discovery-key",
    "discovery-request-timeout",
    "discovery-token",
    "discovery-user",
    "downgrade-check-time",
    "max-snapshots",
    "max-wals",
    "snapshot-catchup-entries",
    "snapshot-count",
];

/// Returns the configured or default values of the flags that are logged at startup, as JSON.
pub(super) fn values(settings: &Settings) -> BTreeMap<&'static str, Json> {
    BTreeMap::from(LOGGED_FLAGS.map(|flag| (flag, json(settings.value(flag)))))
}

/// Converts a flag value to the JSON form that etcd logs.
fn json(value: Value) -> Json {
    match value {
        Value::Text(text) => text.into(),
        Value::Bool(value) => value.into(),
        Value::Unsigned(number) => number.into(),
        Value::Duration(nanoseconds) => duration::format_nanos(nanoseconds).into(),
        Value::List(texts) => texts.join(",").into(),
        other => panic!("no logged flag has this value type: {other:?}"),
    }
}
