//! The JSON form of a seed's result.

use serde_json::{Value, json};

use super::seed::Report;
use crate::command::Exit;
use crate::trace::Trace;
use crate::verdict::Finding;

impl Report {
    pub(crate) fn json(&self) -> Value {
        let outcome = &self.outcome;
        let needs = self.shrunk.as_ref().filter(|it| it.is_confirmed).map(|_| {
            let faults = self.needed_faults();
            faults.iter().map(ToString::to_string).collect::<Vec<_>>()
        });
        let exercised = outcome
            .exercised
            .iter()
            .filter(|(_, is_exercised)| *is_exercised);
        json!({
            "seed": self.plan.seed,
            "result": if outcome.has_failed() { "fail" } else { "pass" },
            "exit": outcome.exit.to_string(),
            "exit_status": match outcome.exit {
                Exit::Status(code) => Some(code),
                _ => None,
            },
            "requests": outcome.trace.calls.len(),
            "startup_ms": outcome.startup.as_millis() as u64,
            "duration_ms": outcome.trace.end.as_millis() as u64,
            "truncated": outcome.trace.truncated.is_some(),
            "findings": findings(&outcome.findings),
            "faults": faults(&outcome.trace),
            "exercised": exercised.map(|(it, _)| it.id()).collect::<Vec<_>>(),
            "restarts": outcome.restarts,
            "needs": needs,
            "report": self.page.as_ref().map(|path| path.to_string_lossy()),
            "reproduce": self.reproduce,
        })
    }
}

pub(crate) fn findings(findings: &[Finding]) -> Value {
    let encode = |finding: &Finding| {
        json!({
            "verdict": finding.verdict.id(),
            "severity": finding.severity.name(),
            "message": finding.message,
            "at_ms": finding.at.as_millis() as u64,
        })
    };
    findings.iter().map(encode).collect()
}

pub(crate) fn faults(trace: &Trace) -> Value {
    let faults = trace.faults.iter().map(|it| {
        json!({
            "kind": it.fault.kind.name(),
            "description": it.fault.to_string(),
            "member": format!("m{}", it.member + 1),
            "began_ms": it.began.as_millis() as u64,
            "ended_ms": it.ended.map(|time| time.as_millis() as u64),
            "error": it.error,
        })
    });
    faults.collect()
}
