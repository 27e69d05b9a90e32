//! Runs seeds in parallel to find the ones that expose injected bugs.

use std::time::{Duration, Instant};

use quorate_core::bugs::Bug;

use super::Runs;
use crate::case::options::Case;
use crate::engine::run::{SeedReport, run_at_most};
use crate::scenario::ScenarioError;
use crate::search::parallel::parallel_for_each;

/// The spacing of starting seeds when several independent searches look for the same injected bug.
/// Each search tries consecutive seeds, beginning with its starting seed.
pub const SEARCH_SEED_STRIDE: u64 = 1_000_000;

/// A bug to inject, and the runs in which to search for it.
#[derive(Debug)]
pub struct BugTarget {
    /// The bug to inject.
    pub bug: Bug,
    /// The runs that expose the bug.
    pub runs: Runs,
}

/// The limits and the parallelism of the searches for injected bugs.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// The number of independent searches per bug. Each search tries a different range of seeds
    /// until a run fails.
    pub searches: u64,
    /// The maximum number of seeds in one search.
    pub seeds_max: u64,
    /// The number of searches that run in parallel.
    pub jobs: usize,
}

/// The result of one search for one bug.
#[derive(Debug)]
pub struct SearchResult {
    /// The index of the bug in the slice passed to [`Search::run`].
    pub target_index: usize,
    /// The first failing run, or `None` if no run failed.
    pub detection: Option<Detection>,
    /// The wall-clock duration of the search.
    pub took: Duration,
}

/// A run that failed while a bug was injected.
#[derive(Clone, Debug)]
pub struct Detection {
    /// The seed of the failing run.
    pub seed: u64,
    /// The number of seeds that the search tried, including the failing one.
    pub seeds: u64,
    /// The ID of the violated property.
    pub property: String,
    /// The number of events up to the failure.
    pub events: u64,
    /// Whether the same seed passes when the bug is not injected. If the seed still fails, the bug
    /// did not cause the failure.
    pub passes_without_bug: bool,
}

impl BugTarget {
    /// Prepares the search for a bug. If the bug needs a scenario, loads the scenario from
    /// `scenarios/` in the working directory.
    pub fn new(bug: Bug) -> Result<Self, ScenarioError> {
        let runs = Runs::of(bug)?;
        Ok(Self { bug, runs })
    }

    /// Returns the test case for `seed`.
    pub fn sample(&self, seed: u64) -> Case {
        self.runs.sample(seed)
    }

    pub(super) fn run(&self, seed: u64) -> SeedReport {
        run_at_most(self.sample(seed), false, u64::MAX)
    }

    /// Runs up to `seeds_max` seeds with the bug injected, and returns the first failure. Starts
    /// at `from`, unless the bug has a known seed.
    pub fn find_failure(&self, from: u64, seeds_max: u64) -> Option<Detection> {
        let from = match self.runs {
            Runs::RandomFrom(known) => known,
            Runs::Suite(_) | Runs::Scenario(_) => from,
        };
        let mut reports = (from..from + seeds_max).map(|seed| self.run(seed));
        let failed = self.with_bug(|| reports.find(|report| report.failure.is_some()))?;
        Some(Detection {
            seed: failed.seed,
            seeds: failed.seed - from + 1,
            property: failed.failure?.checker,
            events: failed.events,
            passes_without_bug: self.run(failed.seed).failure.is_none(),
        })
    }
}

impl Search {
    /// For each injected bug in `targets`, runs several searches for a seed that exposes the bug.
    /// Each search tries a different range of seeds. Calls `on_result` as each search finishes.
    pub fn run(&self, targets: &[BugTarget], mut on_result: impl FnMut(SearchResult)) {
        let run_search = |number: usize| {
            let (attempt, target) = (number / targets.len(), number % targets.len());
            let start = Instant::now();
            let from = (attempt as u64 + 1) * SEARCH_SEED_STRIDE;
            SearchResult {
                target_index: target,
                detection: targets[target].find_failure(from, self.seeds_max),
                took: start.elapsed(),
            }
        };
        let all = targets.len() * self.searches as usize;
        parallel_for_each(self.jobs, all, run_search, |_, attempt| on_result(attempt));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn injected_bug_is_found_and_its_seed_passes_without_it() {
        let targets = [BugTarget::new(Bug::AnswerBeforeSync).unwrap()];
        let search = Search {
            searches: 2,
            seeds_max: 50,
            jobs: 2,
        };
        let mut detections = Vec::new();
        search.run(&targets, |result| detections.extend(result.detection));
        assert_eq!(detections.len(), 2, "{detections:?}");
        assert!(
            detections
                .iter()
                .all(|detection| detection.passes_without_bug)
        );
    }
}
