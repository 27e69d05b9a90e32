//! Turns the JSON result of a failed run into the simulator's common failure report.

use std::fmt;
use std::time::{Duration, Instant};

use quorate_sim::engine::run::Failure;
use quorate_sim::runtime::record::Record;
use quorate_sim_search::{Report, Trial, minimize};
use serde_json::Value;

use crate::analysis::PROPERTIES;
use crate::child::Case;

/// Evidence can quote values of many kilobytes. The JSON result has all of it.
const EVIDENCE_CHARS_MAX: usize = 600;

/// The report of one failed run.
pub(crate) struct FailureReport {
    headline: Report,
    /// The faults and the last events, which a run that has panicked or aborted lacks.
    details: Option<String>,
}

impl fmt::Display for FailureReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.headline)?;
        self.details
            .iter()
            .try_for_each(|it| write!(f, "\n\n{}", it.trim_end()))
    }
}

pub(crate) fn report(case: &Case, result: &Value) -> FailureReport {
    let text = |name: &str| result[name].as_str().unwrap_or_default().to_owned();
    let failure = Failure::new(text("property"), text("detail"));
    let own = PROPERTIES.iter().find(|it| it.0 == failure.checker);
    let anomaly = result["anomaly"].as_str().or(own.map(|it| it.1));
    let evidence = Record::default().simplify(&failure.message);
    let mut headline = Report::new(
        format!(
            "server tier, {}",
            case.scenario.as_deref().unwrap_or("random")
        ),
        anomaly.unwrap_or(failure.anomaly()),
        evidence
            .chars()
            .take(EVIDENCE_CHARS_MAX)
            .collect::<String>(),
        format!("cargo sim-server repro {}", case.arguments().join(" ")),
    );
    if let Some(hint) = result["analysis"]["hint"].as_str() {
        headline = headline.hint(hint);
    } else if failure.checker == "panic" {
        // The message starts with the panic's location.
        headline = headline.hint(failure.message.lines().next().unwrap_or_default());
    }
    FailureReport {
        headline: headline.field("Property", &failure.checker),
        details: result["analysis"]["details"].as_str().map(str::to_owned),
    }
}

/// Returns the plan index and the description of each fault that a run has injected.
pub(crate) fn injected(result: &Value) -> serde_json::Result<Vec<(usize, String)>> {
    serde_json::from_value(result["injected"].clone())
}

/// Reports the failure after removing as many planned faults as `time_limit` allows.
pub(crate) fn shrink(case: &Case, result: &Value, time_limit: Duration) -> FailureReport {
    let Ok(original) = injected(result) else {
        return report(case, result);
    };
    let (deadline, mut smallest) = (Instant::now() + time_limit, (case.clone(), result.clone()));
    let planned = result["planned"].as_u64().unwrap_or_default() as usize;
    let minimized = minimize(original.iter().map(|it| it.0).collect(), |kept| {
        if Instant::now() >= deadline {
            return Trial::Stopped;
        }
        let trial = Case {
            without: (0..planned).filter(|it| !kept.contains(it)).collect(),
            ..case.clone()
        };
        let outcome = trial.run_in_child();
        if outcome["property"] != result["property"] {
            return Trial::Passes;
        }
        smallest = (trial, outcome);
        Trial::Fails(
            injected(&smallest.1)
                .iter()
                .flatten()
                .map(|it| it.0)
                .collect(),
        )
    });
    let remaining = injected(&smallest.1).unwrap_or_default();
    let name = |number: &usize| {
        remaining
            .iter()
            .filter(|it| it.0 == *number)
            .map(|it| &*it.1)
            .collect()
    };
    let mut faults = minimized.describe(name);
    // These faults can occur without being planned.
    for kind in [
        "failed-transfer",
        "failed-checkpoint-sync",
        "failed-backup-request",
        "power-loss-all",
    ] {
        if !smallest.1["faults"][kind].is_null() && !faults.contains(kind) {
            faults += &format!(". Not tested: {kind}");
        }
    }
    let mut shrunk = report(&smallest.0, &smallest.1);
    shrunk.headline = shrunk.headline.faults(faults);
    shrunk
}
