//! Fault ablation: finds the faults that are needed to reproduce a failure. Each experiment reruns
//! the test case with one fault removed, moved earlier, moved later, or swapped with the next
//! fault.
//!
//! A single rerun proves little, because removing a fault changes everything after it. Each
//! experiment therefore runs many seeds and measures the fraction that fail. A fault that proves
//! unnecessary stays removed in later experiments, so if either of two faults suffices, one of them
//! is still reported as needed.

use crate::case::options::{Case, Options};
use crate::case::plan::{Fault, Trigger};
use crate::runtime::budget::Budget;
use crate::search::shrink::{Failing, normalize, run_case, without_faults};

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
    /// The total number of runs, which is 0 if the budget ran out before the experiment.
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

/// The evidence about one fault. Reports use this instead of [`Need`], which is a best
/// guess even if the evidence is weak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Several seeds fail with the fault, and none without it.
    Needed,
    /// The failure occurs without the fault too, but much less often.
    Contributes,
    NotNeeded,
    /// The failure is so rare that any change to the run would hide it.
    Inconclusive,
}

impl Necessity {
    /// Returns whether the failure vanished when this fault was removed, in enough reruns to
    /// conclude that it needs the fault.
    pub fn is_needed(&self) -> bool {
        self.verdict() == Verdict::Needed
    }

    pub(super) fn verdict(&self) -> Verdict {
        // One of the failures with the fault is the original run, which is not a random sample.
        match self.without.failed {
            0 if self.with.failed > EXPECTED_FAILURES_MIN => Verdict::Needed,
            0 => Verdict::Inconclusive,
            _ if self.without.is_far_below(self.with) => Verdict::Contributes,
            _ => Verdict::NotNeeded,
        }
    }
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
        match self.of {
            0 => f.write_str("not run"),
            of => write!(f, "{} of {of}", self.failed),
        }
    }
}

/// Determines which scheduled faults are needed to cause the failure. Reruns the test case on
/// `jobs` threads, changing one fault at a time: the fault is removed, moved in time, or swapped
/// with the next fault.
pub fn needs(failing: &Failing, jobs: usize) -> Vec<Necessity> {
    needs_within(failing, jobs, Budget::UNLIMITED)
}

/// Like [`needs`], but omits the faults that are not yet tested when `budget` runs out. Removing
/// faults tells more than moving them, so those experiments run first.
pub(super) fn needs_within(failing: &Failing, jobs: usize, budget: Budget<'_>) -> Vec<Necessity> {
    if failing.case.options.plan.is_empty() {
        return Vec::new();
    }
    let experiments = Experiments {
        failing,
        jobs,
        budget,
    };
    let mut needs = Vec::new();
    let mut removed = Vec::new();
    if experiments.remove_each(&mut needs, &mut removed).is_some() {
        experiments.move_each(&mut needs, &removed);
    }
    needs
}

/// Reruns variants of one failing case. Each method returns `None` once the budget is spent.
struct Experiments<'a> {
    failing: &'a Failing,
    jobs: usize,
    budget: Budget<'a>,
}

impl Experiments<'_> {
    /// Appends one result per fault to `needs`. Adds the index of each unnecessary fault to
    /// `removed`, which later experiments leave out.
    fn remove_each(&self, needs: &mut Vec<Necessity>, removed: &mut Vec<usize>) -> Option<()> {
        let options = &self.failing.case.options;
        // Each fault needs one failure rate with the fault, and one without it.
        let seeds_max = self.seeds_max(EVENTS_MAX, 2);
        let mut with = self.failure_rate(options, SEEDS.min(seeds_max))?;
        if with.failed < with.of / 4 && with.of < seeds_max {
            with = self.failure_rate(options, seeds_max)?;
        }
        for (index, fault) in options.plan.iter().enumerate() {
            let left_out = [&removed[..], &[index]].concat();
            let without = self.run(with.of, &left_out, |_| {})?;
            let is_needed = without.is_far_below(with);
            needs.push(Necessity {
                fault: super::describe(fault),
                kind: fault.action.name(),
                need: if is_needed {
                    Need::Needed
                } else {
                    Need::NotNeeded
                },
                with,
                without,
                sooner: Share::default(),
                later: Share::default(),
                swapped: None,
            });
            if !is_needed && without.failed > 0 {
                removed.push(index);
                with = without;
            }
        }
        Some(())
    }

    /// Fills in three more experiments per fault: swapping it with the next fault, starting it
    /// earlier, and starting it later.
    fn move_each(&self, needs: &mut [Necessity], removed: &[usize]) -> Option<()> {
        let plan = &self.failing.case.options.plan;
        let seeds_max = self.seeds_max(TIMING_EVENTS_MAX, 3);
        for (index, it) in needs.iter_mut().enumerate() {
            // Leave out the same faults as the run that measured `it.with`.
            let removed = &removed[..removed.partition_point(|other| *other < index)];
            let seeds = it.with.of.min(seeds_max);
            if let Some(next) = next_fault(plan, index, removed) {
                let swapped = self.run(seeds, removed, |plan| {
                    let from = plan[index].from.clone();
                    plan[index].from = std::mem::replace(&mut plan[next].from, from);
                })?;
                let is_ordered = swapped.has_enough_runs(it.with) && swapped.is_far_below(it.with);
                if is_ordered && it.need == Need::Needed {
                    it.need = Need::InThisOrder;
                }
                it.swapped = Some(swapped);
            }
            let moved = |numerator: u64, denominator: u64| {
                self.run(seeds, removed, |plan| {
                    if let Trigger::At(at_ns) = &mut plan[index].from {
                        *at_ns = *at_ns * numerator / denominator;
                    }
                })
            };
            it.sooner = moved(1, 2)?;
            it.later = moved(3, 2)?;
        }
        Some(())
    }

    /// Returns how many seeds each experiment may use, if `per_fault` experiments for every fault
    /// share at most `events` events.
    fn seeds_max(&self, events: u64, per_fault: u64) -> u64 {
        let runs = events.min(self.budget.remaining()) / self.events_per_run();
        let faults = self.failing.case.options.plan.len() as u64;
        (runs / (per_fault * faults)).clamp(4, SEEDS_MAX)
    }

    fn events_per_run(&self) -> u64 {
        self.failing.events * RUN_LENGTH_FACTOR + 1_000
    }

    /// Measures the failure rate after applying `change` and removing the faults in `removed`.
    fn run(&self, seeds: u64, removed: &[usize], change: impl Fn(&mut [Fault])) -> Option<Share> {
        let mut options = self.failing.case.options.clone();
        change(&mut options.plan);
        options.plan = without_faults(&options.plan, |index| removed.contains(&index));
        normalize(&mut options);
        self.failure_rate(&options, seeds)
    }

    fn failure_rate(&self, options: &Options, seeds: u64) -> Option<Share> {
        let Failing { case, failure, .. } = self.failing;
        let failed = self.budget.map_all(self.jobs, seeds, |seed| {
            // The first rerun uses the seed of the failing run, and the others use 0, 1, 2 and so on.
            let case = Case {
                seed: seed.checked_sub(1).unwrap_or(case.seed),
                options: options.clone(),
                ..*case
            };
            run_case(&case, self.events_per_run()).fails_like(failure)
        })?;
        Some(Share {
            failed: failed.into_iter().filter(|failed| *failed).count() as u64,
            of: seeds,
        })
    }
}

/// Returns the index of the first fault that starts after the fault `plan[index]`. Ignores the
/// faults whose indexes are in `unneeded`.
fn next_fault(plan: &[Fault], index: usize, unneeded: &[usize]) -> Option<usize> {
    let time = |index: usize| (plan[index].from.latest_ns(), index);
    let later = (0..plan.len()).filter(|other| time(*other) > time(index));
    let left = later.filter(|other| !unneeded.contains(other));
    left.min_by_key(|other| time(*other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_is_needed_only_if_a_repeatable_failure_vanishes_without_it() {
        for (failed, verdict) in [
            ([20, 0], Verdict::Needed),
            ([20, 1], Verdict::Contributes),
            ([20, 15], Verdict::NotNeeded),
            ([1, 0], Verdict::Inconclusive),
        ] {
            let [with, without] = failed.map(|failed| Share { failed, of: 32 });
            let necessity = Necessity {
                fault: String::new(),
                kind: "crash",
                need: Need::Needed,
                with,
                without,
                sooner: with,
                later: with,
                swapped: None,
            };
            assert_eq!(necessity.verdict(), verdict);
        }
    }
}
