//! Exports a history for Porcupine, a linearizability checker written in Go, as a JSON array of
//! operations.
//!
//! Each [`Operation`](super::Operation) becomes a transaction with the same fields as in the
//! history's JSON Lines format. An operation without a response has no `Output`, and its return
//! time is later than that of every completed operation.
//!
//! Keys are partitioned into groups so that no operation spans two groups, which lets Porcupine
//! check each group separately. An operation's `Metadata` field holds its group number.
//!
//! The matching Porcupine model is in `sim/porcupine`.

use serde_json::{Value, json};

use super::compile::Compiled;
use super::lines::{response_to_json, txn_to_json};
use super::{History, HistoryError};

/// Formats a history as Porcupine operations. Fails if an operation is malformed or two writes
/// share a revision.
pub fn write_porcupine(history: &History) -> Result<String, HistoryError> {
    let compiled = Compiled::new(history)?;
    let times = history.0.iter().map(|operation| {
        let response = operation.answer.as_ref();
        response.map_or(operation.began_ns, |response| response.ended_ns)
    });
    let after_all = times.max().unwrap_or(0) + 1;
    let completed = compiled.completed.iter().map(|it| &it.request);
    let indeterminate = compiled.indeterminate.iter().map(|it| &it.request);
    // Reads without a response are in neither `completed` nor `indeterminate`, so they are not
    // exported.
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
