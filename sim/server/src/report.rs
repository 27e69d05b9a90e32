//! Turns the JSON result of a failed run into the simulator's common failure report.

use std::fmt;
use std::time::{Duration, Instant};

use quorate_sim::check::{Property, Violation};
use quorate_sim::internal::run::Failure;
use quorate_sim::record::Record;
use quorate_sim_search::output::printable;
use quorate_sim_search::{Details, Report, Trial, minimize};
use serde_json::{Value, json};

use crate::child::Case;
use crate::world::World;

/// The anomaly and the rule of each property that only socket-based tiers check.
#[rustfmt::skip]
const PROPERTIES: &[(&str, &str, &str)] = &[
    ("converge.released", "Resource leak", "A member holds nothing for clients that are gone."),
    ("election.fenced", "Write by a former election leader", "Only an election's leader changes its value."),
    ("lease.not-early", "Early lease expiry", "A lease lasts for its TTL after each renewal."),
    ("majority.election", "No leader despite a healthy majority", "A healthy majority elects a leader."),
    ("majority.lease", "Renewed lease expired", "A renewed lease survives while a majority is healthy."),
    ("member.exit", "Unexpected exit", "A member exits only for a fault, a signal or its removal."),
    ("member.ready", "Ready without a quorum", "A member is ready only with a quorum."),
    ("members.listed", "Wrong member list", "A linearizable member list has every applied change."),
    ("memory.released", "Needless NOSPACE alarm", "A member evicts values before it raises NOSPACE."),
    ("process", "Hang or abort", "A run ends with a result."),
    ("refusal.true", "False refusal", "An error that depends on the data is true."),
    ("wait.ends", "Hang", "Every wait ends soon after the last condition that explains it."),
    ("watch.survives", "Watch ended without cause", "A member ends a watch only for a cause."),
    ("write.not-sent", "Failed write took effect", "A write that was not sent has no effect."),
    ("write.once", "Duplicate write", "A write commits at most once."),
    ("write.refused", "Refused write took effect", "A refused write has no effect."),
];

/// Evidence can quote values of many kilobytes. The JSON result has all of it.
const EVIDENCE_CHARS_MAX: usize = 600;

/// The report of one failed run.
pub(crate) struct FailureReport {
    headline: Report,
    /// The [`Details`], which a run that has panicked or aborted lacks.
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

/// Returns the parts of a report that need the state of the run, as JSON for the parent process.
pub(crate) fn analyze(world: &World, violation: &Violation) -> Value {
    let at_ns = world.violated_ns.unwrap_or_default();
    let event = world.timeline.number_at(at_ns);
    let seconds = at_ns as f64 / 1e9;
    let hint = match world.subject.suspects(violation.property) {
        Some((work, modules)) => format!(
            "event {event} at {seconds:.3} s, {work} (inferred from the symptom): {}",
            modules.join(" or ")
        ),
        None => format!("event {event} at {seconds:.3} s; the module is unknown"),
    };
    let own = PROPERTIES.iter().find(|it| it.0 == violation.property);
    let shared = Property::find(violation.property).map(Property::description);
    let details = Details {
        rule: own
            .map(|it| it.2)
            .or(shared)
            .unwrap_or(violation.property)
            .to_owned(),
        evidence: Record::default().simplify(&violation.detail),
        detected: Some((event, at_ns)),
        faults: world.timeline.faults(),
        events: world.timeline.recent(event, world.subject.client),
    };
    json!({"hint": hint, "details": printable_lines(&details.to_string())})
}

/// Keys and values are arbitrary bytes, which must not control the terminal.
fn printable_lines(text: &str) -> String {
    text.lines().map(printable).collect::<Vec<_>>().join("\n")
}

pub(crate) fn report(case: &Case, result: &Value) -> FailureReport {
    let text = |name: &str| result[name].as_str().unwrap_or_default().to_owned();
    let failure = Failure::new(text("property"), text("detail"));
    let own = PROPERTIES.iter().find(|it| it.0 == failure.checker);
    let anomaly = result["anomaly"].as_str().or(own.map(|it| it.1));
    let evidence = Record::default().simplify(&failure.message);
    let mut headline = Report::new(
        format!("madsim, {}", case.scenario.as_deref().unwrap_or("random")),
        anomaly.unwrap_or(failure.anomaly()),
        evidence
            .chars()
            .take(EVIDENCE_CHARS_MAX)
            .collect::<String>(),
        format!("cargo sim-shell repro {}", case.arguments().join(" ")),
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
