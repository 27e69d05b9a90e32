//! Step counters, with which tests check the cost of an operation without measuring time.

use std::cell::Cell;

/// The work that the current thread has done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Steps {
    /// Rows read from the history.
    pub(super) rows: usize,
    /// Rows decoded into events.
    pub(super) decoded: usize,
    /// Watchers that were served, or checked for a progress notification.
    pub(super) visits: usize,
}

thread_local! {
    static STEPS: Cell<Steps> = Cell::default();
}

pub(super) fn count(add: impl FnOnce(&mut Steps)) {
    let mut steps = STEPS.get();
    add(&mut steps);
    STEPS.set(steps);
}

/// Returns the counters and resets them.
pub(super) fn take() -> Steps {
    STEPS.take()
}
