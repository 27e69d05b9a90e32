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

use crate::subject::Subject;

/// No run computes for so long, on any machine: one that does never ends.
const PATIENCE: Duration = Duration::from_secs(600);
/// How often that is looked at.
const LOOK: Duration = Duration::from_secs(1);

/// What each thread runs, and for how long.
type Running = Mutex<Vec<Option<(usize, u64, Stint)>>>;

/// Work of a thread. It lasts as long as the thread has had a core for it, where the system tells: what else the machine does
/// must decide nothing.
struct Stint {
    /// The thread's folder in `/proc`.
    thread: Option<PathBuf>,
    busy_before: Duration,
    begun: Instant,
}

impl Stint {
    /// The present thread begins.
    fn begin() -> Self {
        let thread = std::fs::read_link("/proc/thread-self").ok();
        let thread = thread.map(|thread| Path::new("/proc").join(thread));
        let busy_before = thread.as_deref().and_then(busy);
        Self {
            thread: thread.filter(|_| busy_before.is_some()),
            busy_before: busy_before.unwrap_or_default(),
            begun: Instant::now(),
        }
    }

    /// For how long it has had a core, where the system tells.
    fn busy(&self) -> Option<Duration> {
        let now = busy(self.thread.as_deref()?)?;
        Some(now.saturating_sub(self.busy_before))
    }

    fn lasted(&self) -> Duration {
        self.busy().unwrap_or_else(|| self.begun.elapsed())
    }
}

/// What is to be run.
pub(crate) struct Batch<'a> {
    pub(crate) subjects: &'a [Subject],
    /// The seeds of each of them.
    pub(crate) seeds: Range<u64>,
    /// Whether a scenario that names a seed is run with that one alone.
    pub(crate) prefers_own_seeds: bool,
    /// How many run at the same time.
    pub(crate) jobs: usize,
    /// No run begins later.
    pub(crate) time_limit: Option<Duration>,
    /// Whether no run begins after one has failed.
    pub(crate) stops_at_failure: bool,
}

/// A run that is over.
pub(crate) struct Ran {
    /// The place of its subject.
    pub(crate) subject: usize,
    pub(crate) report: SeedReport,
    pub(crate) wall: Duration,
    /// For how long it had a core, where the system tells.
    pub(crate) busy: Option<Duration>,
}

impl Batch<'_> {
    /// How many runs there are.
    pub(crate) fn len(&self) -> usize {
        let subjects = 0..self.subjects.len();
        subjects.map(|subject| self.count(subject)).sum()
    }

    /// The seeds of the subject with this place.
    pub(crate) fn seeds_of(&self, subject: usize) -> Range<u64> {
        let scenario = self.subjects[subject].scenario();
        let own = scenario.and_then(|scenario| scenario.seed);
        match own.filter(|_| self.prefers_own_seeds) {
            Some(seed) => seed..seed.saturating_add(1),
            None => self.seeds.clone(),
        }
    }

    fn count(&self, subject: usize) -> usize {
        let seeds = self.seeds_of(subject);
        (seeds.end - seeds.start) as usize
    }

    /// Runs all, subject by subject. What is over is taken in the order in which it ends.
    pub(crate) fn run(&self, mut take: impl FnMut(Ran)) {
        let begun = Instant::now();
        let next = AtomicUsize::new(0);
        let running: Running = Mutex::new((0..self.jobs).map(|_| None).collect());
        let is_late = || {
            self.time_limit
                .is_some_and(|limit| begun.elapsed() >= limit)
        };
        std::thread::scope(|scope| {
            let (done, over) = channel();
            for job in 0..self.jobs {
                let (done, next, is_late, running) = (done.clone(), &next, &is_late, &running);
                scope.spawn(move || {
                    loop {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if number >= self.len() || is_late() {
                            break;
                        }
                        let (subject, seed) = self.place(number);
                        let now_runs = |what| lock(running)[job] = what;
                        now_runs(Some((subject, seed, Stint::begin())));
                        let ran = self.one(subject, seed);
                        now_runs(None);
                        if done.send(ran).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(done);
            loop {
                match over.recv_timeout(LOOK) {
                    Ok(ran) => {
                        let is_last = self.stops_at_failure && ran.report.failure.is_some();
                        take(ran);
                        if is_last {
                            break;
                        }
                    }
                    Err(RecvTimeoutError::Timeout) => self.give_up_endless(&running),
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
        });
    }

    /// Ends the program if a run does not end: no thread can be stopped that goes round and round.
    fn give_up_endless(&self, running: &Running) {
        let endless = lock(running)
            .iter()
            .flatten()
            .find_map(|(subject, seed, stint)| {
                (stint.lasted() > PATIENCE).then_some((*subject, *seed))
            });
        let Some((subject, seed)) = endless else {
            return;
        };
        let (subject, seconds) = (&self.subjects[subject], PATIENCE.as_secs());
        let failure = Failure {
            checker: "Simulation hang".to_owned(),
            message: format!(
                "{} is still running after {seconds} s of CPU time",
                subject.describe(seed)
            ),
        };
        let mut headline = Headline::new(&failure, &Record::default(), subject.repro(seed));
        headline.hint = "the end of the trace that the command below prints".to_owned();
        eprintln!("{headline}\n\nTo reproduce:\n{}", headline.command);
        std::process::exit(1);
    }

    /// The subject and the seed of a run.
    fn place(&self, number: usize) -> (usize, u64) {
        let (mut subject, mut place) = (0, number);
        while place >= self.count(subject) {
            place -= self.count(subject);
            subject += 1;
        }
        (subject, self.seeds_of(subject).start + place as u64)
    }

    fn one(&self, subject: usize, seed: u64) -> Ran {
        let stint = Stint::begin();
        let report = self.subjects[subject].run(seed, false);
        Ran {
            subject,
            report,
            wall: stint.begun.elapsed(),
            busy: stint.busy(),
        }
    }
}

fn lock(running: &Running) -> std::sync::MutexGuard<'_, Vec<Option<(usize, u64, Stint)>>> {
    running.lock().unwrap_or_else(PoisonError::into_inner)
}

/// For how long a thread has had a core in all.
fn busy(thread: &Path) -> Option<Duration> {
    let text = std::fs::read_to_string(thread.join("schedstat")).ok()?;
    let nanos = text.split_whitespace().next()?.parse().ok()?;
    Some(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_waits_works_on_nothing() {
        let (ready, begins) = channel();
        let (end, ends) = channel::<()>();
        let waiting = std::thread::spawn(move || {
            let stint = Stint::begin();
            ready.send(()).expect("somebody listens");
            ends.recv().expect("somebody says so");
            (stint.busy(), stint.begun.elapsed())
        });
        begins.recv().expect("it begins");
        let stint = Stint::begin();
        while stint.lasted() < Duration::from_millis(50) {}
        end.send(()).expect("somebody waits");
        let (busy, waited) = waiting.join().expect("it does not panic");
        assert!(
            busy.is_none_or(|busy| busy < waited / 2),
            "{busy:?} of {waited:?}"
        );
    }
}
