//! Runs a range of seeds for several scenarios on a thread pool, with a watchdog for hung runs.
//! Each run is single-threaded.

use std::ops::Range;
use std::time::Duration;

use quorate_sim::internal::run::SeedReport;
use quorate_sim_search::{CpuTimer, Report, Search};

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
}

/// The report and timing of a finished run.
pub(crate) struct FinishedRun {
    /// The index of the run's scenario or configuration in `Batch::sources`.
    pub(crate) source: usize,
    pub(crate) report: SeedReport,
    pub(crate) wall: Duration,
    /// The CPU time of the run, or `None` if `/proc` is unavailable.
    pub(crate) cpu_time: Option<Duration>,
}

impl Batch<'_> {
    /// Returns the total number of runs.
    pub(crate) fn len(&self) -> usize {
        let sources = 0..self.sources.len();
        sources.map(|source| self.count(source)).sum()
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

    fn count(&self, source: usize) -> usize {
        let seeds = self.seeds_of(source);
        (seeds.end - seeds.start) as usize
    }

    /// Runs every seed of each scenario or configuration in `sources`. Runs are started in the
    /// order of `sources`, but execute in parallel. Calls `on_result` for each run, in order of
    /// completion.
    pub(crate) fn run(&self, mut on_result: impl FnMut(FinishedRun)) {
        let search = Search::new(self.jobs)
            .time_limit(self.time_limit)
            .fail_fast(self.fail_fast);
        let run = |number| {
            let (source, seed) = self.locate(number as usize);
            self.run_one(source, seed)
        };
        let on_result = |finished: FinishedRun| {
            let has_failed = finished.report.failure.is_some();
            on_result(finished);
            has_failed
        };
        search
            .watchdog(&|number, cpu_time| self.exit_if_hung(number, cpu_time))
            .run(self.len() as u64, run, on_result);
    }

    /// If a run has exceeded its time limit, reports it and exits the whole process, because a
    /// spinning thread cannot be canceled.
    fn exit_if_hung(&self, number: u64, cpu_time: Duration) {
        let (source, seed) = self.locate(number as usize);
        let source = &self.sources[source];
        let timeout = match source.scenario() {
            None if !cfg!(debug_assertions) => RANDOM_HANG_TIMEOUT,
            _ => HANG_TIMEOUT,
        };
        if cpu_time <= timeout {
            return;
        }
        let (name, command) = (source.describe(seed), source.repro(seed));
        let evidence = format!("{name} is still running after {timeout:?} of CPU time");
        let report = Report::new(source.suite(), "Simulation hang", evidence, &command)
            .hint("the end of the trace that the command below prints");
        eprintln!("{report}\n\nTo reproduce:\n{command}");
        std::process::exit(1);
    }

    /// Takes `number`, the position of a run in the batch. Returns the index in `sources` of the
    /// run's scenario or configuration, and the run's seed.
    fn locate(&self, number: usize) -> (usize, u64) {
        let (mut source, mut offset) = (0, number);
        while offset >= self.count(source) {
            offset -= self.count(source);
            source += 1;
        }
        (source, self.seeds_of(source).start + offset as u64)
    }

    fn run_one(&self, source: usize, seed: u64) -> FinishedRun {
        let timer = CpuTimer::start();
        let report = self.sources[source].run(seed, false);
        FinishedRun {
            source,
            report,
            wall: timer.wall_time(),
            cpu_time: timer.cpu_time(),
        }
    }
}
