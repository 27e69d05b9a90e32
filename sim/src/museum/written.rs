//! Cases that were written from what a bug does, without a shrinker: what a small run of it looks like to a person.

use quorate_core::museum::BugInfo;

use crate::run::run_scenario;
use crate::scenario::Scenario;

const CASES: &[(&str, &str)] = &[
    ("B04", include_str!("written/B04.toml")),
    ("B08", include_str!("written/B08.toml")),
    ("B11", include_str!("written/B11.toml")),
    ("B23", include_str!("written/B23.toml")),
    ("B34", include_str!("written/B34.toml")),
];

/// How many events the written case of a bug has until it fails, if there is one. The bug must be planted.
pub(super) fn events(bug_info: &BugInfo) -> Option<u64> {
    let (file, text) = CASES.iter().find(|(id, _)| *id == bug_info.id)?;
    let scenario = Scenario::parse(file, text).expect("a good scenario");
    let report = run_scenario(&scenario, scenario.seed.unwrap_or(0), false);
    report.failure.map(|_| report.events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::museum::{find, inject};

    #[test]
    fn reference_scenarios_fail_only_with_their_bug() {
        for (id, _) in CASES {
            let bug_info = find(id).expect("a bug");
            assert_eq!(events(bug_info), None, "{id}");
            inject(Some(bug_info.bug));
            assert!(events(bug_info).is_some(), "{id}");
            inject(None);
        }
    }
}
