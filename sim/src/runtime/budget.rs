//! Deterministic work budgets, measured in simulated events. Each thread has its own event count.
//!
//! Shrinking (minimizing a failing run) and root-cause analysis stop after simulating a given
//! number of events. A time limit would make their results depend on the machine and its load.
//!
//! A thread can start worker threads to run a search in parallel. The events of the workers count
//! toward the thread that started them, but only if a sequential search would also have simulated
//! those events. The count is therefore independent of the number of workers.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The approximate number of events that one CPU simulates per second while minimizing a failing
/// run.
const EVENTS_PER_SECOND: u64 = 500_000;
/// The fixed cost of setting up the cluster for a run, as the equivalent number of simulated
/// events.
const EVENTS_PER_RUN: u64 = 100;

thread_local! {
    static EVENTS_SPENT: Cell<u64> = const { Cell::new(0) };
}

/// A limit on the events that the current thread may simulate, with a way to stop early. A run that
/// has started always finishes, so the last run can exceed the limit.
#[derive(Clone, Copy)]
pub struct Budget<'a> {
    /// The value of [`spent`] at which the budget is used up.
    end: u64,
    is_stopped: &'a (dyn Fn() -> bool + Sync),
}

impl<'a> Budget<'a> {
    /// A budget that never runs out.
    pub const UNLIMITED: Budget<'static> = Budget {
        end: u64::MAX,
        is_stopped: &|| false,
    };

    /// Allows `events` more events, or fewer if `is_stopped` returns `true` first. Results are
    /// deterministic unless that happens.
    pub fn new(events: u64, is_stopped: &'a (dyn Fn() -> bool + Sync)) -> Self {
        let end = spent().saturating_add(events);
        Self { end, is_stopped }
    }

    /// Returns the number of events that are left.
    pub fn remaining(self) -> u64 {
        self.end.saturating_sub(spent())
    }

    /// Returns whether no further run may start.
    pub fn is_spent(self) -> bool {
        self.remaining() == 0 || self.is_stopped()
    }

    /// Returns whether even a run that has started should end early.
    pub fn is_stopped(self) -> bool {
        (self.is_stopped)()
    }

    /// Returns a budget of `percent` percent of the remaining events.
    pub(crate) fn share(self, percent: u64) -> Self {
        Self::new(self.remaining() / 100 * percent, self.is_stopped)
    }

    /// Calls `work` for each number in `0..end` on `jobs` threads, until the budget is spent.
    /// Returns the results in order, so a result is missing only at the end.
    pub fn map<T: Send>(self, jobs: usize, end: u64, work: impl Fn(u64) -> T + Sync) -> Vec<T> {
        self.map_until(jobs, end, work, |_| false)
    }

    /// Like [`Self::map`], but returns `None` unless the budget was enough for every number.
    pub(crate) fn map_all<T: Send>(
        self,
        jobs: usize,
        end: u64,
        work: impl Fn(u64) -> T + Sync,
    ) -> Option<Vec<T>> {
        Some(self.map(jobs, end, work)).filter(|results| results.len() as u64 == end)
    }

    /// Like [`Self::map`], but returns only the first result that is `Some`, with its number.
    pub(crate) fn find_first<T: Send>(
        self,
        jobs: usize,
        end: u64,
        find: impl Fn(u64) -> Option<T> + Sync,
    ) -> Option<(u64, T)> {
        let mut results = self.map_until(jobs, end, find, Option::is_some);
        let found = results.pop()??;
        Some((results.len() as u64, found))
    }

    fn map_until<T: Send>(
        self,
        jobs: usize,
        end: u64,
        work: impl Fn(u64) -> T + Sync,
        is_last: impl Fn(&T) -> bool + Sync,
    ) -> Vec<T> {
        let remaining = self.remaining();
        let (next, end, total) = (AtomicU64::new(0), AtomicU64::new(end), AtomicU64::new(0));
        let finished = Mutex::new(BTreeMap::new());
        let worker = || {
            // `total` is read before a number is claimed, so it counts only lower numbers. If they
            // have used up the budget, a sequential loop would stop too.
            while total.load(Ordering::Acquire) < remaining
                && next.load(Ordering::Relaxed) < end.load(Ordering::Relaxed)
                && !self.is_stopped()
            {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= end.load(Ordering::Relaxed) {
                    break;
                }
                let (result, cost) = measure(|| work(number));
                total.fetch_add(cost, Ordering::Release);
                if is_last(&result) {
                    end.fetch_min(number, Ordering::Relaxed);
                }
                let mut finished = finished.lock().expect("no worker panicked");
                finished.insert(number, (result, cost));
            }
        };
        if jobs <= 1 {
            worker();
        } else {
            std::thread::scope(|scope| (0..jobs).for_each(|_| _ = scope.spawn(worker)));
        }
        // Charge and keep only the calls that a sequential loop would have made, so that the outcome
        // does not depend on the number of threads.
        let finished = finished.into_inner().expect("no worker panicked");
        let mut results = Vec::new();
        for (result, cost) in finished.into_values() {
            if self.remaining() == 0 || results.last().is_some_and(&is_last) {
                break;
            }
            add(cost);
            results.push(result);
        }
        results
    }
}

/// Converts CPU time to the approximate number of events that one CPU simulates in that time.
pub fn events_in(time: Duration) -> u64 {
    let events = time.as_millis() * u128::from(EVENTS_PER_SECOND) / 1000;
    u64::try_from(events).unwrap_or(u64::MAX)
}

/// Returns the number of events that the current thread has simulated so far, including events that
/// other threads simulated for it.
pub fn spent() -> u64 {
    EVENTS_SPENT.get()
}

/// Adds a finished run to the current thread's event count: its `events`, plus a fixed setup cost.
pub(crate) fn on_run(events: u64) {
    add(events + EVENTS_PER_RUN);
}

/// Adds `events` to the current thread's count of simulated events.
pub(crate) fn add(events: u64) {
    EVENTS_SPENT.set(EVENTS_SPENT.get().saturating_add(events));
}

/// Runs `work` and returns its result and the number of events that it simulated. Those events are
/// not added to the current thread's count.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let before = EVENTS_SPENT.get();
    let result = work();
    (result, EVENTS_SPENT.replace(before) - before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_and_cost_do_not_depend_on_the_number_of_threads() {
        let work = |number| {
            add(10);
            number
        };
        for jobs in [1, 4] {
            let budget = || Budget::new(25, &|| false);
            assert_eq!(
                measure(|| budget().map(jobs, 99, work)),
                (vec![0, 1, 2], 30)
            );
            assert_eq!(budget().map_all(jobs, 4, work), None);
            let find =
                |wanted| budget().find_first(jobs, 99, |it| (work(it) >= wanted).then_some(()));
            assert_eq!(measure(|| find(1)), (Some((1, ())), 20));
            assert_eq!(find(3), None);
        }
    }

    #[test]
    fn a_stopped_budget_starts_no_work() {
        assert_eq!(Budget::new(99, &|| true).map(2, 9, |number| number), [0; 0]);
    }
}
