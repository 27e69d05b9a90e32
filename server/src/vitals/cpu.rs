//! Measures run-queue delay: how long runnable threads wait for a CPU.
//!
//! Linux reports it in `/proc/thread-self/schedstat`. Once a thread has opened that file, other
//! threads can read its statistics through the same descriptor.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;
use std::time::Duration;

use super::SAMPLES_PER_MINUTE;
use crate::host::lock;

/// Tracks the run-queue delay of the latency-critical threads.
#[derive(Debug, Default)]
pub(crate) struct CpuWaits(Mutex<Vec<WatchedThread>>);

#[derive(Debug)]
struct WatchedThread {
    name: &'static str,
    statistics: ThreadStatistics,
    last: Usage,
    /// The thread's run time and wait time in each second of the last minute.
    samples: VecDeque<Usage>,
}

/// A thread's scheduler statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The time that the thread spent running.
    pub ran: Duration,
    /// The time that the thread was runnable but waiting for a CPU.
    pub waited: Duration,
}

/// A thread's wait ratio is reported as zero if the thread spent less than this much of the last
/// minute waiting for a CPU.
const WAITED_MIN: Duration = Duration::from_millis(250);

impl Usage {
    /// Returns the fraction of its runnable time that the thread spent waiting, or 0 if the wait is
    /// negligible.
    pub(crate) fn wait_ratio(self) -> f64 {
        if self.waited < WAITED_MIN {
            return 0.0;
        }
        self.waited.as_secs_f64() / (self.ran + self.waited).as_secs_f64()
    }

    /// Parses a `schedstat` line, which starts with the run time and the wait time in nanoseconds.
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split_ascii_whitespace();
        let mut next = || numbers.next()?.parse().ok().map(Duration::from_nanos);
        Some(Self {
            ran: next()?,
            waited: next()?,
        })
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            ran: self.ran.saturating_sub(earlier.ran),
            waited: self.waited.saturating_sub(earlier.waited),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            ran: self.ran + other.ran,
            waited: self.waited + other.waited,
        }
    }
}

impl CpuWaits {
    /// Starts measuring how long the calling thread waits for a CPU, and reports the result under
    /// `name`. Does nothing under madsim, or if the kernel provides no scheduler statistics.
    pub(crate) fn watch(&self, name: &'static str) {
        let Some(statistics) = ThreadStatistics::open() else {
            return;
        };
        let last = statistics.read().unwrap_or_default();
        lock(&self.0).push(WatchedThread {
            name,
            statistics,
            last,
            samples: VecDeque::new(),
        });
    }

    /// Returns each thread's statistics over the last minute.
    pub(crate) fn last_minute(&self) -> Vec<(&'static str, Usage)> {
        let threads = lock(&self.0);
        let sum = |thread: &WatchedThread| {
            thread
                .samples
                .iter()
                .copied()
                .fold(Usage::default(), Usage::plus)
        };
        threads
            .iter()
            .map(|thread| (thread.name, sum(thread)))
            .collect()
    }

    /// Returns each thread's statistics since it started.
    pub(crate) fn totals(&self) -> Vec<(&'static str, Usage)> {
        let threads = lock(&self.0);
        threads
            .iter()
            .map(|thread| (thread.name, thread.statistics.read().unwrap_or(thread.last)))
            .collect()
    }

    /// Adds a sample to each thread's one-minute window. The watchdog calls this once per second.
    pub(super) fn sample(&self) {
        for thread in lock(&self.0).iter_mut() {
            // The read fails once the thread has exited.
            let now = thread.statistics.read().unwrap_or(thread.last);
            if thread.samples.len() == SAMPLES_PER_MINUTE {
                thread.samples.pop_front();
            }
            thread.samples.push_back(now.since(thread.last));
            thread.last = now;
        }
    }
}

/// The `schedstat` file of one thread.
#[derive(Debug)]
pub(crate) struct ThreadStatistics(File);

impl ThreadStatistics {
    /// Opens the statistics of the calling thread.
    pub(crate) fn open() -> Option<Self> {
        let file = crate::host::platform::open_proc("/proc/thread-self/schedstat");
        file.ok().map(Self)
    }

    pub(crate) fn read(&self) -> Option<Usage> {
        let mut text = [0; 96];
        let length = self.0.read_at(&mut text, 0).ok()?;
        Usage::parse(std::str::from_utf8(&text[..length]).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ratio_is_computed_from_schedstat() {
        let share = |text| Usage::parse(text).unwrap().wait_ratio();
        assert_eq!(share("500000000 500000000 3\n"), 0.5);
        assert_eq!(share("0 200000000 3\n"), 0.0, "a short wait is negligible");
        for invalid in ["", "1", "1 x 3"] {
            assert_eq!(Usage::parse(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn thread_is_sampled_from_another_thread() {
        let waits = CpuWaits::default();
        let (wake_sender, wake_receiver) = std::sync::mpsc::channel::<()>();
        let (awake, seen) = std::sync::mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                waits.watch("napper");
                awake.send(()).unwrap();
                for () in wake_receiver {
                    awake.send(()).unwrap();
                }
            });
            seen.recv().unwrap();
            for _ in 0..5 {
                wake_sender.send(()).unwrap();
                seen.recv().unwrap();
            }
            waits.sample();
            let [("napper", usage)] = waits.last_minute()[..] else {
                panic!("exactly one thread is tracked");
            };
            assert!(usage.ran > Duration::ZERO, "{usage:?}");
            drop(wake_sender);
        });
    }
}
