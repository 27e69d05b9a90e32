//! Decides which faults of a plan can be applied on madsim.
//!
//! A scenario with any other fault is skipped as a whole, because it would not test what it
//! describes. A random run skips only the fault, and reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sim::plan::{Fault, Field, Kind, Trigger};

/// Returns the reason why `fault` cannot be applied, or `None` if it can.
pub(crate) fn obstacle(fault: &Fault) -> Option<&'static str> {
    let of_kind = match fault.kind {
        Kind::Crash
        | Kind::PowerLoss
        | Kind::PowerLossAll
        | Kind::RollingRestart
        | Kind::Fuse(_)
        | Kind::FailedSync
        | Kind::SlowDisk(_)
        | Kind::StalledDisk
        | Kind::Pause
        | Kind::Partition(..)
        | Kind::Flap(..)
        | Kind::SlowLinks(_)
        | Kind::LossyLinks(_)
        | Kind::Reset
        | Kind::Transfer => None,
        Kind::FullDisk(_)
        | Kind::Rot(_)
        | Kind::Alter(_)
        | Kind::LostWrite
        | Kind::MisdirectedWrite
        | Kind::LoseQuorum => Some("no operator repairs disks"),
        Kind::Suspend | Kind::ClockRate(_) | Kind::WallJump(_) => Some("members share one clock"),
        Kind::NarrowLinks(_) => Some("links have no bandwidth limit"),
        Kind::LostDisk | Kind::ReplaceMember | Kind::UpdateUrls => Some("the membership is fixed"),
    };
    let is_timed = is_observable(&fault.from) && matches!(fault.until, Trigger::At(_));
    of_kind.or((!is_timed).then_some("triggers cannot see events or state inside a member"))
}

/// Returns whether `trigger` depends only on time and on the progress of other faults.
fn is_observable(trigger: &Trigger) -> bool {
    let Trigger::When { predicate, .. } = trigger else {
        return true;
    };
    let comparisons = predicate.comparisons.iter();
    let mut variables = comparisons
        .flat_map(|it| [it.left.shown, it.right.shown])
        .flatten();
    variables.all(|(_, field)| matches!(field, Field::Begun | Field::Over))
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
            [[fault]]\ndo = \"resize\"\nvoters = 5\nfrom = \"1s\"\n\
            [[fault]]\ndo = \"crash\"\nfrom = { after = \"snapshot.installed\" }\n";
        let plan = Scenario::parse("s.toml", text).unwrap().options(1).plan;
        let reasons: Vec<_> = skipped(&plan, Duration::from_secs(2)).into_keys().collect();
        let expected = [
            "the membership is fixed: resize",
            "the run ends earlier: reset",
            "triggers cannot see events or state inside a member: crash",
        ];
        assert_eq!(reasons, expected);
    }
}
