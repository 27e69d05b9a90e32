//! Root-cause analysis by counterfactual replay: finds the faults without which a failure does not
//! occur, the event at which the failure became likely, and the difference from the closest passing
//! run.
//!
//! Every result comes from rerunning the test case: with other seeds, without one of its faults, or
//! with new random choices after some event. The analysis is meant for test cases that have already
//! been minimized, so that reruns are cheap.
//!
//! | File | Provides |
//! |---|---|
//! | `origin.rs` | the step that first made a member's state invalid, and the check that shows it |
//! | `damage.rs` | the part of a member's state that is invalid |
//! | `tables.rs` | the comparison of leases, alarms and members with the committed log |
//! | `phases.rs` | the phase of a node's step that made it invalid |
//! | `suspects.rs` | the modules that run in each phase |
//! | `attribution.rs` | the strongest evidence for the phase and the modules that contain the bug |
//! | `ablation.rs` | the faults that the failure needs, and whether their order matters |
//! | `nearest.rs` | the failure probability over time, and the closest passing run |
//! | `difference.rs` | the first event and member state in which a passing run differs |
//! | `groups.rs` | grouping of failures by root cause |
//! | `headline.rs` | the five-line summary at the top of a failure report |
//! | `text.rs` | the rest of the report |
//! | `operations.rs` | the client operations that faults affected |
//! | `labels.rs` | human-readable descriptions of faults |

mod ablation;
mod attribution;
mod damage;
mod difference;
mod groups;
mod headline;
mod labels;
mod nearest;
pub(crate) mod operations;
mod origin;
mod phases;
mod suspects;
mod tables;
#[cfg(test)]
mod tests;
pub mod text;

use crate::case::options::Case;
use crate::runtime::budget::Budget;
use crate::runtime::decisions::{self, Edits, Log, Resample};
use crate::search::shrink::{Failing, Trial, run_case};

pub use crate::runtime::action::fault_label;
pub use ablation::{Necessity, Need, Share, needs};
pub use attribution::Attribution;
pub use difference::{Difference, State, compare};
pub use groups::{Group, group};
pub use headline::Headline;
pub(crate) use headline::list_faults;
pub use labels::describe;
pub use nearest::{Likelihood, Nearest};
pub use origin::Origin;

/// The result of the root-cause analysis of one failure.
#[derive(Clone, Debug)]
pub struct Cause {
    /// The trace event at which the run first went wrong, which may be long before the failure was
    /// detected.
    pub origin: Origin,
    /// For each scheduled fault, whether the failure still occurs without it. The order is that of
    /// the run's fault schedule. The last faults are missing if the budget ran out.
    pub faults: Vec<Necessity>,
    /// The estimated probability that the run will fail later, at evenly spaced events of the run.
    /// Each estimate comes from reruns that replay the run up to that event, and then make new
    /// random choices.
    pub curve: Vec<Likelihood>,
    /// The passing run that differs least from the failing run, if one was found.
    pub nearest: Option<Nearest>,
    /// The first difference between the failing run and the closest passing run.
    pub difference: Option<Difference>,
}

impl Cause {
    /// Analyzes a failure, using `jobs` threads for the reruns.
    pub fn find(failing: &Failing, jobs: usize) -> Self {
        Self::with_faults(failing, needs(failing, jobs), jobs)
    }

    /// Like [`Self::find`], but leaves out the results for which `budget` is too small. `origin`
    /// must be the origin of `failing`.
    pub fn find_within(failing: &Failing, origin: Origin, jobs: usize, budget: Budget<'_>) -> Self {
        let faults = ablation::needs_within(failing, jobs, budget.share(70));
        Self::with_origin(failing, origin, faults, jobs, budget)
    }

    /// Like [`Self::find`], but takes the result of [`needs`] as `faults` instead of computing it.
    pub(crate) fn with_faults(failing: &Failing, faults: Vec<Necessity>, jobs: usize) -> Self {
        let origin =
            Origin::find(&failing.case).expect("a failing case fails again when it is replayed");
        Self::with_origin(failing, origin, faults, jobs, Budget::UNLIMITED)
    }

    fn with_origin(
        failing: &Failing,
        origin: Origin,
        faults: Vec<Necessity>,
        jobs: usize,
        budget: Budget<'_>,
    ) -> Self {
        let curve = nearest::curve(failing, jobs, budget.share(50));
        let nearest = nearest::by_single_choice(failing, origin.event, budget.share(50))
            .or_else(|| nearest::by_last_passing_branch(failing, &curve, jobs, budget.share(80)))
            .or_else(|| nearest::by_removing_fault(failing, &faults, budget));
        let difference = nearest.as_ref().and_then(|it| compare(failing, it));
        Self {
            origin,
            faults,
            curve,
            nearest,
            difference,
        }
    }

    /// Returns the kind of each fault that is needed to reproduce the failure. The faults are
    /// listed in the same order as in the run's fault schedule.
    pub fn needed(&self) -> Vec<&'static str> {
        let needed = self.faults.iter().filter(|it| it.is_needed());
        needed.map(|it| it.kind).collect()
    }

    /// Finds the part of the run in which the failure probability rises the most. Returns the two
    /// adjacent points of [`Self::curve`] that enclose this part, or `None` if the rise is less
    /// than 20 percentage points.
    pub(crate) fn deciding(&self) -> Option<(&Likelihood, &Likelihood)> {
        steepest_rise(&self.curve)
    }
}

pub(crate) fn steepest_rise(curve: &[Likelihood]) -> Option<(&Likelihood, &Likelihood)> {
    let steps = curve.windows(2).map(|pair| (&pair[0], &pair[1]));
    let rise = |(before, after): &(&Likelihood, &Likelihood)| {
        after.share.percent().saturating_sub(before.share.percent())
    };
    steps.rev().max_by_key(rise).filter(|step| rise(step) >= 20)
}

/// Formats a simulated time in seconds, such as "0.900 s".
pub fn seconds(at_ns: u64) -> String {
    format!("{:.3} s", at_ns as f64 / 1e9)
}

/// Reruns a test case for at most `events_max` events. Returns the outcome and a log of the run's
/// random choices.
///
/// `edits` overrides individual random choices. `fresh`, if set, holds a range of events and a new
/// seed. All random choices within that range are sampled from the new seed.
pub(crate) fn branch(
    case: &Case,
    edits: &Edits,
    fresh: Option<Resample>,
    events_max: u64,
) -> (Trial, Log) {
    let run = || run_case(case, events_max);
    decisions::record_resampled(case.seed, edits.clone(), fresh, run)
}

/// Returns the number of events after which a rerun that has not failed counts as passing.
fn event_budget(failing: &Failing) -> u64 {
    failing.events * 3 + 1_000
}
