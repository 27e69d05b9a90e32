//! Histories for Porcupine, the checker of the Go world: a JSON array of its operations.
//!
//! Each operation is a transaction, as in [`Operation`], with the fields that the lines of a history have. `Metadata` is
//! the group of keys that it belongs to: groups can be judged apart. What was not answered has no `Output` and returns
//! after everything else. `sim/porcupine` has the model that goes with it.

use serde_json::{Value, json};

use super::compile::Compiled;
use super::lines::{response_to_json, txn_to_json};
use super::{History, HistoryError};

/// A history as Porcupine's operations, or what makes no sense in it.
pub fn write_porcupine(history: &History) -> Result<String, HistoryError> {
    let compiled = Compiled::new(history)?;
    let times = history.0.iter().map(|operation| {
        let response = operation.answer.as_ref();
        response.map_or(operation.began_ns, |response| response.ended_ns)
    });
    let after_all = times.max().unwrap_or(0) + 1;
    let completed = compiled.completed.iter().map(|it| &it.request);
    let indeterminate = compiled.indeterminate.iter().map(|it| &it.request);
    // Unanswered reads are among neither of them.
    let mut request: Vec<_> = completed.chain(indeterminate).collect();
    request.sort_by_key(|request| request.operation);
    let operations = request.into_iter().filter_map(|request| {
        let key = request.key_ranges().find(|keys| !keys.is_empty())?.start;
        let operation = &history.0[request.operation];
        let response = operation.answer.as_ref();
        Some(json!({
            "ClientId": operation.client,
            "Call": operation.began_ns,
            "Return": response.map_or(after_all, |response| response.ended_ns),
            "Input": txn_to_json(operation),
            "Output": response.map(response_to_json),
            "Metadata": compiled.group_of[key as usize],
        }))
    });
    Ok(Value::Array(operations.collect()).to_string())
}
