//! Runs a range of seeds for several scenarios on a thread pool, with a watchdog for hung runs.
//! Each run is single-threaded.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_sim::cause::Headline;
use quorate_sim::record::Record;
use quorate_sim::run::{Failure, SeedReport};

use super::case_source::CaseSource;
use super::disaster::Outcome;

/// The CPU time after which a run is reported as hung. Even on a slow machine, a run that is not
/// hung finishes sooner.
const HANG_TIMEOUT: Duration = Duration::from_secs(600);
/// The same limit for a random run in an optimized build. Unlike a scenario's, its workload is
/// bounded, and takes a few seconds at most.
const RANDOM_HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the watchdog checks for hung runs.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// The run that each worker thread is executing, as (index into `Batch::sources`, seed, CPU timer).
/// An idle thread's element is `None`.
type Running = Mutex<Vec<Option<(usize, u64, CpuTimer)>>>;

/// Measures the CPU time of a thread, so that other load on the machine cannot make a run appear
/// hung. Falls back to wall-clock time if `/proc` is unavailable.
struct CpuTimer {
    /// The thread's directory in `/proc`.
    thread: Option<PathBuf>,
    cpu_time_at_start: Duration,
    started_at: Instant,
}

impl CpuTimer {
    /// Starts measuring the current thread.
    fn start() -> Self {
        let thread = std::fs::read_link("/proc/thread-self").ok();
        let thread = thread.map(|thread| Path::new("/proc").join(thread));
        let cpu_time_at_start = thread.as_deref().and_then(cpu_time);
        Self {
            thread: thread.filter(|_| cpu_time_at_start.is_some()),
            cpu_time_at_start: cpu_time_at_start.unwrap_or_default(),
            started_at: Instant::now(),
        }
    }

    /// Returns the CPU time used since the start, or `None` if `/proc` is unavailable.
    fn cpu_time(&self) -> Option<Duration> {
        let now = cpu_time(self.thread.as_deref()?)?;
        Some(now.saturating_sub(self.cpu_time_at_start))
    }

    fn elapsed(&self) -> Duration {
        self.cpu_time().unwrap_or_else(|| self.started_at.elapsed())
    }
}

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
    /// The seed of the backup or recovery simulation that accompanied this run, if any.
    pub(crate) disaster: Option<Outcome>,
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
        let start = Instant::now();
        let next = AtomicUsize::new(0);
        let running: Running = Mutex::new((0..self.jobs).map(|_| None).collect());
        let is_past_limit = || self.time_limit.is_some_and(|it| start.elapsed() >= it);
        std::thread::scope(|scope| {
            let (sender, receiver) = channel();
            for job in 0..self.jobs {
                let (sender, next, is_past_limit, running) =
                    (sender.clone(), &next, &is_past_limit, &running);
                scope.spawn(move || {
                    loop {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if number >= self.len() || is_past_limit() {
                            break;
                        }
                        let (source, seed) = self.locate(number);
                        let set_running = |current| lock(running)[job] = current;
                        set_running(Some((source, seed, CpuTimer::start())));
                        let finished = self.run_one(source, seed);
                        set_running(None);
                        if sender.send(finished).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            loop {
                self.exit_if_hung(&running);
                match receiver.recv_timeout(WATCHDOG_INTERVAL) {
                    Ok(finished) => {
                        let has_failed = finished.report.failure.is_some()
                            || finished.disaster.as_ref().is_some_and(Outcome::is_failure);
                        let is_last = self.fail_fast && has_failed;
                        on_result(finished);
                        if is_last {
                            break;
                        }
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
        });
    }

    /// If a run has exceeded its time limit, reports it and exits the whole process, because a
    /// spinning thread cannot be canceled.
    fn exit_if_hung(&self, running: &Running) {
        let running = lock(running);
        let mut runs = running.iter().flatten();
        let timeout = |source: usize| match self.sources[source].scenario() {
            None if !cfg!(debug_assertions) => RANDOM_HANG_TIMEOUT,
            _ => HANG_TIMEOUT,
        };
        let Some(&(source, seed, _)) =
            runs.find(|(source, _, timer)| timer.elapsed() > timeout(*source))
        else {
            return;
        };
        let (source, seconds) = (&self.sources[source], timeout(source).as_secs());
        let name = source.describe(seed);
        let failure = Failure {
            checker: "Simulation hang".to_owned(),
            message: format!("{name} is still running after {seconds} s of CPU time"),
        };
        let mut headline = Headline::new(&failure, &Record::default(), source.repro(seed));
        headline.hint = "the end of the trace that the command below prints".to_owned();
        eprintln!("{headline}\n\nTo reproduce:\n{}", headline.command);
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
        let is_random = matches!(self.sources[source], CaseSource::Random);
        FinishedRun {
            source,
            report,
            wall: timer.started_at.elapsed(),
            cpu_time: timer.cpu_time(),
            disaster: is_random.then(|| Outcome::accompanying(seed)).flatten(),
        }
    }
}

fn lock(running: &Running) -> std::sync::MutexGuard<'_, Vec<Option<(usize, u64, CpuTimer)>>> {
    running.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the total CPU time of the thread whose `/proc` directory is `thread`.
fn cpu_time(thread: &Path) -> Option<Duration> {
    let text = std::fs::read_to_string(thread.join("schedstat")).ok()?;
    let nanos = text.split_whitespace().next()?.parse().ok()?;
    Some(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_thread_uses_no_cpu_time() {
        let (ready_tx, ready_rx) = channel();
        let (stop_tx, stop_rx) = channel::<()>();
        let waiting = std::thread::spawn(move || {
            let timer = CpuTimer::start();
            ready_tx.send(()).unwrap();
            stop_rx.recv().unwrap();
            (timer.cpu_time(), timer.started_at.elapsed())
        });
        ready_rx.recv().unwrap();
        let timer = CpuTimer::start();
        while timer.elapsed() < Duration::from_millis(50) {}
        stop_tx.send(()).unwrap();
        let (used, waited) = waiting.join().unwrap();
        assert!(
            used.is_none_or(|used| used < waited / 2),
            "{used:?} of {waited:?}"
        );
    }
}
