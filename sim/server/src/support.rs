//! Decides which faults of a plan can be applied on madsim.
//!
//! A scenario with any other fault is skipped as a whole, because it would not test what it
//! describes. A random run skips only the fault, and reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sim::plan::{Fault, Field, Kind, Trigger};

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
    match fault.kind {
        _ if fault.needs_engine() => Some("only the core simulator implements it"),
        Kind::Alter(_) | Kind::LostWrite | Kind::MisdirectedWrite | Kind::LoseQuorum => {
            Some("the checkers do not model silent data loss")
        }
        Kind::ClockRate(_) | Kind::WallJump(_) => Some("members share one clock"),
        _ if is_observable(&fault.from) && is_observable(&fault.until) => None,
        _ => Some("its trigger is not visible outside the node"),
    }
}

/// Returns the event that `trigger` waits for and its occurrence, if the event can be observed.
pub(crate) fn event_of(trigger: &Trigger) -> Option<(&'static str, usize)> {
    let (name, occurrence) = trigger.event()?;
    EVENTS
        .contains(&name)
        .then_some((name, occurrence as usize))
}

fn is_observable(trigger: &Trigger) -> bool {
    let Trigger::When { predicate, .. } = trigger else {
        return true;
    };
    let comparisons = predicate.comparisons.iter();
    let mut variables = comparisons
        .flat_map(|it| [it.left.shown, it.right.shown])
        .flatten();
    match trigger.event() {
        Some(_) => event_of(trigger).is_some(),
        None => variables.all(|(_, field)| field != Field::Compacted),
    }
}

/// Counts the faults of `plan` that a run with a fault phase of `safety` leaves out. Each key has
/// the form `reason: kind`.
pub(crate) fn skipped(plan: &[Fault], safety: Duration) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for fault in plan {
        let is_late = matches!(fault.from, Trigger::At(ns) if Duration::from_nanos(ns) >= safety);
        if let Some(reason) = obstacle(fault).or(is_late.then_some("the run ends earlier")) {
            let key = format!("{reason}: {}", fault.kind_name());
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
        let plan = Scenario::parse("s.toml", text).unwrap().options(1).plan;
        let reasons: Vec<_> = skipped(&plan, Duration::from_secs(2)).into_keys().collect();
        let expected = [
            "its trigger is not visible outside the node: crash",
            "members share one clock: wall-jump",
            "the run ends earlier: reset",
        ];
        assert_eq!(reasons, expected);
    }
}
