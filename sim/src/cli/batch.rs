//! Runs a range of seeds for several scenarios on a thread pool, with a watchdog for hung runs.
//! Each run is single-threaded.

use std::ops::Range;
use std::time::Duration;

use quorate_sim::case::options::Branch;
use quorate_sim::engine::run::SeedReport;
use quorate_sim::search::guide::{Guide, Path};
use quorate_sim_search::{CpuTimer, Job, Search};

use super::case_source::CaseSource;

/// The CPU time after which a run is reported as hung. Even on a slow machine, a run that is not
/// hung finishes sooner.
const HANG_TIMEOUT: Duration = Duration::from_secs(600);
/// The same limit for a random run in an optimized build. Unlike a scenario's, its workload is
/// bounded, and takes a few seconds at most.
const RANDOM_HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// A set of simulation runs: one run for each combination of a source and a seed. A source turns a
/// seed into a test case. There are three kinds of source: a scenario file, a fully random
/// configuration, and the standard benchmark configuration.
pub(crate) struct Batch<'a> {
    pub(crate) sources: &'a [CaseSource],
    /// The seeds to run for each element of `sources`.
    pub(crate) seeds: Range<u64>,
    /// Whether to honor `seed = N` in a scenario file. If this is true, such a scenario runs only
    /// seed `N`, and `seeds` is ignored for it.
    pub(crate) uses_pinned_seeds: bool,
    /// The number of worker threads.
    pub(crate) jobs: usize,
    /// The wall-clock time after which no new run starts.
    pub(crate) time_limit: Option<Duration>,
    /// Whether to stop after the first failure.
    pub(crate) fail_fast: bool,
    /// Whether branches of earlier runs take the place of most seeds.
    pub(crate) is_guided: bool,
}

/// The report and timing of a finished run.
pub(crate) struct FinishedRun {
    /// The index of the run's scenario or configuration in `Batch::sources`.
    pub(crate) source: usize,
    /// The branches that a guided search has added to the seed.
    pub(crate) branches: Vec<Branch>,
    pub(crate) report: SeedReport,
    pub(crate) wall: Duration,
    /// The CPU time of the run, or `None` if `/proc` is unavailable.
    pub(crate) cpu_time: Option<Duration>,
}

impl Batch<'_> {
    /// Returns the number of runs for each source.
    pub(crate) fn runs(&self) -> Vec<u64> {
        let seeds = (0..self.sources.len()).map(|source| self.seeds_of(source));
        seeds.map(|it| it.end - it.start).collect()
    }

    /// Returns the seeds to run for `self.sources[source]`.
    pub(crate) fn seeds_of(&self, source: usize) -> Range<u64> {
        let scenario = self.sources[source].scenario();
        let pinned = scenario.and_then(|scenario| scenario.seed);
        match pinned.filter(|_| self.uses_pinned_seeds) {
            Some(seed) => seed..seed.saturating_add(1),
            None => self.seeds.clone(),
        }
    }

    /// Runs the seeds of all sources, and calls `on_result` for each run in order of completion.
    pub(crate) fn run(&self, mut on_result: impl FnMut(FinishedRun)) {
        let search = Search::new(self.jobs)
            .time_limit(self.time_limit)
            .fail_fast(self.fail_fast);
        let guides: Vec<_> = self.sources.iter().map(|_| Guide::default()).collect();
        let run = |source, number| {
            let seed = self.seeds_of(source).start + number;
            self.run_one(source, seed, self.is_guided.then(|| &guides[source]))
        };
        let on_result = |finished: FinishedRun| {
            let has_failed = finished.report.failure.is_some();
            on_result(finished);
            has_failed
        };
        search.run_each(&self.runs(), run, on_result);
    }

    fn run_one(&self, index: usize, seed: u64, guide: Option<&Guide>) -> FinishedRun {
        let (timer, plain) = (CpuTimer::start(), &self.sources[index]);
        let path = guide.map_or_else(
            || Path::plain(seed),
            |it| it.choose(seed, |it| plain.case(it)),
        );
        let source = plain.with_branches(&path.branches);
        let job = Job {
            name: source.describe(path.seed),
            command: source.repro(path.seed),
            cpu_time_max: match source.scenario() {
                None if !cfg!(debug_assertions) => RANDOM_HANG_TIMEOUT,
                _ => HANG_TIMEOUT,
            },
        };
        let report = job.run(|| match guide {
            Some(guide) => guide.run(plain.case(path.seed), &path),
            None => plain.run(seed, false),
        });
        FinishedRun {
            source: index,
            branches: path.branches,
            report,
            wall: timer.wall_time(),
            cpu_time: timer.cpu_time(),
        }
    }
}
