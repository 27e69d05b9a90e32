//! The monotonic clock that supplies the current time to the sans-IO core.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use quorate_core::primitives::types::Time;

/// A monotonic clock that counts from its creation at startup.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// Creates a clock that starts at zero.
    pub fn start() -> Self {
        Self {
            start: Instant::now(),
        }
    }

    /// Returns the current time.
    pub fn now(&self) -> Time {
        Time::default().after(self.start.elapsed())
    }

    /// Converts `time` to an [`Instant`]. Returns `None` for [`Time::NEVER`] or on overflow.
    pub(crate) fn instant(&self, time: Time) -> Option<Instant> {
        if time == Time::NEVER {
            return None;
        }
        self.start.checked_add(Duration::from_nanos(time.0))
    }
}

/// Returns the monotonic time since the first call in this process. Used to measure durations.
pub(crate) fn stopwatch() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_converts_to_the_matching_instant() {
        let clock = Clock::start();
        let soon = clock.now().after(Duration::from_millis(100));
        let instant = clock.instant(soon).unwrap();
        assert!(instant > Instant::now());
        assert!(instant <= Instant::now() + Duration::from_millis(100));
        assert_eq!(clock.instant(Time::NEVER), None);
    }
}
