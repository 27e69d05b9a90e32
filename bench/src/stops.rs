//! When the whole machine stood still, as a virtual one does that has used up what its host allows it.
//!
//! On each core a thread that goes before all others wakes every millisecond. No server can keep it from that, so a time in
//! which none of them woke is not the server's.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity};

use crate::cores::{go_at_once, stay_on};

const INTERVAL: Duration = Duration::from_millis(1);

/// A thread that is so late has stood still.
const LATE: Duration = Duration::from_millis(3);

/// Times in their order, none of which overlap.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stops(pub(crate) Vec<Range<Instant>>);

impl Stops {
    /// Watches until it is over. Without the right to go before all others it knows of none.
    pub(crate) fn watch(is_over: &AtomicBool) -> Self {
        let allowed = sched_getaffinity(None).unwrap_or_default();
        let cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core));
        thread::scope(|scope| {
            let watches = cores.map(|core| scope.spawn(move || Self::of_core(core, is_over)));
            let watches: Vec<_> = watches.collect();
            let seen = watches.into_iter().map(|it| it.join().expect("no panic"));
            seen.reduce(Self::shared_with).unwrap_or_default()
        })
    }

    fn of_core(core: usize, is_over: &AtomicBool) -> Self {
        let mut stops = Vec::new();
        let is_ready = stay_on(core).is_ok() && go_at_once();
        while is_ready && !is_over.load(Ordering::Relaxed) {
            let due = Instant::now() + INTERVAL;
            thread::sleep(INTERVAL);
            let now = Instant::now();
            if now > due + LATE {
                stops.push(due..now);
            }
        }
        Self(stops)
    }

    fn shared_with(self, other: Self) -> Self {
        let shared = self.0.iter().flat_map(|time| other.within(time));
        Self(shared.collect())
    }

    /// Their parts that lie in this time.
    fn within(&self, time: &Range<Instant>) -> impl Iterator<Item = Range<Instant>> {
        let first = self.0.partition_point(|stop| stop.end <= time.start);
        let stops = self.0[first..].iter();
        let stops = stops.take_while(|stop| stop.start < time.end);
        stops.map(|stop| stop.start.max(time.start)..stop.end.min(time.end))
    }

    /// The longest of them.
    pub(crate) fn longest(&self) -> Duration {
        let lengths = self.0.iter().map(|stop| stop.end - stop.start);
        lengths.max().unwrap_or_default()
    }

    /// How much of this time the machine stood.
    pub(crate) fn during(&self, time: &Range<Instant>) -> Duration {
        self.within(time).map(|stop| stop.end - stop.start).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_stood_only_while_all_its_cores_did() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let stops =
            |times: &[(u64, u64)]| Stops(times.iter().map(|it| at(it.0)..at(it.1)).collect());
        let one = stops(&[(0, 10), (20, 50), (70, 80)]);
        let both = one.shared_with(stops(&[(10, 25), (40, 60)]));
        assert_eq!(both, stops(&[(20, 25), (40, 50)]));
        assert_eq!(both.longest(), Duration::from_millis(10));
        assert_eq!(both.during(&(at(22)..at(45))), Duration::from_millis(8));
    }
}
