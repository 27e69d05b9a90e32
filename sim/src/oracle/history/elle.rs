//! Exports a history for Elle, Jepsen's transactional consistency checker, as an EDN vector of
//! `rw-register` transactions.
//!
//! Elle supports only reads and writes of unique values, so other operations are translated:
//!
//! - A delete becomes a write of a unique value that is never read.
//! - A read of an absent key becomes a read of `nil` if no delete can have preceded it, and is
//!   omitted otherwise.
//! - A successful mod revision comparison becomes a read of the value at that revision, if the
//!   history reveals that value.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{CompareCondition, History, Keys, Operation, OperationResponse, Step, StepResult};

/// The amount added to a client's Elle process ID after each operation without a response. Elle
/// treats a process as crashed after such an operation, so the client must continue under a new ID.
const PROCESS_ID_STRIDE: u64 = 100_000;

/// Formats a client history as input for Elle, Jepsen's consistency checker. The result is a vector
/// of operations in EDN, Clojure's data format.
pub fn write_elle(history: &History) -> String {
    let key_index = KeyIndex::of(history);
    let mut events = Vec::new();
    for (number, operation) in history.0.iter().enumerate() {
        let invoked = key_index.micro_operations(number, operation, None);
        if invoked.is_empty() {
            continue;
        }
        events.push((operation.began_ns, 0, number, ":invoke", invoked.clone()));
        // An operation without a response can take effect at any later time, so put its completion
        // at the end of the history. `:info` is Elle's type for an unknown outcome.
        events.push(match &operation.answer {
            None => (u64::MAX, 1, number, ":info", invoked),
            Some(response) => {
                let micro_ops = key_index.micro_operations(number, operation, Some(response));
                match micro_ops.is_empty() {
                    true => (response.ended_ns, 1, number, ":fail", invoked),
                    false => (response.ended_ns, 1, number, ":ok", micro_ops),
                }
            }
        });
    }
    // On equal timestamps, sort invocations first, so that the operations count as concurrent.
    events.sort_by_key(|(at_ns, tiebreak, number, ..)| (*at_ns, *tiebreak, *number));
    let processes = processes(history);
    let last = events.iter().map(|event| event.0);
    let last = last.filter(|at_ns| *at_ns < u64::MAX).max().unwrap_or(0);
    let lines = events.iter().enumerate().map(|(index, event)| {
        let (at_ns, _, number, kind, operations) = event;
        format!(
            "{{:index {index} :time {} :process {} :type {kind} :f :txn :value [{}]}}",
            at_ns.min(&last),
            processes[*number],
            operations.join(" ")
        )
    });
    format!("[{}]\n", lines.collect::<Vec<_>>().join("\n "))
}

/// Returns, for each operation, the process ID to report to Elle, Jepsen's consistency checker.
/// Elle treats a process as crashed after an operation without a response, so the client then
/// continues under a new ID.
fn processes(history: &History) -> Vec<u64> {
    let mut by_start: Vec<_> = (0..history.0.len()).collect();
    by_start.sort_by_key(|number| history.0[*number].began_ns);
    let mut indeterminate_count: BTreeMap<u64, u64> = BTreeMap::new();
    let mut processes = vec![0; by_start.len()];
    for number in by_start {
        let operation = &history.0[number];
        let indeterminate_count = indeterminate_count.entry(operation.client).or_default();
        processes[number] = operation.client + *indeterminate_count * PROCESS_ID_STRIDE;
        *indeterminate_count += u64::from(operation.answer.is_none());
    }
    processes
}

/// Per-key information collected from the whole history.
#[derive(Default)]
struct KeyIndex<'a> {
    keys: BTreeSet<&'a str>,
    /// The values that were read or written, keyed by (key, mod revision).
    values: BTreeMap<(&'a str, i64), &'a str>,
    /// For each key, the start time of the earliest operation that may have deleted it.
    first_delete_ns: BTreeMap<&'a str, u64>,
}

impl<'a> KeyIndex<'a> {
    fn of(history: &'a History) -> Self {
        let mut index = Self::default();
        for operation in &history.0 {
            index.keys.extend(operation.steps().map(Step::key));
            let Some(response) = &operation.answer else {
                continue;
            };
            let steps = operation.branch(response.succeeded);
            for (step, found) in steps.iter().zip(&response.results) {
                match (step, found) {
                    (Step::Put { key, value }, _) => {
                        index.values.insert((key, response.revision), value);
                    }
                    (_, StepResult::Got(kvs)) => {
                        index.keys.extend(kvs.iter().map(|kv| kv.key.as_str()));
                        let values = kvs.iter();
                        let values = values.map(|kv| ((&*kv.key, kv.mod_revision), &*kv.value));
                        index.values.extend(values);
                    }
                    _ => {}
                }
            }
        }
        for operation in &history.0 {
            for step in operation.steps() {
                let Step::Delete(keys) = step else { continue };
                let deleted: Vec<_> = index.keys_in(keys).collect();
                for key in deleted {
                    let first = index.first_delete_ns.entry(key).or_insert(u64::MAX);
                    *first = (*first).min(operation.began_ns);
                }
            }
        }
        index
    }

    fn keys_in(&self, keys: &'a Keys) -> impl Iterator<Item = &'a str> {
        let is_in = |key: &&str| match keys.range_end.as_deref() {
            None => *key == keys.key,
            Some("\0") => **key >= *keys.key,
            Some(end) => **key >= *keys.key && **key < *end,
        };
        self.keys.iter().copied().filter(is_in)
    }

    /// Returns an operation's reads and writes as Elle micro-operations, such as `[:r "k" nil]`.
    /// Elle lists each operation twice: pass `None` as `response` for its invocation, and the
    /// response for its completion.
    fn micro_operations(
        &self,
        number: usize,
        operation: &'a Operation,
        response: Option<&OperationResponse>,
    ) -> Vec<String> {
        let read = |key: &str, value: Option<&str>| {
            let value = value.map_or_else(|| "nil".to_owned(), edn_string);
            format!("[:r {} {value}]", edn_string(key))
        };
        let mut micro_ops = Vec::new();
        for compare in &operation.compares {
            let CompareCondition::ModRevision(revision) = &compare.is else {
                continue;
            };
            let value_read = self.values.get(&(compare.key.as_str(), *revision));
            if response.is_none_or(|response| response.succeeded) && value_read.is_some() {
                let value_read = value_read.filter(|_| response.is_some());
                micro_ops.push(read(&compare.key, value_read.copied()));
            }
        }
        let steps = operation.branch(response.is_none_or(|it| it.succeeded));
        for (step_index, step) in steps.iter().enumerate() {
            match step {
                Step::Put { key, value } => {
                    micro_ops.push(format!("[:w {} {}]", edn_string(key), edn_string(value)));
                }
                Step::Delete(keys) => micro_ops.extend(self.keys_in(keys).map(|key| {
                    let tombstone = format!("deleted by {number}.{step_index}");
                    format!("[:w {} {}]", edn_string(key), edn_string(&tombstone))
                })),
                Step::Get(keys) => {
                    let found = response.and_then(|response| response.results.get(step_index));
                    for key in self.keys_in(keys) {
                        let Some(StepResult::Got(kvs)) = found else {
                            micro_ops.push(read(key, None));
                            continue;
                        };
                        let value = kvs.iter().find(|kv| kv.key == key);
                        let deleted = self.first_delete_ns.get(key);
                        let ended_ns = response.map_or(0, |response| response.ended_ns);
                        if value.is_some() || deleted.is_none_or(|start_ns| *start_ns > ended_ns) {
                            micro_ops.push(read(key, value.map(|kv| &*kv.value)));
                        }
                    }
                }
            }
        }
        micro_ops
    }
}

/// Quotes a string for EDN, which uses the same escapes as JSON.
fn edn_string(text: &str) -> String {
    Value::from(text).to_string()
}
