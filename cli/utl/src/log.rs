//! Writes log lines to stderr in the format of etcdutl (zap's console encoding).

use std::panic::Location;

/// Logs one line with the time, level, caller's location, message and fields. Field values must
/// already be encoded as JSON.
#[track_caller]
pub(crate) fn line(level: &str, message: &str, fields: &[(&str, String)]) {
    let caller = Location::caller();
    let mut parts = caller.file().rsplit('/');
    let file = parts.next().unwrap_or_default();
    let directory = parts.next().unwrap_or_default();
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ");
    let line = caller.line();
    let mut text = format!("{now}\t{level}\t{directory}/{file}:{line}\t{message}");
    if !fields.is_empty() {
        let fields: Vec<String> = fields
            .iter()
            .map(|(name, value)| format!("\"{name}\": {value}"))
            .collect();
        text += &format!("\t{{{}}}", fields.join(", "));
    }
    eprintln!("{text}");
}

/// Encodes a string as JSON, for use as a field value.
pub(crate) fn json_string(value: impl AsRef<str>) -> String {
    serde_json::to_string(value.as_ref()).expect("serializing a string cannot fail")
}
