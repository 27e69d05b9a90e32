//! The parts of a failure report that need the state of the run.

use quorate_sim::engine::check::{Property, Violation};
use quorate_sim::runtime::record::Record;
use quorate_sim_search::Details;
use quorate_sim_search::output::printable;
use serde_json::{Value, json};

use crate::world::World;

/// The anomaly and the rule of each property that only socket-based tiers check.
#[rustfmt::skip]
pub(crate) const PROPERTIES: &[(&str, &str, &str)] = &[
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

/// Returns the "Where to look" line and the details, as JSON for the parent process.
pub(crate) fn analyze(world: &World, violation: &Violation) -> Value {
    let at_ns = world.violated_ns.unwrap_or_default();
    let event = world.timeline.number_at(at_ns);
    let seconds = at_ns as f64 / 1e9;
    let hint = match world.subject.suspects(violation.property()) {
        Some((work, modules)) => format!(
            "event {event} at {seconds:.3} s, {work} (inferred from the symptom): {}",
            modules.join(" or ")
        ),
        None => format!("event {event} at {seconds:.3} s; the module is unknown"),
    };
    let own = PROPERTIES.iter().find(|it| it.0 == violation.property());
    let shared = Property::find(violation.property()).map(Property::description);
    let details = Details {
        rule: own
            .map(|it| it.2)
            .or(shared)
            .unwrap_or(violation.property())
            .to_owned(),
        evidence: Record::default().simplify(&violation.detail),
        detected: Some((event, at_ns)),
        faults: world
            .timeline
            .faults
            .iter()
            .map(|it| it.1.clone())
            .collect(),
        events: world.timeline.recent(event, world.subject.client),
    };
    json!({"hint": hint, "details": printable_lines(&details.to_string())})
}

/// Keys and values are arbitrary bytes, which must not control the terminal.
fn printable_lines(text: &str) -> String {
    text.lines().map(printable).collect::<Vec<_>>().join("\n")
}
