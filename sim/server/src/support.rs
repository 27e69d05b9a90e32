//! Decides which faults of a plan can be applied on madsim.
//!
//! A scenario with any other fault is skipped as a whole, because it would not test what it
//! describes. A random run skips only the fault, and reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sim::case::plan::{Action, Extent, Fault, Field, Trigger, engine_only};

/// The events that can trigger a fault.
const EVENTS: [&str; 5] = [
    "checkpoint.started",
    "checkpoint.written",
    "leader.removal-requested",
    "members.changed",
    "snapshot.installed",
];

/// Returns the reason why `fault` cannot be applied, or `None` if it can.
pub(crate) fn obstacle(fault: &Fault) -> Option<&'static str> {
    match fault.action {
        _ if fault.extent != Extent::Target => Some("it hits several members at once"),
        Action::Stop => Some("only `rolling-restart` stops members gracefully here"),
        engine_only!() if !matches!(fault.action, Action::LowMemory { .. }) => {
            Some("only the core simulator implements it")
        }
        Action::Alter(_) | Action::LostWrite | Action::MisdirectedWrite | Action::LoseQuorum => {
            Some("the checkers do not model silent data loss")
        }
        Action::ClockRate(_) | Action::WallJump(_) => Some("members share one clock"),
        _ if is_observable(&fault.from) && is_observable(&fault.until) => None,
        _ => Some("its trigger is not visible outside the node"),
    }
}

/// Returns the event that `trigger` waits for and its occurrence, if the event can be observed.
pub(crate) fn event_of(trigger: &Trigger) -> Option<(&'static str, usize)> {
    match *trigger {
        Trigger::Event {
            point, occurrence, ..
        } if EVENTS.contains(&point.name) => Some((point.name, occurrence as usize)),
        _ => None,
    }
}

fn is_observable(trigger: &Trigger) -> bool {
    match trigger {
        Trigger::At(_) => true,
        Trigger::When { predicate, .. } => {
            let comparisons = predicate.comparisons.iter();
            let variables = comparisons.flat_map(|it| [it.left.shown, it.right.shown]);
            variables
                .flatten()
                .all(|(_, field)| field != Field::Compacted)
        }
        Trigger::Event { .. } => event_of(trigger).is_some(),
    }
}

/// Counts the faults of `plan` that a run with a fault phase of `safety` leaves out. Each key has
/// the form `reason: kind`.
pub(crate) fn skipped(plan: &[Fault], safety: Duration) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for fault in plan {
        let is_late = matches!(fault.from, Trigger::At(ns) if Duration::from_nanos(ns) >= safety);
        if let Some(reason) = obstacle(fault).or(is_late.then_some("the run ends earlier")) {
            let key = format!("{reason}: {}", fault.action.name());
            *counts.entry(key).or_default() += 1;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use quorate_sim::scenario::Scenario;

    use super::*;

    #[test]
    fn skipped_faults_are_counted_with_their_reason() {
        let text = "format = 1\nname = \"s\"\n[[load]]\nkind = \"put\"\n\
            [[fault]]\nid = \"first\"\ndo = \"crash\"\nfrom = \"1s\"\n\
            [[fault]]\ndo = \"pause\"\nfrom = { when = \"first.over\" }\nfor = \"1s\"\n\
            [[fault]]\ndo = \"reset\"\nfrom = \"3s\"\n\
            [[fault]]\ndo = \"wall-jump\"\nfrom = \"1s\"\n\
            [[fault]]\ndo = \"crash\"\nfrom = { after = \"lease.expired\" }\n";
        let plan = Scenario::parse("s.toml", text)
            .unwrap()
            .sample(1)
            .options
            .plan;
        let reasons: Vec<_> = skipped(&plan, Duration::from_secs(2)).into_keys().collect();
        let expected = [
            "its trigger is not visible outside the node: crash",
            "members share one clock: wall-jump",
            "the run ends earlier: reset",
        ];
        assert_eq!(reasons, expected);
    }
}
