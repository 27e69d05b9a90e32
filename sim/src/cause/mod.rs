//! Why a run fails: what it needs for that, when it was decided, and how the nearest run that passes differs.
//!
//! All of it comes from more runs: of the same case with other seeds, without one of its faults, and with chance deciding
//! otherwise from some event on. They are cheap for a case that a shrinker has made small, which is what this is for.
//!
//! | File | Tells |
//! |---|---|
//! | `origin.rs` | the step at which the run went wrong, and what was wrong then |
//! | `needs.rs` | which faults are needed, which are not, which only in this order |
//! | `nearest.rs` | how likely the failure was at each moment, and the nearest run that passes |
//! | `difference.rs` | the first state in which that one differs, on which member, and what led there |
//! | `groups.rs` | which failures have the same cause |
//! | `headline.rs` | the five lines that start a failure report |
//! | `text.rs` | the details that follow them |
//! | `labels.rs` | plain names for faults |

mod ablation;
mod difference;
mod groups;
mod headline;
mod labels;
mod nearest;
mod origin;
#[cfg(test)]
mod tests;
pub mod text;

use crate::decisions::{self, Edits, Log, Resample};
use crate::options::Case;
use crate::run::Failure;
use crate::shrink::{Failing, Trial, run_case};

pub use crate::labels::fault_label;
pub use ablation::{Necessity, Need, Share, needs};
pub use difference::{Difference, State, compare};
pub use groups::{Group, group};
pub use headline::Headline;
pub(crate) use headline::list_faults;
pub use labels::describe;
pub use nearest::{Likelihood, Nearest};
pub use origin::Origin;

/// Everything that is known about a failure.
#[derive(Clone, Debug)]
pub struct Cause {
    /// Where it went wrong.
    pub origin: Origin,
    /// Its faults, in the order of the plan.
    pub faults: Vec<Necessity>,
    /// How likely the failure was, from the beginning to the end.
    pub curve: Vec<Likelihood>,
    /// The nearest run that passes, if there is one.
    pub nearest: Option<Nearest>,
    /// How it differs.
    pub difference: Option<Difference>,
}

impl Cause {
    /// Finds out, with so many threads.
    pub fn find(failing: &Failing, jobs: usize) -> Self {
        Self::with_faults(failing, needs(failing, jobs), jobs)
    }

    /// The same, where it is known which faults are needed.
    pub(crate) fn with_faults(failing: &Failing, faults: Vec<Necessity>, jobs: usize) -> Self {
        let origin = Origin::find(&failing.case).expect("a case that failed fails again");
        let curve = nearest::curve(failing, jobs);
        let nearest = nearest::by_single_choice(failing, origin.event)
            .or_else(|| nearest::by_last_passing_branch(failing, &curve, jobs))
            .or_else(|| nearest::by_removing_fault(failing, &faults));
        let difference = nearest.as_ref().and_then(|it| compare(failing, it));
        Self {
            origin,
            faults,
            curve,
            nearest,
            difference,
        }
    }

    /// The kinds of faults that the failure needs, in the order in which they come.
    pub fn needed(&self) -> Vec<&'static str> {
        let needed = self.faults.iter().filter(|it| it.need != Need::NotNeeded);
        needed.map(|it| it.kind).collect()
    }

    /// The moment that decided: from there on the failure is most of all more likely than before.
    pub fn deciding(&self) -> Option<(&Likelihood, &Likelihood)> {
        let steps = self.curve.windows(2).map(|pair| (&pair[0], &pair[1]));
        let rise = |(before, after): &(&Likelihood, &Likelihood)| {
            after.share.percent().saturating_sub(before.share.percent())
        };
        steps.rev().max_by_key(rise).filter(|step| rise(step) >= 20)
    }
}

/// A time, as people read it.
pub fn seconds(at_ns: u64) -> String {
    format!("{:.3} s", at_ns as f64 / 1e9)
}

/// Runs a case in which chance decides otherwise here and there.
pub(crate) fn branch(
    case: &Case,
    edits: &Edits,
    fresh: Option<Resample>,
    events_max: u64,
) -> (Trial, Log) {
    let run = || run_case(case, events_max);
    decisions::record_resampled(case.seed, edits.clone(), fresh, run)
}

fn fails_same_way(trial: &Trial, failure: &Failure) -> bool {
    let failed = trial.failure.as_ref();
    failed.is_some_and(|it| it.is_equivalent(failure))
}

/// A run that has had so many events and has not failed counts as one that passes.
fn event_budget(failing: &Failing) -> u64 {
    failing.events * 3 + 1_000
}
