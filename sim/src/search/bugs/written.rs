//! Small scenarios that were each written to expose one injected bug. They serve as a baseline for
//! the shrinker, which minimizes failing runs automatically. For each bug, the event count of the
//! minimized run is compared with the event count of the scenario.

use quorate_core::bugs::Bug;

use crate::engine::run::run_scenario;
use crate::scenario::Scenario;

const CASES: &[(&str, &str)] = &[
    ("B04", include_str!("written/B04.toml")),
    ("B08", include_str!("written/B08.toml")),
    ("B11", include_str!("written/B11.toml")),
    ("B23", include_str!("written/B23.toml")),
    ("B34", include_str!("written/B34.toml")),
];

/// Runs the scenario that was written for this bug, and returns the number of events until it
/// fails. Returns `None` if the bug has no such scenario or the run passes. The caller must have
/// injected the bug.
pub(super) fn events(bug: Bug) -> Option<u64> {
    let (file, text) = CASES.iter().find(|(id, _)| *id == bug.id())?;
    let scenario = Scenario::parse(file, text).expect("the reference scenario is valid");
    let report = run_scenario(&scenario, scenario.seed.unwrap_or(0), false);
    report.failure.map(|_| report.events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::bugs::set_injected;

    #[test]
    fn reference_scenarios_fail_only_with_their_bug() {
        for (id, _) in CASES {
            let bug = Bug::find(id).unwrap();
            assert_eq!(events(bug), None, "{id}");
            set_injected(bug, true);
            assert!(events(bug).is_some(), "{id}");
            set_injected(bug, false);
        }
    }
}
