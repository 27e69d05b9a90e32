//! Deterministic work budgets: counts the events simulated on behalf of each thread.
//!
//! Shrinking and cause analysis stop after a number of events. A time limit would make their
//! results depend on the machine and its load.
//!
//! Events that worker threads simulate are charged to the calling thread, but only those that a
//! sequential search would also have simulated. The count therefore does not depend on the number
//! of threads either.

pub use crate::compat::budget::*;
use std::cell::Cell;
use std::time::Duration;

/// The approximate number of events that one CPU simulates per second while shrinking.
const EVENTS_PER_SECOND: u64 = 500_000;
/// The fixed cost of setting up a cluster, expressed in events.
const EVENTS_PER_RUN: u64 = 100;

thread_local! {
    static EVENTS_SPENT: Cell<u64> = const { Cell::new(0) };
}

/// Converts CPU time to the approximate number of events that one CPU simulates in that time.
pub fn events_in(time: Duration) -> u64 {
    let events = time.as_millis() * u128::from(EVENTS_PER_SECOND) / 1000;
    u64::try_from(events).unwrap_or(u64::MAX)
}

/// Returns the number of events charged to the current thread so far.
pub fn spent() -> u64 {
    EVENTS_SPENT.get()
}

/// Charges a finished run of `events` events, plus its setup cost, to the current thread.
pub(crate) fn on_run(events: u64) {
    add(events + EVENTS_PER_RUN);
}

/// Charges `events` to the current thread.
pub(crate) fn add(events: u64) {
    EVENTS_SPENT.set(EVENTS_SPENT.get().saturating_add(events));
}

/// Runs `work` without charging the current thread. Returns the result and its cost in events.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let before = EVENTS_SPENT.get();
    let result = work();
    (result, EVENTS_SPENT.replace(before) - before)
}
