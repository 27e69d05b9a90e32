//! Reads and writes histories as JSON Lines, one operation per line. See
//! `docs/simulation/testing-your-code.md` for the format.

use std::fmt;
use std::io::BufRead;

use serde_json::{Map, Value, json};

use super::{
    Compare, CompareCondition, History, KeyValue, Keys, Operation, OperationResponse, Step,
    StepResult,
};

/// An error in one line of a history file.
#[derive(Debug)]
pub struct LineError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the error.
    pub reason: String,
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason)
    }
}

/// Parses a history, skipping empty lines. Also returns the line number of each operation.
pub fn read_lines(input: impl BufRead) -> Result<(History, Vec<usize>), LineError> {
    let (mut operations, mut lines) = (Vec::new(), Vec::new());
    for (line, text) in (1..).zip(input.lines()) {
        let fail = |reason: String| LineError { line, reason };
        let text = text.map_err(|error| fail(error.to_string()))?;
        if text.trim().is_empty() {
            continue;
        }
        let value: Value = serde_json::from_str(&text).map_err(|error| fail(error.to_string()))?;
        let fields = Fields::of(&value, "the line").map_err(fail)?;
        operations.push(parse_operation(fields).map_err(fail)?);
        lines.push(line);
    }
    Ok((History(operations), lines))
}

/// Formats an operation as one line of JSON, without a trailing newline.
pub fn write_line(operation: &Operation) -> String {
    let mut line = json!({"client": operation.client, "began_ns": operation.began_ns});
    let is_plain = operation.compares.is_empty() && operation.failure.is_empty();
    let (name, request) = match &operation.success[..] {
        [step] if is_plain => step_to_json(step),
        _ => ("txn", txn_to_json(operation)),
    };
    line[name] = request;
    if let Some(response) = &operation.answer {
        line["ended_ns"] = json!(response.ended_ns);
        line["revision"] = json!(response.revision);
        match &response.results[..] {
            [found] if name != "txn" => {
                for (name, value) in result_to_json(found) {
                    line[name] = value;
                }
            }
            results => {
                line["succeeded"] = json!(response.succeeded);
                line["results"] = results.iter().map(result_to_json).collect();
            }
        }
    }
    line.to_string()
}

/// Encodes an operation's request as a JSON transaction.
pub(super) fn txn_to_json(operation: &Operation) -> Value {
    let compares = operation.compares.iter().map(|compare| match &compare.is {
        CompareCondition::ModRevision(revision) => {
            json!({"key": compare.key, "mod_revision": revision})
        }
        CompareCondition::Value(value) => json!({"key": compare.key, "value": value}),
    });
    let steps = |steps: &[Step]| -> Vec<_> {
        let one = |step| {
            let (name, value) = step_to_json(step);
            json!({name: value})
        };
        steps.iter().map(one).collect()
    };
    json!({
        "compare": compares.collect::<Vec<_>>(),
        "success": steps(&operation.success),
        "failure": steps(&operation.failure),
    })
}

/// Encodes an operation's response as JSON. Every response is written in the form of a transaction
/// result.
pub(super) fn response_to_json(response: &OperationResponse) -> Value {
    let results = response.results.iter().map(result_to_json);
    json!({
        "revision": response.revision,
        "succeeded": response.succeeded,
        "results": results.collect::<Vec<_>>(),
    })
}

fn step_to_json(step: &Step) -> (&'static str, Value) {
    let keys = |keys: &Keys| match &keys.range_end {
        None => json!({"key": keys.key}),
        Some(end) => json!({"key": keys.key, "range_end": end}),
    };
    match step {
        Step::Put { key, value } => ("put", json!({"key": key, "value": value})),
        Step::Get(target) => ("get", keys(target)),
        Step::Delete(target) => ("delete", keys(target)),
    }
}

fn result_to_json(found: &StepResult) -> Map<String, Value> {
    let (name, value) = match found {
        StepResult::Put => return Map::new(),
        StepResult::Deleted(count) => ("deleted", json!(count)),
        StepResult::Got(kvs) => {
            let kvs = kvs.iter().map(
                |kv| json!({"key": kv.key, "value": kv.value, "mod_revision": kv.mod_revision}),
            );
            ("kvs", kvs.collect())
        }
    };
    Map::from_iter([(name.to_owned(), value)])
}

/// Reads the fields of a JSON object, and tracks which were read so that unknown fields can be
/// rejected.
struct Fields<'a> {
    context: &'a str,
    object: &'a Map<String, Value>,
    taken: Vec<&'a str>,
}

impl<'a> Fields<'a> {
    fn of(value: &'a Value, context: &'a str) -> Result<Self, String> {
        let object = value.as_object();
        Ok(Self {
            context,
            object: object.ok_or_else(|| format!("{context} must be an object"))?,
            taken: Vec::new(),
        })
    }

    fn take(&mut self, name: &'a str) -> Option<&'a Value> {
        self.taken.push(name);
        self.object.get(name).filter(|value| !value.is_null())
    }

    fn require<T>(
        &mut self,
        name: &'a str,
        kind: &str,
        read: impl Fn(&'a Value) -> Option<T>,
    ) -> Result<T, String> {
        let context = self.context;
        let value = self.take(name);
        let value = value.ok_or_else(|| format!("{context} is missing the field {name:?}"))?;
        read(value).ok_or_else(|| format!("the field {name:?} in {context} must be {kind}"))
    }

    fn text(&mut self, name: &'a str) -> Result<String, String> {
        self.require(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    fn time(&mut self, name: &'a str) -> Result<u64, String> {
        self.require(name, "a number of nanoseconds", Value::as_u64)
    }

    fn number(&mut self, name: &'a str) -> Result<i64, String> {
        self.require(name, "a number", Value::as_i64)
    }

    fn list(&mut self, name: &'a str) -> Result<&'a [Value], String> {
        self.require(name, "a list", |value| value.as_array().map(Vec::as_slice))
    }

    fn finish(self) -> Result<(), String> {
        let mut names = self.object.keys().map(String::as_str);
        match names.find(|name| !self.taken.contains(name)) {
            Some(name) => Err(format!("{} has an unknown field {name:?}", self.context)),
            None => Ok(()),
        }
    }
}

fn parse_operation(mut fields: Fields<'_>) -> Result<Operation, String> {
    let client = match fields.take("client") {
        None => 0,
        Some(value) => value.as_u64().ok_or("\"client\" must be a number")?,
    };
    let start_ns = fields.time("began_ns")?;
    let plain = parse_step(&mut fields)?;
    let txn = fields.take("txn");
    let request = match (plain, txn) {
        (Some(step), None) => Operation::of(client, start_ns, step),
        (None, Some(txn)) => Operation {
            client,
            began_ns: start_ns,
            ..parse_txn(txn)?
        },
        _ => return Err("the line must have one of put, get, delete and txn".to_owned()),
    };
    let response = match fields.take("ended_ns") {
        None => None,
        Some(_) if txn.is_some() => {
            let succeeded = fields.require("succeeded", "true or false", Value::as_bool)?;
            let chosen = request.branch(succeeded);
            let results = fields.list("results")?;
            if results.len() != chosen.len() {
                let (results, steps) = (results.len(), chosen.len());
                return Err(format!(
                    "expected one result per step ({steps}), found {results}"
                ));
            }
            let results = chosen.iter().zip(results).map(|(step, result)| {
                let mut result = Fields::of(result, "a result")?;
                let found = parse_result(step, &mut result)?;
                result.finish()?;
                Ok(found)
            });
            let results = results.collect::<Result<Vec<_>, String>>()?;
            Some(parse_response(&mut fields, succeeded, results)?)
        }
        Some(_) => {
            let results = vec![parse_result(&request.success[0], &mut fields)?];
            Some(parse_response(&mut fields, true, results)?)
        }
    };
    fields.finish()?;
    Ok(Operation {
        answer: response,
        ..request
    })
}

fn parse_response(
    fields: &mut Fields<'_>,
    succeeded: bool,
    results: Vec<StepResult>,
) -> Result<OperationResponse, String> {
    Ok(OperationResponse {
        ended_ns: fields.time("ended_ns")?,
        revision: fields.number("revision")?,
        succeeded,
        results,
    })
}

fn parse_result(step: &Step, fields: &mut Fields<'_>) -> Result<StepResult, String> {
    Ok(match step {
        Step::Put { .. } => StepResult::Put,
        Step::Delete(_) => StepResult::Deleted(fields.number("deleted")?),
        Step::Get(_) => {
            let kvs = fields.list("kvs")?.iter().map(|kv| {
                let mut kv = Fields::of(kv, "an item of \"kvs\"")?;
                let read = KeyValue {
                    key: kv.text("key")?,
                    value: kv.text("value")?,
                    mod_revision: kv.number("mod_revision")?,
                };
                kv.finish()?;
                Ok(read)
            });
            StepResult::Got(kvs.collect::<Result<_, String>>()?)
        }
    })
}

fn parse_txn(txn: &Value) -> Result<Operation, String> {
    let mut txn = Fields::of(txn, "\"txn\"")?;
    let compares = txn.list("compare")?.iter().map(|compare| {
        let mut compare = Fields::of(compare, "an item of \"compare\"")?;
        let key = compare.text("key")?;
        let is = if compare.object.contains_key("value") {
            CompareCondition::Value(compare.text("value")?)
        } else {
            CompareCondition::ModRevision(compare.number("mod_revision")?)
        };
        compare.finish()?;
        Ok(Compare { key, is })
    });
    let compares = compares.collect::<Result<_, String>>()?;
    let success = parse_steps(txn.list("success")?)?;
    let failure = parse_steps(txn.list("failure")?)?;
    txn.finish()?;
    Ok(Operation {
        client: 0,
        began_ns: 0,
        compares,
        success,
        failure,
        answer: None,
    })
}

fn parse_steps(list: &[Value]) -> Result<Vec<Step>, String> {
    let one = |value| {
        let mut fields = Fields::of(value, "a step")?;
        let step = parse_step(&mut fields)?;
        fields.finish()?;
        step.ok_or_else(|| "a step must have one of put, get and delete".to_owned())
    };
    list.iter().map(one).collect()
}

fn parse_step(fields: &mut Fields<'_>) -> Result<Option<Step>, String> {
    let mut found = None;
    for name in ["put", "get", "delete"] {
        let Some(value) = fields.take(name) else {
            continue;
        };
        if found.is_some() {
            return Err("only one of put, get and delete is allowed".to_owned());
        }
        let mut fields = Fields::of(value, "the step")?;
        let key = fields.text("key")?;
        found = Some(if name == "put" {
            let value = fields.text("value")?;
            Step::Put { key, value }
        } else {
            let has_end = fields.object.contains_key("range_end");
            let range_end = has_end.then(|| fields.text("range_end")).transpose()?;
            let keys = Keys { key, range_end };
            if name == "get" {
                Step::Get(keys)
            } else {
                Step::Delete(keys)
            }
        });
        fields.finish()?;
    }
    Ok(found)
}
