//! The ways to simplify a failing run of a user's test: fewer faults, smaller test parameters, less
//! randomness, or another seed.

use quorate_sim_search::{Trial, minimize};

use super::case::{Case, FIXABLE_SOURCES};
use super::trial::FailingRun;

/// Limits the length of each run that the shrinker tries. A run is aborted once its event count
/// reaches this multiple of the failing run's event count.
const EVENT_LIMIT_FACTOR: u64 = 4;

/// Number of other seeds that the shrinker tries, in search of one that fails in the same way after
/// fewer events.
const ALTERNATIVE_SEEDS: u64 = 100;

/// Searches for smaller failing runs.
pub(super) struct Shrinker<'s> {
    /// Runs a case for at most the given number of events. Returns `None` if the run does not fail.
    pub(super) run: &'s dyn Fn(&Case, u64) -> Option<FailingRun>,
    /// Returns whether the shrinker has reached its limit on events or runs, and must stop.
    pub(super) is_exhausted: &'s dyn Fn() -> bool,
    /// Called with each smaller failing run that is found.
    pub(super) on_progress: &'s dyn Fn(&FailingRun),
}

impl Shrinker<'_> {
    pub(super) fn shrink(&self, failing: FailingRun) -> FailingRun {
        let small = self.minimize(failing);
        let other = self.try_other_seeds(&small);
        other.map_or(small, |other| self.minimize(other))
    }

    /// Searches for another seed that fails in the same way with fewer faults, or with as many
    /// faults and fewer events.
    fn try_other_seeds(&self, failing: &FailingRun) -> Option<FailingRun> {
        let mut best: Option<FailingRun> = None;
        for seed in 0..ALTERNATIVE_SEEDS {
            let current = best.as_ref().unwrap_or(failing);
            let case = Case {
                seed,
                faults: None,
                ..failing.case.clone()
            };
            let events_max = current.stats.events.saturating_sub(1);
            if (self.is_exhausted)() {
                break;
            }
            let other = (self.run)(&case, events_max);
            let Some(mut other) = other.filter(|it| it.failure.is_equivalent(&failing.failure))
            else {
                continue;
            };
            self.shrink_faults(&mut other);
            let size = |it: &FailingRun| (it.stats.faults.len(), it.stats.events);
            if size(&other) < size(current) {
                (self.on_progress)(&other);
                best = Some(other);
            }
        }
        best
    }

    fn minimize(&self, mut failing: FailingRun) -> FailingRun {
        loop {
            let before = failing.case.clone();
            self.shrink_parameters(&mut failing);
            self.shrink_faults(&mut failing);
            self.remove_randomness(&mut failing);
            if failing.case == before || (self.is_exhausted)() {
                return failing;
            }
        }
    }

    /// Runs `case` and returns whether it fails in the same way. If so, the new run replaces
    /// `failing`.
    fn try_case(&self, failing: &mut FailingRun, case: Case) -> bool {
        if (self.is_exhausted)() {
            return false;
        }
        let events_max = failing.stats.events * EVENT_LIMIT_FACTOR;
        let smaller = (self.run)(&case, events_max);
        let smaller = smaller.filter(|it| it.failure.is_equivalent(&failing.failure));
        let is_smaller = smaller.is_some();
        smaller.iter().for_each(self.on_progress);
        *failing = smaller.unwrap_or_else(|| failing.clone());
        is_smaller
    }

    fn shrink_parameters(&self, failing: &mut FailingRun) {
        let mut min = failing.case.clone();
        let parameters = failing.stats.parameters.clone();
        min.parameters = parameters
            .iter()
            .map(|(name, (_, min))| (name.clone(), *min))
            .collect();
        let is_min = |(value, min): &(u64, u64)| value == min;
        if parameters.values().all(is_min) || self.try_case(failing, min) {
            return;
        }
        for name in parameters.keys() {
            // Binary search for the smallest value of this parameter at which the test still fails.
            // `failed` is the smallest value known to fail. `passed` is the largest value known not
            // to fail, if there is one.
            let Some(&(mut failed, min)) = failing.stats.parameters.get(name) else {
                continue;
            };
            let mut passed = None;
            while passed.map_or(min, |passed| passed + 1) < failed {
                let value = passed.map_or(min, |passed| passed + (failed - passed) / 2);
                let mut case = failing.case.clone();
                case.parameters.insert(name.clone(), value);
                match self.try_case(failing, case) {
                    true => failed = value,
                    false => passed = Some(value),
                }
            }
        }
    }

    fn shrink_faults(&self, failing: &mut FailingRun) {
        let injected = |failing: &FailingRun| failing.stats.faults.keys().copied().collect();
        if failing.faults.is_some() {
            return;
        }
        let faults = minimize(injected(failing), |subset| {
            let mut case = failing.case.clone();
            case.faults = Some(subset.iter().copied().collect());
            match self.try_case(failing, case) {
                true => Trial::Fails(injected(failing)),
                false if (self.is_exhausted)() => Trial::Stopped,
                false => Trial::Passes,
            }
        });
        failing.case.faults = Some(faults.kept.iter().copied().collect());
        failing.faults = Some(faults);
    }

    fn remove_randomness(&self, failing: &mut FailingRun) {
        for name in FIXABLE_SOURCES {
            let sources = failing.case.random_sources.without(name);
            if sources != failing.case.random_sources {
                let case = Case {
                    random_sources: sources,
                    ..failing.case.clone()
                };
                self.try_case(failing, case);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::trial::TrialStats;

    /// A fake test that fails if faults 3 and 9 are both injected and there are at least two
    /// rounds. Lower seeds fail after fewer events.
    fn run(case: &Case, events_max: u64) -> Option<FailingRun> {
        let faults = (1..=20).filter(|it| {
            let allowed = case.faults.as_ref();
            allowed.is_none_or(|allowed| allowed.contains(it))
        });
        let faults: Vec<u64> = faults.collect();
        let rounds = case.parameters.get("rounds").copied().unwrap_or(8);
        let keys = case.parameters.get("keys").copied().unwrap_or(5);
        let events = 100 + case.seed;
        let fails = faults.contains(&3) && faults.contains(&9) && rounds >= 2;
        let fails = fails && events <= events_max;
        let stats = TrialStats {
            faults: faults.iter().map(|it| (*it, String::new())).collect(),
            parameters: [
                ("rounds".to_owned(), (rounds, 1)),
                ("keys".to_owned(), (keys, 1)),
            ]
            .into(),
            events,
            ..TrialStats::default()
        };
        fails.then(|| FailingRun::new(case.clone(), stats, String::new()))
    }

    #[test]
    fn shrinking_keeps_only_what_the_failure_needs() {
        let first = run(&Case::from(7), u64::MAX).unwrap();
        let shrinker = Shrinker {
            run: &run,
            is_exhausted: &|| false,
            on_progress: &|_| {},
        };
        let small = shrinker.shrink(first.clone());
        assert_eq!(
            small.case.to_string(),
            "0,faults=3+9,plain=network+disks,keys=1,rounds=2",
            "shrinking switches to the seed that fails soonest"
        );
        let shrinker = Shrinker {
            run: &run,
            is_exhausted: &|| true,
            on_progress: &|_| {},
        };
        let faults = shrinker.shrink(first).faults.unwrap();
        assert_eq!((faults.kept.len(), faults.needed.len()), (20, 0));
    }
}
