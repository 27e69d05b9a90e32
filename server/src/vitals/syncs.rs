//! How long the log waits for its disk.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::SAMPLES_PER_MINUTE;

/// The syncs of a log, as its thread tells them. Moments are counted from any fixed one.
#[derive(Debug, Default)]
pub struct SyncLatency {
    /// When the present one began, in nanoseconds and plus one; 0 while there is none.
    started: AtomicU64,
    /// The longest since the last look, in nanoseconds.
    longest: AtomicU64,
    /// What the looks of the last minute found.
    window: Mutex<VecDeque<Duration>>,
}

impl SyncLatency {
    /// The log thread begins to wait.
    pub fn begin(&self, now: Duration) {
        self.started.store(nanoseconds(now) + 1, Ordering::Relaxed);
    }

    /// It waits no longer.
    pub fn end(&self, now: Duration) {
        let took = nanoseconds(self.in_flight(now));
        self.longest.fetch_max(took, Ordering::Relaxed);
        self.started.store(0, Ordering::Relaxed);
    }

    /// For how long it has been waiting; zero if it does not.
    pub fn in_flight(&self, now: Duration) -> Duration {
        match self.started.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            started => now.saturating_sub(Duration::from_nanos(started - 1)),
        }
    }

    /// The longest wait of the last minute, the present one included.
    pub fn longest(&self, now: Duration) -> Duration {
        let window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = Duration::from_nanos(self.longest.load(Ordering::Relaxed));
        let window = window.iter().copied().max().unwrap_or_default();
        window.max(latest).max(self.in_flight(now))
    }

    /// Another second is over.
    #[cfg_attr(madsim, expect(dead_code, reason = "there is no watchdog"))]
    pub(super) fn sample(&self) {
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        if window.len() == SAMPLES_PER_MINUTE {
            window.pop_front();
        }
        let longest = self.longest.swap(0, Ordering::Relaxed);
        window.push_back(Duration::from_nanos(longest));
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_sync_is_remembered_for_a_minute() {
        let syncs = SyncLatency::default();
        let at = Duration::from_secs;
        syncs.begin(at(0));
        assert_eq!(syncs.in_flight(at(3)), at(3));
        assert_eq!(syncs.longest(at(3)), at(3), "it is not over");
        syncs.end(at(4));
        assert_eq!(syncs.in_flight(at(9)), Duration::ZERO);
        for _ in 0..SAMPLES_PER_MINUTE {
            syncs.sample();
            assert_eq!(syncs.longest(at(9)), at(4));
        }
        syncs.sample();
        assert_eq!(syncs.longest(at(9)), Duration::ZERO);
    }
}
