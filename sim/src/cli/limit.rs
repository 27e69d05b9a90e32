//! Bounds the time that the analysis of failures takes.
//!
//! The limit is converted to a number of simulated events, which gives the same result on every
//! machine. A machine that is too slow for that budget is stopped by the clock instead, and the
//! report then says so.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_sim::runtime::budget::{self, Budget};

use super::interrupt;

/// A longer limit could overflow the clock.
const TIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Whether a deadline has stopped any work in this process.
static HAS_TIMED_OUT: AtomicBool = AtomicBool::new(false);
/// Whether `--no-deadline` was given.
static IGNORES_CLOCK: AtomicBool = AtomicBool::new(false);

/// An event budget and a wall-clock deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    /// The value of [`budget::spent`] at which the budget is used up.
    events_end: u64,
    deadline: Instant,
}

impl Limit {
    /// Returns a limit that starts now.
    pub(super) fn new(time: Duration) -> Self {
        Self {
            events_end: budget::spent().saturating_add(budget::events_in(time)),
            deadline: Instant::now() + time.min(TIME_MAX),
        }
    }

    /// Returns a limit of `percent` percent of the remaining events and time.
    pub(super) fn share(self, percent: u32) -> Self {
        let now = Instant::now();
        Self {
            events_end: budget::spent() + self.events() / 100 * u64::from(percent),
            deadline: now + self.deadline.saturating_duration_since(now) / 100 * percent,
        }
    }

    /// Returns the stricter of the two limits.
    pub(super) fn min(self, other: Self) -> Self {
        Self {
            events_end: self.events_end.min(other.events_end),
            deadline: self.deadline.min(other.deadline),
        }
    }

    /// Returns the remaining number of events.
    pub(super) fn events(self) -> u64 {
        self.events_end.saturating_sub(budget::spent())
    }

    /// Returns whether the deadline has passed or the user has pressed Ctrl-C.
    pub(super) fn is_stopped(self) -> bool {
        let is_late = !IGNORES_CLOCK.load(Ordering::Relaxed) && Instant::now() >= self.deadline;
        HAS_TIMED_OUT.fetch_or(is_late, Ordering::Relaxed);
        is_late || interrupt::is_requested()
    }

    /// Calls `work` with this limit as a [`Budget`].
    pub(super) fn apply<T>(self, work: impl FnOnce(Budget<'_>) -> T) -> T {
        work(Budget::new(self.events(), &|| self.is_stopped()))
    }
}

/// Makes every limit depend only on its event budget.
pub(super) fn ignore_clock() {
    IGNORES_CLOCK.store(true, Ordering::Relaxed);
}

/// Returns whether the clock has stopped any work, in which case the results depend on the machine.
pub(super) fn has_timed_out() -> bool {
    HAS_TIMED_OUT.load(Ordering::Relaxed)
}

/// Prints a note on stderr if the clock has stopped any work. `flag` sets the limit.
pub(super) fn report_timeout(flag: &str) {
    if has_timed_out() {
        eprintln!(
            "note: {flag} ran out before the analysis finished, so another run may minimize \
             differently; add --no-deadline for the same result on every machine"
        );
    }
}
