//! Which faults a failure needs: the same run without each of them, sooner, later, and in another order.
//!
//! One run proves little, since taking a fault out moves everything after it. So each question is put to many seeds, and
//! the answer is the share that fails. What is not needed is left out of all questions that follow: where one of two faults
//! would do, the failure needs one.

use super::fails_same_way;
use crate::options::{Case, Options};
use crate::plan::{Fault, Trigger};
use crate::shrink::{Failing, normalize, parallel_map, run_case, without_faults};

/// Seeds that each question is put to.
const SEEDS: u64 = 32;
/// The same, where few of them fail in any case.
const SEEDS_MAX: u64 = 256;
/// Events that may be spent on whether the faults are needed.
const EVENTS_MAX: u64 = 12_000_000;
/// Likewise, on when they must come.
const TIMING_EVENTS_MAX: u64 = 4_000_000;
/// A run that has had so many times the events of the one that fails, and has not failed, holds.
const RUN_LENGTH_FACTOR: u64 = 2;
/// Fewer failures than so many that are missing may be an accident.
const EXPECTED_FAILURES_MIN: u64 = 3;

/// How many of some runs failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Those that failed in the same way.
    pub failed: u64,
    /// All.
    pub of: u64,
}

/// What a failure has to do with a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Without it next to nothing fails.
    Needed,
    /// It is needed, and must come before the next fault that is.
    InThisOrder,
    /// It fails as well without it.
    NotNeeded,
}

/// A fault, and what was found out about it.
#[derive(Clone, Debug)]
pub struct Necessity {
    /// What it does.
    pub fault: String,
    /// Its kind.
    pub kind: &'static str,
    /// What the failure has to do with it.
    pub need: Need,
    /// With everything as it is.
    pub with: Share,
    /// Without it.
    pub without: Share,
    /// When it comes in half of the time.
    pub sooner: Share,
    /// When it comes after half as much time again.
    pub later: Share,
    /// When it changes places with the next fault, if there is one.
    pub swapped: Option<Share>,
}

impl Share {
    /// In a hundred.
    pub fn percent(self) -> u64 {
        self.failed * 100 / self.of.max(1)
    }

    /// Whether it is so much less than another share that this is no accident.
    fn is_far_below(self, baseline: Self) -> bool {
        self.failed * baseline.of * 4 < baseline.failed * self.of
    }

    /// Whether it would have failed several times if it were as usual.
    fn has_enough_runs(self, baseline: Self) -> bool {
        baseline.failed * self.of >= EXPECTED_FAILURES_MIN * baseline.of
    }
}

impl std::fmt::Display for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {}", self.failed, self.of)
    }
}

/// Asks for each fault of a case.
pub fn needs(failing: &Failing, jobs: usize) -> Vec<Necessity> {
    let options = &failing.case.options;
    let plan = &options.plan;
    if plan.is_empty() {
        return Vec::new();
    }
    let events_max = failing.events * RUN_LENGTH_FACTOR + 1_000;
    let share = |options: &Options, seeds: u64| {
        let failed = parallel_map(jobs, seeds, |seed| {
            // The run's own seed is one of them.
            let seed = if seed == 0 {
                failing.case.seed
            } else {
                seed - 1
            };
            let case = Case {
                seed,
                chance: failing.case.chance,
                policies: failing.case.policies,
                options: options.clone(),
            };
            let trial = run_case(&case, events_max);
            fails_same_way(&trial, &failing.failure)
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
    // With it and without it.
    let removal_seeds_max = seeds_max(EVENTS_MAX, 2);
    let mut seeds = SEEDS.min(removal_seeds_max);
    let mut with = share(options, seeds);
    if with.failed < seeds / 4 {
        seeds = removal_seeds_max;
        with = share(options, seeds);
    }
    // Sooner, later, and after the next one.
    let timing_seeds = seeds.min(seeds_max(TIMING_EVENTS_MAX, 3));
    // Places of the faults that are not needed.
    let mut unneeded: Vec<usize> = Vec::new();
    let mut needs = Vec::new();
    for (index, fault) in plan.iter().enumerate() {
        let experiment = |seeds: u64, left_out: Option<usize>, change: &dyn Fn(&mut [Fault])| {
            let mut options = options.clone();
            change(&mut options.plan);
            let is_removed = |other| left_out == Some(other) || unneeded.contains(&other);
            options.plan = without_faults(&options.plan, is_removed);
            normalize(&mut options);
            share(&options, seeds)
        };
        let without = experiment(seeds, Some(index), &|_| {});
        let moved = |part: u64, of: u64| {
            experiment(timing_seeds, None, &|plan| {
                if let Trigger::At(at_ns) = &mut plan[index].from {
                    *at_ns = *at_ns * part / of;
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

/// The fault that begins next, of those that are left.
fn next_fault(plan: &[Fault], index: usize, unneeded: &[usize]) -> Option<usize> {
    let time = |index: usize| (plan[index].from.latest_ns(), index);
    let later = (0..plan.len()).filter(|other| time(*other) > time(index));
    let left = later.filter(|other| !unneeded.contains(other));
    left.min_by_key(|other| time(*other))
}
