//! Delta debugging of a failed run: finds the components and the preemptions that it needs.
//!
//! Without one of its factors, a run takes a different course. Each candidate is therefore tried
//! under many schedules, and is rejected only if none of them shows the same anomaly.

use std::collections::BTreeSet;

use crate::scheduler::{Factor, Outcome, Plan};

/// The number of schedules under which a candidate is tried.
const SCHEDULES: u64 = 60;

/// Returns a small set of factors that still causes the anomaly of `failed`, which is the outcome
/// of `plan`. If `run` returns `None`, the search ends with the smallest set so far.
pub fn shrink(
    plan: &Plan,
    failed: &Outcome,
    mut run: impl FnMut(&Plan) -> Option<Outcome>,
) -> BTreeSet<Factor> {
    let anomaly = |outcome: &Outcome| outcome.failure.as_ref().map(|it| it.anomaly);
    let mut plan = plan.clone();
    let mut needed: Vec<_> = failed.factors.iter().copied().collect();
    // Components go first, because the remaining threads then collide much more often.
    let components = needed
        .iter()
        .filter(|it| matches!(it, Factor::Component(_)));
    let mut groups: Vec<_> = components.map(|it| vec![*it]).collect();
    let preemptions = needed
        .iter()
        .filter(|it| matches!(it, Factor::Preemption(..)));
    groups.insert(0, preemptions.copied().collect());
    while let Some(mut group) = groups.pop() {
        group.retain(|factor| needed.contains(factor));
        if group.is_empty() {
            continue;
        }
        let rest = needed.iter().filter(|it| !group.contains(it));
        plan.allowed = Some(rest.copied().collect());
        // Start with the last schedule that failed.
        let first = plan.schedule;
        for schedule in first..first + SCHEDULES {
            plan.schedule = schedule;
            let Some(outcome) = run(&plan) else {
                return needed.into_iter().collect();
            };
            if anomaly(&outcome) == anomaly(failed) {
                (needed, group) = (outcome.factors.into_iter().collect(), Vec::new());
                break;
            }
            plan.schedule = first;
        }
        if group.len() > 1 {
            let second_half = group.split_off(group.len() / 2);
            groups.extend([second_half, group]);
        }
    }
    needed.into_iter().collect()
}
