//! From a run that fails to a small one that fails in the same way.
//!
//! What is made smaller is what a run is made of, its options and its seed, never what happened in it: each smaller case
//! is a whole run again, and valid by construction. A pass proposes simpler options (`passes.rs`), the boldest first; the
//! first of them that breaks the same property in the same way is taken, with the seed of the run or one of a few others,
//! since a change anywhere may move the moment that the failure needs. Simpler is what has fewer events, or says less when
//! it is written as a scenario and has hardly more.
//!
//! What comes out depends neither on the number of threads nor on their speed: of the cases that were tried, the first in
//! order counts, and the search ends when so many events have been simulated.

mod knobs;
mod passes;
mod speedups;
pub use crate::compat::shrink::*;
#[cfg(test)]
mod tests;

use std::cmp::Ordering::{Equal, Greater, Less};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::budget;
use crate::decisions::RandomSources;
use crate::options::Case;
use crate::run::{Failure, run_at_most};
use crate::scenario;

pub use passes::{normalize, without_faults};

/// Events that may be spent on other seeds for each simpler case.
const EVENTS_PER_CASE: u64 = 200_000;
/// Seeds with which one is tried, at first and at most.
const SEEDS_MIN: u64 = 4;
const SEEDS_MAX: u64 = 64;
/// So many times more are tried when nothing is found any more.
const SEEDS_GROWTH: u64 = 4;
/// Seeds that tell how often a case fails.
const SAMPLE_SEEDS: u64 = 30;
/// The same, for a shorter run of the same case.
const EVENTS_PER_SEARCH: u64 = 3_000_000;
/// Seeds that are tried if a run does not fail again as a scenario has it.
const REPRODUCTION_SEEDS: u64 = 300;
/// A run in which less goes wrong may have so many times the events of the one that was found.
const FAULT_FREE_EVENTS_FACTOR: u64 = 3;
/// Rounds over all passes, at most.
const ROUNDS_MAX: usize = 12;

/// What a run of a case came to.
#[derive(Clone, Debug)]
pub struct Trial {
    /// How many events it had.
    pub events: u64,
    /// When it ended.
    pub simulated_ns: u64,
    /// How it failed, if it did.
    pub failure: Option<Failure>,
}

/// A case that fails.
#[derive(Clone, Debug)]
pub struct Failing {
    /// What the run is made of.
    pub case: Case,
    /// How it fails.
    pub failure: Failure,
    /// After how many events.
    pub events: u64,
    /// When.
    pub simulated_ns: u64,
}

/// How cases are tried.
pub struct Shrinker<'a> {
    /// Runs a case, for so many events at most.
    pub run: &'a (dyn Fn(&Case, u64) -> Trial + Sync),
    /// How many run at the same time; one runs on the thread that asks.
    pub jobs: usize,
    /// How many events may be simulated; then what was found so far is what comes out. See [`effort::worth`].
    pub events_max: u64,
    /// Whether somebody wants what was found so far.
    pub is_stopped: &'a (dyn Fn() -> bool + Sync),
    /// Is told of each smaller case.
    pub tell: &'a mut dyn FnMut(&Failing),
}

/// Runs a case in the simulator.
pub fn run_case(case: &Case, events_max: u64) -> Trial {
    let report = run_at_most(case.clone(), false, events_max);
    Trial {
        events: report.events,
        simulated_ns: report.simulated_ns,
        failure: report.failure,
    }
}

impl Failing {
    /// A run that fails, made so that a scenario can say it. What no run needs is gone then, which may move the rest: then
    /// another seed fails so. `None` if none does.
    pub fn find(mut case: Case, failure: &Failure) -> Option<Self> {
        normalize(&mut case.options);
        [case.seed]
            .into_iter()
            .chain(0..REPRODUCTION_SEEDS)
            .find_map(|seed| {
                case.seed = seed;
                let trial = run_case(&case, u64::MAX);
                let recurred = trial.failure.filter(|it| it.is_equivalent(failure))?;
                Some(Self {
                    case: case.clone(),
                    failure: recurred,
                    events: trial.events,
                    simulated_ns: trial.simulated_ns,
                })
            })
    }

    /// How much there is to read: less is simpler. Chance that is left everywhere is more than a list.
    fn text_bytes(&self) -> usize {
        text_bytes(&self.case)
    }
}

fn text_bytes(case: &Case) -> usize {
    let penalty = match case.chance {
        RandomSources::ALL => 120,
        _ => 0,
    };
    // No seed is simpler than another one.
    let seedless = Case {
        seed: 0,
        ..case.clone()
    };
    scenario::write("", "", &seedless).len() + penalty
}

impl Shrinker<'_> {
    /// The smallest case that was found which fails like this one; this one, if there is none.
    pub fn shrink(&mut self, found: Failing) -> Failing {
        let search = Search {
            events_min: found.events,
            budget_end: budget::spent().saturating_add(self.events_max),
            shrinker: self,
        };
        search.run(found)
    }
}

/// A search that has begun.
struct Search<'s, 'a> {
    shrinker: &'s mut Shrinker<'a>,
    /// The fewest events that a case had so far.
    events_min: u64,
    /// What the thread has spent when the search must end.
    budget_end: u64,
}

impl Search<'_, '_> {
    fn run(mut self, found: Failing) -> Failing {
        let mut best = self.try_without_faults(found);
        // Where many runs fail, few seeds find most, and what they find makes it cheap to try more.
        let mut seeds_max = match self.seeds_per_candidate(&best) <= 2 * SEEDS_MIN {
            true => SEEDS_MIN,
            false => SEEDS_MAX,
        };
        for _ in 0..ROUNDS_MAX {
            let (events, bytes) = (best.events, best.text_bytes());
            best = self.try_other_seeds(best, seeds_max);
            for pass in passes::PASSES {
                best = self.apply_pass(best, *pass, seeds_max);
            }
            let is_stuck = best.events == events && best.text_bytes() == bytes;
            if self.should_stop() || is_stuck && seeds_max >= SEEDS_MAX {
                break;
            }
            if is_stuck {
                seeds_max *= SEEDS_GROWTH;
            }
        }
        self.try_other_seeds(best, SEEDS_MAX)
    }

    fn should_stop(&self) -> bool {
        budget::spent() >= self.budget_end || (self.shrinker.is_stopped)()
    }

    /// The same failure where nothing goes wrong, if there is one in a run that may be longer. This comes first: once a case
    /// is small, a fault may be the only way to it in so few events, although the failure does not need it.
    fn try_without_faults(&mut self, found: Failing) -> Failing {
        let Some(fault_free) = passes::fault_free(&found) else {
            return found;
        };
        let events_max = found.events * FAULT_FREE_EVENTS_FACTOR + 1_000;
        let seeds = (EVENTS_PER_SEARCH / events_max).clamp(SEEDS_MIN, SAMPLE_SEEDS);
        let failures = |case: &Case| {
            let failures = parallel_map(self.shrinker.jobs, seeds, |seed| {
                let case = Case {
                    seed,
                    ..case.clone()
                };
                let trial = (self.shrinker.run)(&case, events_max);
                let failure = trial
                    .failure
                    .filter(|it| it.is_equivalent(&found.failure))?;
                Some(Failing {
                    case,
                    failure,
                    events: trial.events,
                    simulated_ns: trial.simulated_ns,
                })
            });
            failures.into_iter().flatten().collect::<Vec<_>>()
        };
        let fault_free = failures(&fault_free);
        // What has become rare is hard to make small.
        if fault_free.is_empty() || fault_free.len() * 2 < failures(&found.case).len() {
            return found;
        }
        let shortest = fault_free.into_iter().min_by_key(|it| it.events);
        let shortest = shortest.expect("there is one");
        self.events_min = shortest.events;
        (self.shrinker.tell)(&shortest);
        shortest
    }

    /// The smallest case to which proposals of one kind lead.
    fn apply_pass(&mut self, mut best: Failing, pass: passes::Pass, seeds_max: u64) -> Failing {
        if self.should_stop() {
            return best;
        }
        let seeds = match seeds_max {
            SEEDS_MIN => SEEDS_MIN,
            more => self.seeds_per_candidate(&best).min(more),
        };
        let mut next = 0;
        loop {
            let mut candidates = pass(&best);
            // After a proposal that was taken come those that have not been tried for longest.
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

    /// With how many seeds a simpler case is tried: the fewer runs fail, the more.
    fn seeds_per_candidate(&self, best: &Failing) -> u64 {
        let seeds = (EVENTS_PER_CASE / best.events.max(1)).clamp(SEEDS_MIN, SAMPLE_SEEDS);
        let failed = parallel_map(self.shrinker.jobs, seeds, |seed| {
            let case = Case {
                seed,
                ..best.case.clone()
            };
            let failure = (self.shrinker.run)(&case, best.events * 2).failure;
            failure.is_some_and(|it| it.is_equivalent(&best.failure))
        });
        let failed = failed.into_iter().filter(|failed| *failed).count() as u64;
        let seeds_max = EVENTS_PER_CASE / self.events_min.max(1);
        (3 * seeds / (failed + 1)).clamp(SEEDS_MIN, seeds_max.clamp(SEEDS_MIN, SEEDS_MAX))
    }

    /// Nearly the same case with another seed, if one fails much sooner.
    fn try_other_seeds(&mut self, mut best: Failing, seeds_max: u64) -> Failing {
        let events_max = EVENTS_PER_SEARCH * seeds_max / SEEDS_MAX;
        let seeds = |events: u64| (events_max / events.max(1)).clamp(20, 400);
        while let Some((_, smaller)) = self.try_candidates(
            &best,
            self.events_min * 3 / 4,
            &passes::aggressive_candidates(&best),
            seeds(self.events_min),
        ) {
            best = self.accept(smaller);
        }
        best
    }

    /// The first of these cases that fails in the same way and is simpler, with its own seed or another one; and its place.
    fn try_candidates(
        &self,
        best: &Failing,
        events_min: u64,
        candidates: &[Case],
        seeds: u64,
    ) -> Option<(usize, Failing)> {
        let bytes = best.text_bytes();
        let events_max = |candidate: &Case| match text_bytes(candidate).cmp(&bytes) {
            Less => events_min + events_min / 8 + 20,
            Equal => events_min.saturating_sub(1),
            Greater => events_min.saturating_sub(events_min / 16 + 1),
        };
        let events_max: Vec<_> = candidates.iter().map(events_max).collect();
        let others = (0..seeds).filter(|seed| *seed != best.case.seed);
        let seeds: Vec<_> = [best.case.seed].into_iter().chain(others).collect();
        let found = self.find_first(candidates.len() * seeds.len(), |number| {
            let index = number / seeds.len();
            let (candidate, events_max) = (&candidates[index], events_max[index]);
            let case = Case {
                seed: seeds[number % seeds.len()],
                ..candidate.clone()
            };
            let trial = (self.shrinker.run)(&case, events_max + 1);
            let failure = trial.failure.filter(|it| it.is_equivalent(&best.failure))?;
            (trial.events <= events_max).then_some(Failing {
                case,
                failure,
                events: trial.events,
                simulated_ns: trial.simulated_ns,
            })
        });
        found.map(|(number, failing)| (number / seeds.len(), failing))
    }

    /// The first number below `end` for which something is found before the search is over. Later ones are not waited for.
    fn find_first<T: Send>(
        &self,
        end: usize,
        find: impl Fn(usize) -> Option<T> + Sync,
    ) -> Option<(usize, T)> {
        let remaining = self.budget_end.saturating_sub(budget::spent());
        let (next, first, spent) = (
            AtomicUsize::new(0),
            AtomicUsize::new(end),
            AtomicU64::new(0),
        );
        let tried = Mutex::new(BTreeMap::new());
        let work = || loop {
            // All before the next number are tried in any case, so what they have taken already counts.
            let should_stop =
                spent.load(Ordering::Acquire) >= remaining || (self.shrinker.is_stopped)();
            let number = next.fetch_add(1, Ordering::Relaxed);
            if should_stop || number >= first.load(Ordering::Relaxed) {
                break;
            }
            let (found, cost) = budget::measure(|| find(number));
            spent.fetch_add(cost, Ordering::Release);
            if found.is_some() {
                first.fetch_min(number, Ordering::Relaxed);
            }
            let mut tried = tried.lock().expect("nobody panics with it");
            tried.insert(number, (found, cost));
        };
        if self.shrinker.jobs <= 1 {
            work();
        } else {
            std::thread::scope(|scope| {
                for _ in 0..self.shrinker.jobs {
                    scope.spawn(work);
                }
            });
        }
        // One thread alone would have come so far.
        let tried = tried.into_inner().expect("nobody panics with it");
        for (number, (found, cost)) in tried {
            if budget::spent() >= self.budget_end {
                break;
            }
            budget::add(cost);
            if let Some(it) = found {
                return Some((number, it));
            }
        }
        None
    }
}

/// Does something with each number below `end`, on several threads, and returns what came of it in order.
pub fn parallel_map<T: Send>(jobs: usize, end: u64, work: impl Fn(u64) -> T + Sync) -> Vec<T> {
    if jobs <= 1 {
        return (0..end).map(work).collect();
    }
    let (next, spent) = (AtomicU64::new(0), AtomicU64::new(0));
    let results = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= end {
                        break;
                    }
                    let (it, cost) = budget::measure(|| work(number));
                    spent.fetch_add(cost, Ordering::Relaxed);
                    results
                        .lock()
                        .expect("nobody panics with it")
                        .insert(number, it);
                }
            });
        }
    });
    budget::add(spent.into_inner());
    let results = results.into_inner().expect("nobody panics with it");
    results.into_values().collect()
}
