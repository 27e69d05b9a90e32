//! Test case minimization (shrinking): reduces a failing run to a small one that fails in the same
//! way.
//!
//! The shrinker changes a run's inputs (its options and seed), never its recorded events, so every
//! candidate is a complete run and valid by construction. A candidate must violate the same
//! property with a similar message (see [`Failure::is_equivalent`]). Two stages alternate:
//!
//! - A random walk over the variants in `leaps.rs` shortens the run.
//! - The passes in `passes.rs` simplify its scenario, one change at a time. Any change can shift
//!   the timing that the failure needs, so each is tried with the current seed and a few others.
//!
//! If they stall with many faults left, `reactions.rs` searches for another way to the failure.
//!
//! A candidate is simpler if it has fewer events, or if its scenario file is shorter and it has
//! only slightly more events.
//!
//! The result does not depend on the number or speed of threads: the first success in candidate
//! order wins, and the limit on the work counts simulated events instead of time.

mod knobs;
mod leaps;
mod passes;
mod reactions;
#[cfg(test)]
mod tests;

use std::cmp::Ordering::{Equal, Greater, Less};

use crate::case::options::Case;
use crate::engine::run::{Failure, run_at_most};
use crate::runtime::budget::Budget;
use crate::runtime::decisions::RandomSources;
use crate::scenario::write::write;

pub use crate::case::options::{normalize, without_faults};
pub use crate::search::parallel::parallel_map;

/// The random walk ends after this many variants without a clearly shorter run.
const VARIANTS_MIN: u64 = 300;
/// A round without progress doubles that number and the seeds per candidate, up to this factor.
const EFFORT_MAX: u64 = 16;
/// A failure that keeps more faults than this probably needs most of them only for their timing.
const FAULTS_MAX: usize = 4;
/// The number of seeds that are run to estimate a test case's failure rate.
const SAMPLE_SEEDS: u64 = 8;
/// The number of other seeds to try if a failure no longer reproduces with its original seed. That
/// can happen because the shrinker, which minimizes a failing run, first adjusts the run's options
/// to values that a scenario file can express.
const REPRODUCTION_SEEDS: u64 = 300;
/// The shrinker tries to reproduce a failure with all faults removed. Each of these attempts may
/// simulate about this many times as many events as the original failing run.
const FAULT_FREE_EVENTS_FACTOR: u64 = 3;
/// The maximum number of rounds of shrinking. Each round applies every pass in `passes::PASSES`
/// once.
const ROUNDS_MAX: usize = 16;

/// The result of one run of a test case during shrinking.
#[derive(Clone, Debug)]
pub struct Trial {
    /// The number of simulated events.
    pub events: u64,
    /// The simulated duration of the run, in nanoseconds.
    pub simulated_ns: u64,
    /// The failure, or `None` if the run passed.
    pub failure: Option<Failure>,
}

/// A test case that is known to fail, with its failure.
#[derive(Clone, Debug)]
pub struct Failing {
    /// The inputs of the run.
    pub case: Case,
    /// The failure that the case produces.
    pub failure: Failure,
    /// The number of events up to the failure.
    pub events: u64,
    /// The simulated time of the failure, in nanoseconds.
    pub simulated_ns: u64,
}

/// The configuration and callbacks of the shrinker.
pub struct Shrinker<'a> {
    /// Runs a case for at most the given number of events.
    pub run: &'a (dyn Fn(&Case, u64) -> Trial + Sync),
    /// The number of parallel runs. With 1, all runs use the calling thread.
    pub jobs: usize,
    /// The total number of events that the shrinker is allowed to simulate. At this limit, the
    /// shrinker returns the smallest failing case found so far. [`crate::runtime::budget::events_in`]
    /// converts CPU time to a number of events.
    pub events_max: u64,
    /// Returns whether to stop early and keep the best case so far, such as after Ctrl-C.
    pub is_stopped: &'a (dyn Fn() -> bool + Sync),
    /// A progress callback, called with each smaller case that the shrinker accepts.
    pub tell: &'a mut dyn FnMut(&Failing),
}

/// Runs `case` in the simulator for at most `events_max` events.
pub fn run_case(case: &Case, events_max: u64) -> Trial {
    let report = run_at_most(case.clone(), false, events_max);
    Trial {
        events: report.events,
        simulated_ns: report.simulated_ns,
        failure: report.failure,
    }
}

impl Trial {
    /// Returns whether the run failed in the same way as `failure`.
    pub(crate) fn fails_like(&self, failure: &Failure) -> bool {
        let actual = self.failure.as_ref();
        actual.is_some_and(|actual| actual.is_equivalent(failure))
    }
}

impl Failing {
    /// Combines a case with its result. Returns `None` if the run passed.
    fn new(case: Case, trial: Trial) -> Option<Self> {
        Some(Self {
            case,
            failure: trial.failure?,
            events: trial.events,
            simulated_ns: trial.simulated_ns,
        })
    }

    /// Like [`Self::new`], but returns `None` unless the run failed in the same way as `failure`.
    fn matching(case: Case, trial: Trial, failure: &Failure) -> Option<Self> {
        Self::new(case, trial).filter(|it| it.failure.is_equivalent(failure))
    }

    /// Normalizes the settings of `case` so that it can be written as a scenario file (see
    /// [`normalize`]), and then reproduces `failure` with the normalized case.
    ///
    /// Normalizing can shift the run's timing, so other seeds are tried if the original seed no
    /// longer reproduces the failure. Returns `None` if no seed reproduces it.
    pub fn find(case: Case, failure: &Failure) -> Option<Self> {
        Self::find_within(case, failure, Budget::UNLIMITED)
    }

    /// Like [`Self::find`], but tries other seeds only until `budget` is spent.
    pub fn find_within(mut case: Case, failure: &Failure, budget: Budget<'_>) -> Option<Self> {
        normalize(&mut case.options);
        let others = (0..REPRODUCTION_SEEDS).take_while(|_| !budget.is_spent());
        let mut seeds = [case.seed].into_iter().chain(others);
        seeds.find_map(|seed| {
            let case = case.with_seed(seed);
            let trial = run_case(&case, u64::MAX);
            Self::matching(case, trial, failure)
        })
    }
}

/// Measures the complexity of `case` as the length in bytes of its scenario file.
///
/// The file lists the enabled sources of randomness only if some source is disabled, so disabling
/// the first source makes the file longer. To count that step as a simplification, a case with all
/// sources enabled gets a penalty.
fn text_bytes(case: &Case) -> usize {
    let penalty = match case.chance {
        RandomSources::ALL => 120,
        _ => 0,
    };
    // Zero the seed, so that its number of digits does not affect the length.
    write("", "", &case.with_seed(0)).len() + penalty
}

impl Shrinker<'_> {
    /// Returns the smallest case found that fails in the same way as `found`, or `found` itself if
    /// there is none.
    pub fn shrink(&mut self, found: Failing) -> Failing {
        let search = Search {
            events_min: found.events,
            budget: Budget::new(self.events_max, self.is_stopped),
            variants: 0,
            shrinker: self,
        };
        search.run(found)
    }
}

/// The state of one call to [`Shrinker::shrink`].
struct Search<'s, 'a> {
    shrinker: &'s mut Shrinker<'a>,
    /// The event count of the shortest failing run that the search has accepted so far.
    events_min: u64,
    /// The number of the next variant of the random walk.
    variants: u64,
    budget: Budget<'a>,
}

impl Search<'_, '_> {
    fn run(mut self, found: Failing) -> Failing {
        let mut best = self.try_without_faults(found);
        let mut effort = 1;
        for _ in 0..ROUNDS_MAX {
            let events = self.events_min;
            if effort > 1 && reactions::faults(&best.case).len() > FAULTS_MAX {
                best = self.try_reactions(best, 16 * VARIANTS_MIN * effort);
            }
            best = self.walk(best, VARIANTS_MIN * effort);
            for pass in passes::PASSES {
                best = self.apply_pass(best, *pass, effort - 1);
            }
            if self.events_min > events * 3 / 4 {
                effort *= 2;
            }
            if self.budget.is_spent() || effort > EFFORT_MAX {
                break;
            }
        }
        best
    }

    /// Moves from variant to variant while they fail, until `tries` in a row bring no clear gain.
    /// The walk may pass through slightly longer runs, and so drifts to cases that fail more often.
    fn walk(&mut self, mut best: Failing, tries: u64) -> Failing {
        let (budget, run) = (self.budget.share(70), self.shrinker.run);
        let (mut current, mut end) = (best.clone(), self.variants + tries);
        loop {
            let (first, events_max) = (self.variants, self.events_min * 5 / 4);
            let found = budget.find_first(self.shrinker.jobs, end - first, |number| {
                let (case, events_max) = leaps::variant(&current, first + number, events_max);
                let trial = run(&case, events_max);
                Failing::matching(case, trial, &best.failure)
            });
            let Some((number, failing)) = found else {
                self.variants = end;
                return best;
            };
            current = failing;
            self.variants = first + number + 1;
            if current.events < self.events_min * 9 / 10 {
                end = self.variants + tries;
            }
            // A small gain is not worth a scenario that the passes have not simplified.
            if current.events < self.events_min * 19 / 20 {
                best = self.accept(current.clone());
            }
        }
    }

    /// Searches for a clearly shorter run whose faults are triggered by events.
    fn try_reactions(&mut self, best: Failing, tries: u64) -> Failing {
        let (budget, precursors) = (self.budget.share(60), reactions::precursors(&best));
        let (first, events_max, run) = (self.variants, self.events_min * 2 / 3, self.shrinker.run);
        self.variants += tries;
        let found = budget.find_first(self.shrinker.jobs, tries, |number| {
            let case = reactions::variant(&best, &precursors, first + number);
            let trial = run(&case, events_max);
            Failing::matching(case, trial, &best.failure)
        });
        found.map_or(best, |(_, shorter)| self.accept(shorter))
    }

    /// Tries to reproduce the failure without any faults, even if that takes a longer run.
    ///
    /// This must be the first step of shrinking. The other steps shorten the run, and a short run
    /// might reach the failure only with the help of a fault. That fault could then no longer be
    /// removed, even though a longer run fails without it.
    fn try_without_faults(&mut self, found: Failing) -> Failing {
        let Some(fault_free) = passes::fault_free(&found) else {
            return found;
        };
        let events_max = found.events * FAULT_FREE_EVENTS_FACTOR + 1_000;
        // Leave most of a small budget for the other passes.
        let failing_runs = |case: &Case| {
            let failing_runs = self
                .budget
                .share(2)
                .map(self.shrinker.jobs, SAMPLE_SEEDS, |seed| {
                    let case = case.with_seed(seed);
                    let trial = (self.shrinker.run)(&case, events_max);
                    Failing::matching(case, trial, &found.failure)
                });
            failing_runs.into_iter().flatten().collect::<Vec<_>>()
        };
        let fault_free = failing_runs(&fault_free);
        // Keep the faults if removing them cuts the number of failing seeds by more than half,
        // because rare failures are hard to shrink.
        if fault_free.is_empty() || fault_free.len() * 2 < failing_runs(&found.case).len() {
            return found;
        }
        let shortest = fault_free.into_iter().min_by_key(|it| it.events);
        let shortest = shortest.expect("at least one fault-free run failed");
        self.events_min = shortest.events;
        (self.shrinker.tell)(&shortest);
        shortest
    }

    /// Shrinks the failing test case `best`, and returns the result. The `pass` function generates
    /// simpler variants of `best`. The first variant that reproduces the failure becomes the new
    /// `best`. This repeats until no variant reproduces the failure.
    fn apply_pass(&mut self, mut best: Failing, pass: passes::Pass, seeds: u64) -> Failing {
        if self.budget.is_spent() {
            return best;
        }
        let mut next = 0;
        loop {
            let mut candidates = pass(&best);
            // Each iteration builds a new list of candidates. `next` is the position at which the
            // previous iteration found a smaller failing case, after rejecting all candidates
            // before that position. Rotate the list to start at `next`, so that untried candidates
            // come first.
            let first = next % candidates.len().max(1);
            candidates.rotate_left(first);
            let Some((index, smaller)) =
                self.try_candidates(&best, self.events_min, &candidates, seeds)
            else {
                return best;
            };
            next = first + index;
            best = self.accept(smaller);
        }
    }

    fn accept(&mut self, smaller: Failing) -> Failing {
        self.events_min = smaller.events.min(self.events_min);
        (self.shrinker.tell)(&smaller);
        smaller
    }

    /// Finds the first test case in `candidates` that is simpler than `best` and fails in the same
    /// way as `best`. Returns that candidate's index and its failing run. Each candidate is run
    /// first with the seed that `best` uses, and then with the seeds in `0..seeds`.
    fn try_candidates(
        &self,
        best: &Failing,
        events_min: u64,
        candidates: &[Case],
        seeds: u64,
    ) -> Option<(usize, Failing)> {
        let bytes = text_bytes(&best.case);
        let events_max = |candidate: &Case| match text_bytes(candidate).cmp(&bytes) {
            Less => events_min + events_min / 8 + 20,
            Equal => events_min.saturating_sub(1),
            Greater => events_min.saturating_sub(events_min / 16 + 1),
        };
        let events_max: Vec<_> = candidates.iter().map(events_max).collect();
        let others = (0..seeds).filter(|seed| *seed != best.case.seed);
        let seeds: Vec<_> = [best.case.seed].into_iter().chain(others).collect();
        let runs = (candidates.len() * seeds.len()) as u64;
        let found = self.budget.find_first(self.shrinker.jobs, runs, |number| {
            let number = number as usize;
            let index = number / seeds.len();
            let (candidate, events_max) = (&candidates[index], events_max[index]);
            let case = candidate.with_seed(seeds[number % seeds.len()]);
            let trial = (self.shrinker.run)(&case, events_max + 1);
            Failing::matching(case, trial, &best.failure).filter(|it| it.events <= events_max)
        });
        found.map(|(number, failing)| (number as usize / seeds.len(), failing))
    }
}
