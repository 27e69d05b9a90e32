//! Completed operations for tests. Each takes 5 ns.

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

pub(crate) fn put(began_ns: u64, key: &str, value: &str, revision: i64) -> Operation {
    let put = Operation::put(0, began_ns, key, value);
    put.with_response(began_ns + 5, revision, vec![StepResult::Put])
}

/// Returns a read at `revision` that found `key` with this `(value, mod revision)`.
pub(crate) fn read(began_ns: u64, key: &str, found: (&str, i64), revision: i64) -> Operation {
    let results = vec![got(&[(key, found.0, found.1)])];
    Operation::get(1, began_ns, key).with_response(began_ns + 5, revision, results)
}

/// Returns a read at `revision` that did not find `key`.
pub(crate) fn read_absent(began_ns: u64, key: &str, revision: i64) -> Operation {
    Operation::get(1, began_ns, key).with_response(began_ns + 5, revision, vec![got(&[])])
}
