//! Running many seeds of many scenarios, on as many threads as asked for. A run itself has no threads.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_sim::cause::Headline;
use quorate_sim::record::Record;
use quorate_sim::run::{Failure, SeedReport};

use crate::case_source::CaseSource;

/// No run computes for so long, on any machine: one that does never ends.
const HANG_TIMEOUT: Duration = Duration::from_secs(600);
/// How often that is looked at.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// What each thread runs, and for how long.
type Running = Mutex<Vec<Option<(usize, u64, CpuTimer)>>>;

/// Work of a thread. It lasts as long as the thread has had a core for it, where the system tells: what else the machine does
/// must decide nothing.
struct CpuTimer {
    /// The thread's folder in `/proc`.
    thread: Option<PathBuf>,
    cpu_time_at_start: Duration,
    started_at: Instant,
}

impl CpuTimer {
    /// The present thread begins.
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

    /// For how long it has had a core, where the system tells.
    fn cpu_time(&self) -> Option<Duration> {
        let now = cpu_time(self.thread.as_deref()?)?;
        Some(now.saturating_sub(self.cpu_time_at_start))
    }

    fn elapsed(&self) -> Duration {
        self.cpu_time().unwrap_or_else(|| self.started_at.elapsed())
    }
}

/// What is to be run.
pub(crate) struct Batch<'a> {
    pub(crate) sources: &'a [CaseSource],
    /// The seeds of each of them.
    pub(crate) seeds: Range<u64>,
    /// Whether a scenario that names a seed is run with that one alone.
    pub(crate) uses_pinned_seeds: bool,
    /// How many run at the same time.
    pub(crate) jobs: usize,
    /// No run begins later.
    pub(crate) time_limit: Option<Duration>,
    /// Whether no run begins after one has failed.
    pub(crate) fail_fast: bool,
}

/// A run that is over.
pub(crate) struct FinishedRun {
    /// The place of its subject.
    pub(crate) source: usize,
    pub(crate) report: SeedReport,
    pub(crate) wall: Duration,
    /// For how long it had a core, where the system tells.
    pub(crate) cpu_time: Option<Duration>,
}

impl Batch<'_> {
    /// How many runs there are.
    pub(crate) fn len(&self) -> usize {
        let sources = 0..self.sources.len();
        sources.map(|source| self.count(source)).sum()
    }

    /// The seeds of the subject with this place.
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

    /// Runs all, subject by subject. What is over is taken in the order in which it ends.
    pub(crate) fn run(&self, mut on_result: impl FnMut(FinishedRun)) {
        let start = Instant::now();
        let next = AtomicUsize::new(0);
        let running: Running = Mutex::new((0..self.jobs).map(|_| None).collect());
        let is_past_limit = || {
            self.time_limit
                .is_some_and(|limit| start.elapsed() >= limit)
        };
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
                match receiver.recv_timeout(WATCHDOG_INTERVAL) {
                    Ok(finished) => {
                        let is_last = self.fail_fast && finished.report.failure.is_some();
                        on_result(finished);
                        if is_last {
                            break;
                        }
                    }
                    Err(RecvTimeoutError::Timeout) => self.exit_if_hung(&running),
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
        });
    }

    /// Ends the program if a run does not end: no thread can be stopped that goes round and round.
    fn exit_if_hung(&self, running: &Running) {
        let hung = lock(running)
            .iter()
            .flatten()
            .find_map(|(source, seed, timer)| {
                (timer.elapsed() > HANG_TIMEOUT).then_some((*source, *seed))
            });
        let Some((source, seed)) = hung else {
            return;
        };
        let (source, seconds) = (&self.sources[source], HANG_TIMEOUT.as_secs());
        let failure = Failure {
            checker: "Simulation hang".to_owned(),
            message: format!(
                "{} is still running after {seconds} s of CPU time",
                source.describe(seed)
            ),
        };
        let mut headline = Headline::new(&failure, &Record::default(), source.repro(seed));
        headline.hint = "the end of the trace that the command below prints".to_owned();
        eprintln!("{headline}\n\nTo reproduce:\n{}", headline.command);
        std::process::exit(1);
    }

    /// The subject and the seed of a run.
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
            wall: timer.started_at.elapsed(),
            cpu_time: timer.cpu_time(),
        }
    }
}

fn lock(running: &Running) -> std::sync::MutexGuard<'_, Vec<Option<(usize, u64, CpuTimer)>>> {
    running.lock().unwrap_or_else(PoisonError::into_inner)
}

/// For how long a thread has had a core in all.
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
        let (ready, begins) = channel();
        let (end, ends) = channel::<()>();
        let waiting = std::thread::spawn(move || {
            let timer = CpuTimer::start();
            ready.send(()).expect("somebody listens");
            ends.recv().expect("somebody says so");
            (timer.cpu_time(), timer.started_at.elapsed())
        });
        begins.recv().expect("it begins");
        let timer = CpuTimer::start();
        while timer.elapsed() < Duration::from_millis(50) {}
        end.send(()).expect("somebody waits");
        let (used, waited) = waiting.join().expect("it does not panic");
        assert!(
            used.is_none_or(|used| used < waited / 2),
            "{used:?} of {waited:?}"
        );
    }
}
