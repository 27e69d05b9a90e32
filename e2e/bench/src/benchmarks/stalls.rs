//! Detects system-wide stalls, such as a hypervisor throttling a virtual machine.
//!
//! A real-time thread on each core wakes every millisecond. A server cannot delay these threads, so
//! if none of them wakes during an interval, the whole machine was stalled and the server is not to
//! blame.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate_testkit::cpus;

use crate::scheduling::{pin_to_core, set_realtime_priority};

const INTERVAL: Duration = Duration::from_millis(1);

/// A thread that wakes up late by more than this duration records a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(3);

/// Sorted, non-overlapping intervals during which the machine was stalled.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stalls(pub(crate) Vec<Range<Instant>>);

impl Stalls {
    /// Records the intervals in which the whole machine stalls, until `is_done` is set. Detection
    /// uses real-time threads, so the result is empty if this process is not permitted to use
    /// real-time scheduling.
    pub(crate) fn record(is_done: &AtomicBool) -> Self {
        let cores = cpus::allowed().into_iter();
        thread::scope(|scope| {
            let threads =
                cores.map(|core| scope.spawn(move || Self::record_on_core(core, is_done)));
            let threads: Vec<_> = threads.collect();
            let per_core = threads.into_iter().map(|it| {
                it.join()
                    .expect("the thread that records stalls does not panic")
            });
            per_core.reduce(Self::intersect).unwrap_or_default()
        })
    }

    fn record_on_core(core: usize, is_done: &AtomicBool) -> Self {
        let mut stalls = Vec::new();
        let is_ready = pin_to_core(core).is_ok() && set_realtime_priority();
        while is_ready && !is_done.load(Ordering::Relaxed) {
            let due = Instant::now() + INTERVAL;
            thread::sleep(INTERVAL);
            let now = Instant::now();
            if now > due + STALL_THRESHOLD {
                stalls.push(due..now);
            }
        }
        Self(stalls)
    }

    fn intersect(self, other: Self) -> Self {
        let shared = self.0.iter().flat_map(|time| other.within(time));
        Self(shared.collect())
    }

    /// Returns the stalls that overlap `time`, clipped to that interval.
    fn within(&self, time: &Range<Instant>) -> impl Iterator<Item = Range<Instant>> {
        let first = self.0.partition_point(|stall| stall.end <= time.start);
        let stalls = self.0[first..].iter();
        let stalls = stalls.take_while(|stall| stall.start < time.end);
        stalls.map(|stall| stall.start.max(time.start)..stall.end.min(time.end))
    }

    /// Returns the duration of the longest stall.
    pub(crate) fn longest(&self) -> Duration {
        let lengths = self.0.iter().map(|stall| stall.end - stall.start);
        lengths.max().unwrap_or_default()
    }

    /// Returns the total time that the machine was stalled within the interval `time`.
    pub(crate) fn during(&self, time: &Range<Instant>) -> Duration {
        self.within(time).map(|stall| stall.end - stall.start).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_requires_all_cores_to_stall() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let stalls =
            |times: &[(u64, u64)]| Stalls(times.iter().map(|it| at(it.0)..at(it.1)).collect());
        let one = stalls(&[(0, 10), (20, 50), (70, 80)]);
        let both = one.intersect(stalls(&[(10, 25), (40, 60)]));
        assert_eq!(both, stalls(&[(20, 25), (40, 50)]));
        assert_eq!(both.longest(), Duration::from_millis(10));
        assert_eq!(both.during(&(at(22)..at(45))), Duration::from_millis(8));
    }
}
