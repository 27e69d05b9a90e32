//! Fault ablation: finds the faults that are needed to reproduce a failure. Each experiment reruns
//! the test case with one fault removed, moved earlier, moved later, or swapped with the next
//! fault.
//!
//! A single rerun proves little, because removing a fault changes everything after it. Each
//! experiment therefore runs many seeds and measures the fraction that fail. A fault that proves
//! unnecessary stays removed in later experiments, so if either of two faults suffices, one of them
//! is still reported as needed.

use crate::options::{Case, Options};
use crate::plan::{Fault, Trigger};
use crate::shrink::{Failing, normalize, parallel_map, run_case, without_faults};

/// The default number of seeds per experiment. An experiment changes the failing test case, for
/// example by removing one fault, and reruns it with each seed to estimate the failure rate.
const SEEDS: u64 = 32;
/// The maximum number of seeds per experiment. An experiment changes the failing test case, for
/// example by removing a fault, and reruns it once per seed. Only a rare failure needs this many
/// seeds.
const SEEDS_MAX: u64 = 256;
/// The total number of simulated events that all fault removal experiments together may use. Each
/// such experiment reruns the test case with one fault removed.
const EVENTS_MAX: u64 = 12_000_000;
/// The budget of simulated events for all timing experiments together. A timing experiment reruns
/// the test case with one fault moved in time, or swapped with the next fault.
const TIMING_EVENTS_MAX: u64 = 4_000_000;
/// Limits a rerun to about this many times the number of events in the failing run. A rerun that
/// reaches the limit is stopped and counts as passing.
const RUN_LENGTH_FACTOR: u64 = 2;
/// Sets the minimum size of a set of reruns. The set must be large enough to expect this many
/// failures at the failure rate of the unchanged test case. In a smaller set, a drop in the failure
/// rate is not statistically significant.
const EXPECTED_FAILURES_MIN: u64 = 3;

/// The failure rate of a set of reruns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// The number of runs that failed in the same way as the original run.
    pub failed: u64,
    /// The total number of runs.
    pub of: u64,
}

/// Whether a failure depends on a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The failure almost never occurs without the fault.
    Needed,
    /// The failure almost never occurs without this fault. It also becomes much rarer if this fault
    /// swaps start times with the next relevant fault in the schedule.
    InThisOrder,
    /// The failure also occurs without the fault.
    NotNeeded,
}

/// How the failure rate changes when one scheduled fault is removed or moved.
#[derive(Clone, Debug)]
pub struct Necessity {
    /// A description of the fault, such as "crash of m2 at 0.900 s".
    pub fault: String,
    /// The name of the fault's kind.
    pub kind: &'static str,
    /// Whether the failure depends on the fault.
    pub need: Need,
    /// The failure rate of reruns in which this fault is unchanged. It is the baseline for the
    /// other rates.
    pub with: Share,
    /// The failure rate with the fault removed.
    pub without: Share,
    /// The failure rate when the fault is injected earlier, at half of its original start time.
    pub sooner: Share,
    /// The failure rate with the fault's start time multiplied by 1.5.
    pub later: Share,
    /// The failure rate with the start times of this fault and the next fault swapped, or `None`
    /// for the last fault.
    pub swapped: Option<Share>,
}

impl Share {
    /// Returns the failure rate as a percentage.
    pub fn percent(self) -> u64 {
        self.failed * 100 / self.of.max(1)
    }

    /// Returns whether this failure rate is less than a quarter of `baseline`.
    fn is_far_below(self, baseline: Self) -> bool {
        self.failed * baseline.of * 4 < baseline.failed * self.of
    }

    /// Returns whether `self` has so many runs that several of them would be expected to fail at
    /// the `baseline` failure rate.
    fn has_enough_runs(self, baseline: Self) -> bool {
        baseline.failed * self.of >= EXPECTED_FAILURES_MIN * baseline.of
    }
}

impl std::fmt::Display for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {}", self.failed, self.of)
    }
}

/// Determines which scheduled faults are needed to cause the failure. Reruns the test case on
/// `jobs` threads, changing one fault at a time: the fault is removed, moved in time, or swapped
/// with the next fault.
pub fn needs(failing: &Failing, jobs: usize) -> Vec<Necessity> {
    let options = &failing.case.options;
    let plan = &options.plan;
    if plan.is_empty() {
        return Vec::new();
    }
    let events_max = failing.events * RUN_LENGTH_FACTOR + 1_000;
    let failure_rate = |options: &Options, seeds: u64| {
        let failed = parallel_map(jobs, seeds, |seed| {
            // The first rerun uses the seed of the failing run, and the others use seeds 0, 1, 2
            // and so on.
            let seed = seed.checked_sub(1).unwrap_or(failing.case.seed);
            let case = Case {
                seed,
                options: options.clone(),
                ..failing.case
            };
            run_case(&case, events_max).fails_like(&failing.failure)
        });
        let failed = failed.into_iter().filter(|failed| *failed).count();
        Share {
            failed: failed as u64,
            of: seeds,
        }
    };
    let faults = plan.len() as u64;
    let seeds_max = |events: u64, experiments: u64| {
        let runs = events / events_max;
        (runs / (experiments * faults)).clamp(4, SEEDS_MAX)
    };
    // The event budget must cover two experiments per fault: one measures the failure rate with the
    // fault, and the other measures it without the fault.
    let removal_seeds_max = seeds_max(EVENTS_MAX, 2);
    let mut seeds = SEEDS.min(removal_seeds_max);
    let mut with = failure_rate(options, seeds);
    if with.failed < seeds / 4 {
        seeds = removal_seeds_max;
        with = failure_rate(options, seeds);
    }
    // Test each fault's timing with three more experiments: start the fault earlier, start it
    // later, and swap it with the next fault.
    let timing_seeds = seeds.min(seeds_max(TIMING_EVENTS_MAX, 3));
    // The faults that proved unnecessary so far, as indexes into the fault schedule `plan`. Later
    // experiments leave them out.
    let mut unneeded: Vec<usize> = Vec::new();
    let mut needs = Vec::new();
    for (index, fault) in plan.iter().enumerate() {
        let experiment = |seeds: u64, left_out: Option<usize>, change: &dyn Fn(&mut [Fault])| {
            let mut options = options.clone();
            change(&mut options.plan);
            let is_removed = |other| left_out == Some(other) || unneeded.contains(&other);
            options.plan = without_faults(&options.plan, is_removed);
            normalize(&mut options);
            failure_rate(&options, seeds)
        };
        let without = experiment(seeds, Some(index), &|_| {});
        let moved = |numerator: u64, denominator: u64| {
            experiment(timing_seeds, None, &|plan| {
                if let Trigger::At(at_ns) = &mut plan[index].from {
                    *at_ns = *at_ns * numerator / denominator;
                }
            })
        };
        let swapped = next_fault(plan, index, &unneeded).map(|next| {
            experiment(timing_seeds, None, &|plan| {
                let from = plan[index].from.clone();
                plan[index].from = std::mem::replace(&mut plan[next].from, from);
            })
        });
        let is_needed = without.is_far_below(with);
        let is_ordered =
            swapped.is_some_and(|it| it.has_enough_runs(with) && it.is_far_below(with));
        needs.push(Necessity {
            fault: super::describe(fault),
            kind: fault.kind.name(),
            need: match (is_needed, is_ordered) {
                (false, _) => Need::NotNeeded,
                (true, false) => Need::Needed,
                (true, true) => Need::InThisOrder,
            },
            with,
            without,
            sooner: moved(1, 2),
            later: moved(3, 2),
            swapped,
        });
        if !is_needed && without.failed > 0 {
            unneeded.push(index);
            with = without;
        }
    }
    needs
}

/// Returns the index of the first fault that starts after the fault `plan[index]`. Ignores the
/// faults whose indexes are in `unneeded`.
fn next_fault(plan: &[Fault], index: usize, unneeded: &[usize]) -> Option<usize> {
    let time = |index: usize| (plan[index].from.latest_ns(), index);
    let later = (0..plan.len()).filter(|other| time(*other) > time(index));
    let left = later.filter(|other| !unneeded.contains(other));
    left.min_by_key(|other| time(*other))
}
