//! Builders of completed operations for tests. Each operation ends 5 ns after it starts.

use super::{KeyValue, Operation, StepResult};

/// Returns the result of a read that found each `(key, value, mod revision)`.
pub(crate) fn got(kvs: &[(&str, &str, i64)]) -> StepResult {
    let kvs = kvs.iter().map(|&(key, value, mod_revision)| KeyValue {
        key: key.to_owned(),
        value: value.to_owned(),
        mod_revision,
    });
    StepResult::Got(kvs.collect())
}

pub(crate) fn put(start_ns: u64, key: &str, value: &str, revision: i64) -> Operation {
    let put = Operation::put(0, start_ns, key, value);
    put.with_response(start_ns + 5, revision, vec![StepResult::Put])
}

/// Returns a read of `key` that was served at `revision`. `found` holds the value and the mod
/// revision that the read returned.
pub(crate) fn read(start_ns: u64, key: &str, found: (&str, i64), revision: i64) -> Operation {
    let results = vec![got(&[(key, found.0, found.1)])];
    Operation::get(1, start_ns, key).with_response(start_ns + 5, revision, results)
}

/// Returns a read at `revision` that did not find `key`.
pub(crate) fn read_absent(start_ns: u64, key: &str, revision: i64) -> Operation {
    Operation::get(1, start_ns, key).with_response(start_ns + 5, revision, vec![got(&[])])
}
