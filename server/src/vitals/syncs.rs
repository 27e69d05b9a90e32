//! Tracks WAL fsync latency: how long the current fsync has been running, and the maximum latency
//! over the last minute.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::SAMPLES_PER_MINUTE;
use crate::host::lock;

/// The latency of WAL syncs, as reported by the WAL thread. The methods take the current time as a
/// `Duration`, and all callers must measure it from the same starting point.
#[derive(Debug, Default)]
pub(crate) struct SyncLatency {
    /// The start time of the sync in flight, in nanoseconds, or 0 if no sync is in flight. The
    /// stored time is increased by 1, so that a start time of 0 is not mistaken for "no sync".
    started: AtomicU64,
    /// The longest sync since the last sample, in nanoseconds.
    longest: AtomicU64,
    /// The longest sync in each second of the last minute.
    window: Mutex<VecDeque<Duration>>,
}

impl SyncLatency {
    /// Records the start of a sync.
    pub(crate) fn begin(&self, now: Duration) {
        self.started.store(nanoseconds(now) + 1, Ordering::Relaxed);
    }

    /// Records the end of the sync in flight.
    pub(crate) fn end(&self, now: Duration) {
        let took = nanoseconds(self.in_flight(now));
        self.longest.fetch_max(took, Ordering::Relaxed);
        self.started.store(0, Ordering::Relaxed);
    }

    /// Returns how long the current sync has been running, or zero if there is none.
    pub(crate) fn in_flight(&self, now: Duration) -> Duration {
        match self.started.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            started => now.saturating_sub(Duration::from_nanos(started - 1)),
        }
    }

    /// Returns the duration of the slowest WAL sync in the last minute, including a sync that is
    /// still in progress.
    pub(crate) fn longest(&self, now: Duration) -> Duration {
        let window = lock(&self.window);
        let latest = Duration::from_nanos(self.longest.load(Ordering::Relaxed));
        let window = window.iter().copied().max().unwrap_or_default();
        window.max(latest).max(self.in_flight(now))
    }

    /// Appends one sample to `window`, which holds the samples of the last minute. The sample is
    /// the duration of the longest WAL sync since the previous call. The watchdog thread calls this
    /// method once per second.
    pub(super) fn sample(&self) {
        let mut window = lock(&self.window);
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
        assert_eq!(syncs.longest(at(3)), at(3), "a sync in flight counts");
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
