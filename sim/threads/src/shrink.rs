//! Delta debugging of a failed run: finds the components and the preemptions that it needs.
//!
//! Without one of its factors, a run takes a different course. Each candidate is therefore tried
//! under many schedules, and is rejected only if none of them shows the same anomaly.

use std::collections::BTreeSet;

use quorate_sim_search::{Trial, minimize};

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
    let mut kept = failed.factors.clone();
    // Components go first, because the remaining threads then collide much more often.
    for removes_components in [true, false] {
        let is_candidate = |it: &Factor| matches!(it, Factor::Component(_)) == removes_components;
        minimize(
            kept.iter().copied().filter(is_candidate).collect(),
            |subset| {
                let others = kept.iter().filter(|it| !is_candidate(it));
                plan.allowed = Some(others.chain(subset).copied().collect());
                // Start with the last schedule that failed.
                let first = plan.schedule;
                for schedule in first..first + SCHEDULES {
                    plan.schedule = schedule;
                    let Some(outcome) = run(&plan) else {
                        return Trial::Stopped;
                    };
                    if anomaly(&outcome) == anomaly(failed) {
                        kept = outcome.factors;
                        return Trial::Fails(kept.iter().copied().collect());
                    }
                }
                plan.schedule = first;
                Trial::Passes
            },
        );
    }
    kept
}
