//! Runs seeds on a thread pool, with progress lines, a time limit and a watchdog.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use crate::cpu_timer::CpuTimer;
use crate::output::{ProgressTimer, count, number, verdict};

const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// The limits of a search for failing seeds.
#[must_use]
pub struct Search<'a> {
    jobs: usize,
    time_limit: Option<Duration>,
    failures_max: u64,
    watchdog: &'a dyn Fn(u64, Duration),
}

/// The result of a search. `Display` prints the verdict, such as "FAILED: 1 of 20 seeds".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of runs that finished.
    pub runs: u64,
    /// The number of runs that failed.
    pub failed: u64,
}

impl<'a> Search<'a> {
    /// Creates an unlimited search on `jobs` threads.
    pub fn new(jobs: usize) -> Self {
        Self {
            jobs: jobs.max(1),
            time_limit: None,
            failures_max: u64::MAX,
            watchdog: &|_, _| {},
        }
    }

    /// Starts no run after this much time.
    pub fn time_limit(self, time_limit: Option<Duration>) -> Self {
        Self { time_limit, ..self }
    }

    /// Stops after the first failure, if `is_enabled` is set.
    pub fn fail_fast(self, is_enabled: bool) -> Self {
        if is_enabled {
            self.failures_max(1)
        } else {
            self
        }
    }

    /// Stops after this many failures.
    pub fn failures_max(self, failures_max: u64) -> Self {
        Self {
            failures_max,
            ..self
        }
    }

    /// Regularly calls `watchdog` with the number and the CPU time of each unfinished run.
    pub fn watchdog(self, watchdog: &'a dyn Fn(u64, Duration)) -> Self {
        Self { watchdog, ..self }
    }

    /// Like [`Self::run`], for several scenarios that have `runs[scenario]` runs each. `run` gets
    /// the scenario and the number of its run. The scenarios get equal shares of a time limit.
    /// Without one, they run in order.
    pub fn run_each<T: Send>(
        self,
        runs: &[u64],
        run: impl Fn(usize, u64) -> T + Sync,
        on_result: impl FnMut(T) -> bool,
    ) -> Totals {
        let is_fair = self.time_limit.is_some();
        let shares = Mutex::new(vec![Share::default(); runs.len()]);
        let lock = || shares.lock().expect("no run holds the lock");
        let run_next = |_| {
            let (scenario, number) = Share::claim(&mut lock(), runs, is_fair);
            let (start, result) = (Instant::now(), run(scenario, number));
            let share = &mut lock()[scenario];
            share.running -= 1;
            share.time += start.elapsed();
            result
        };
        let total = runs.iter().copied().fold(0, u64::saturating_add);
        self.run(total, run_next, on_result)
    }

    /// Calls `run` for each number in `0..runs`. Passes the results to `on_result` in order of
    /// completion, on the calling thread. `on_result` returns whether the run failed.
    pub fn run<T: Send>(
        self,
        runs: u64,
        run: impl Fn(u64) -> T + Sync,
        mut on_result: impl FnMut(T) -> bool,
    ) -> Totals {
        let (start, time_limit, next) = (Instant::now(), self.time_limit, AtomicU64::new(0));
        let claim = || {
            let is_late = time_limit.is_some_and(|limit| start.elapsed() >= limit);
            Some(next.fetch_add(1, Ordering::Relaxed)).filter(|it| *it < runs && !is_late)
        };
        let timers = Mutex::new(BTreeMap::new());
        let timers = || timers.lock().expect("the watchdog does not panic");
        let (mut totals, mut progress) = (Totals::default(), ProgressTimer::start());
        std::thread::scope(|scope| {
            // The bound keeps the workers from running far ahead while a failure is analyzed.
            let (sender, receiver) = sync_channel(self.jobs);
            for sender in std::iter::repeat_n(sender, self.jobs) {
                let run = &run;
                scope.spawn(move || {
                    while let Some(number) = claim() {
                        timers().insert(number, CpuTimer::start());
                        let result = run(number);
                        timers().remove(&number);
                        if sender.send(result).is_err() {
                            break;
                        }
                    }
                });
            }
            while totals.failed < self.failures_max {
                match receiver.recv_timeout(WATCHDOG_INTERVAL) {
                    Ok(result) => {
                        totals.runs += 1;
                        totals.failed += u64::from(on_result(result));
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => break,
                }
                for (number, timer) in timers().iter() {
                    (self.watchdog)(*number, timer.elapsed());
                }
                if progress.is_due() {
                    let [done, all, failed] = [totals.runs, runs, totals.failed].map(number);
                    let rate = totals.runs as f64 / start.elapsed().as_secs_f64();
                    eprintln!("{done} of {all} seeds done, {failed} failed ({rate:.1} seeds/s)");
                }
            }
        });
        totals
    }
}

/// The part of a search that one scenario has had. The smallest share gets the next run.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Share {
    running: u64,
    time: Duration,
    started: u64,
}

impl Share {
    /// Returns the scenario and the number of the next run.
    fn claim(shares: &mut [Self], runs: &[u64], is_fair: bool) -> (usize, u64) {
        let unfinished = (0..runs.len()).filter(|it| shares[*it].started < runs[*it]);
        let next = unfinished.min_by_key(|it| is_fair.then_some(shares[*it]));
        let next = next.expect("a search starts no more runs than there are");
        shares[next].running += 1;
        shares[next].started += 1;
        (next, shares[next].started - 1)
    }
}

impl Totals {
    /// Returns whether at least one seed ran, and none failed.
    pub fn passed(self) -> bool {
        self.runs > 0 && self.failed == 0
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verdict, seeds) = (verdict(self.passed()), count(self.runs, "seed"));
        match self.failed {
            0 => write!(f, "{verdict}: {seeds}"),
            failed => write!(f, "{verdict}: {} of {seeds}", number(failed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_runs_every_seed_unless_a_limit_stops_it() {
        let run =
            |search: Search<'_>, runs| search.run(runs, |it| it, |it| it % 10 == 3).to_string();
        assert_eq!(run(Search::new(4), 50), "FAILED: 5 of 50 seeds");
        assert_eq!(
            run(Search::new(1).fail_fast(true), u64::MAX),
            "FAILED: 1 of 4 seeds"
        );
        assert_eq!(
            run(Search::new(2).time_limit(Some(Duration::ZERO)), 50),
            "FAILED: 0 seeds"
        );
    }

    #[test]
    fn the_scenario_that_has_had_the_least_time_runs_next() {
        let mut shares = [Share::default(); 3];
        for _ in 0..24 {
            let (next, _) = Share::claim(&mut shares, &[99, 99, 2], true);
            shares[next].running -= 1;
            shares[next].time += Duration::from_secs([10, 1, 1][next]);
        }
        assert_eq!(shares.map(|it| it.started), [2, 20, 2]);
    }
}
