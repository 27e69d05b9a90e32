//! How much has been simulated on a thread. Whoever looks for a smaller run, or for a cause, goes on for so much and no more:
//! a limit in time would make what is found depend on the machine, and on what else runs there.
//!
//! What other threads simulate for this one is added to its account, but only what it would have needed alone. So the
//! account does not depend on their number either.

pub use crate::compat::budget::*;
use std::cell::Cell;
use std::time::Duration;

/// Events that one core simulates in a second while it looks for smaller runs, about.
const EVENTS_PER_SECOND: u64 = 500_000;
/// What it takes to make a cluster, as so many events.
const EVENTS_PER_RUN: u64 = 100;

thread_local! {
    static EVENTS_SPENT: Cell<u64> = const { Cell::new(0) };
}

/// What one core simulates in this time, about: in events.
pub fn events_in(time: Duration) -> u64 {
    let events = time.as_millis() * u128::from(EVENTS_PER_SECOND) / 1000;
    u64::try_from(events).unwrap_or(u64::MAX)
}

/// What has been simulated for this thread so far, in events.
pub fn spent() -> u64 {
    EVENTS_SPENT.get()
}

/// A run has had so many events.
pub(crate) fn on_run(events: u64) {
    add(events + EVENTS_PER_RUN);
}

/// Puts events on the account of this thread.
pub(crate) fn add(events: u64) {
    EVENTS_SPENT.set(EVENTS_SPENT.get().saturating_add(events));
}

/// Does something that is not on the account of this thread yet. What came of it, and what it took.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let before = EVENTS_SPENT.get();
    let result = work();
    (result, EVENTS_SPENT.replace(before) - before)
}
