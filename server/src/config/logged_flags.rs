//! Settings that a member only speaks of when it starts: those that change nothing here, and those whose meaning is
//! kept elsewhere in another shape.
//!
//! Owns their values as they stand in the log. Never looked at for anything else.

use std::collections::BTreeMap;

use quorate_etcd_cli::go::duration;
use serde_json::Value as Json;

use super::settings::{Settings, Value};

/// The flags.
const LOGGED_FLAGS: [&str; 18] = [
    "auto-compaction-mode",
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

/// What was asked for, or the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedFlags(BTreeMap<&'static str, Json>);

impl LoggedFlags {
    pub(super) fn new(settings: &Settings) -> Self {
        let values = LOGGED_FLAGS
            .into_iter()
            .map(|flag| (flag, json(settings.value(flag))));
        Self(values.collect())
    }

    /// The value of `--flag`.
    ///
    /// # Panics
    /// When this flag is none of them.
    pub fn get(&self, flag: &str) -> Json {
        self.0[flag].clone()
    }
}

/// As etcd logs such a value.
fn json(value: Value) -> Json {
    match value {
        Value::Text(text) => text.into(),
        Value::Bool(value) => value.into(),
        Value::Unsigned(number) => number.into(),
        Value::Duration(nanoseconds) => duration::format_nanos(nanoseconds).into(),
        Value::List(texts) => texts.join(",").into(),
        other => panic!("no such flag is announced: {other:?}"),
    }
}
