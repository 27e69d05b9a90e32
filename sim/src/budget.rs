//! Deterministic work budgets, measured in simulated events. Each thread has its own event count.
//!
//! Shrinking (minimizing a failing run) and root-cause analysis stop after simulating a given
//! number of events. A time limit would make their results depend on the machine and its load.
//!
//! A thread can start worker threads to run a search in parallel. The events of the workers count
//! toward the thread that started them, but only if a sequential search would also have simulated
//! those events. The count is therefore independent of the number of workers.

pub use crate::compat::budget::*;
use std::cell::Cell;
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
