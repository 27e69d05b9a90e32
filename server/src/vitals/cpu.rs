//! How long threads wait for a processor although they have something to do.
//!
//! Linux counts that for each thread. A file of `/proc` that was opened by a thread goes on telling of it to others.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::SAMPLES_PER_MINUTE;

/// The threads that all clients wait for.
#[derive(Debug, Default)]
pub struct CpuWaits(Mutex<Vec<WatchedThread>>);

#[derive(Debug)]
struct WatchedThread {
    name: &'static str,
    schedstat: File,
    last: Usage,
    /// What was added in each second of the last minute.
    samples: VecDeque<Usage>,
}

/// What the kernel has counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// How long the thread ran.
    pub ran: Duration,
    /// How long it was ready and did not run.
    pub waited: Duration,
}

/// Less than this in a minute is of no matter.
const WAITED_MIN: Duration = Duration::from_millis(250);

impl Usage {
    /// The share of its time with work that it waited; 0 where that is of no matter.
    pub fn wait_ratio(self) -> f64 {
        if self.waited < WAITED_MIN {
            return 0.0;
        }
        self.waited.as_secs_f64() / (self.ran + self.waited).as_secs_f64()
    }

    /// The first two numbers, in nanoseconds.
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split_ascii_whitespace();
        let mut next = || numbers.next()?.parse().ok().map(Duration::from_nanos);
        Some(Self {
            ran: next()?,
            waited: next()?,
        })
    }

    fn since(self, earlier: Self) -> Self {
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
    /// Counts the calling thread from now on, where the kernel does.
    pub fn watch(&self, name: &'static str) {
        if cfg!(madsim) {
            return;
        }
        let Ok(schedstat) = File::open("/proc/thread-self/schedstat") else {
            return;
        };
        let last = read(&schedstat).unwrap_or_default();
        self.threads().push(WatchedThread {
            name,
            schedstat,
            last,
            samples: VecDeque::new(),
        });
    }

    /// The last minute of each thread.
    pub fn last_minute(&self) -> Vec<(&'static str, Usage)> {
        let threads = self.threads();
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

    /// All that the threads have waited.
    pub fn totals(&self) -> Vec<(&'static str, Usage)> {
        let threads = self.threads();
        threads
            .iter()
            .map(|thread| (thread.name, read(&thread.schedstat).unwrap_or(thread.last)))
            .collect()
    }

    /// Another second is over.
    #[cfg_attr(madsim, expect(dead_code, reason = "there is no watchdog"))]
    pub(super) fn sample(&self) {
        for thread in self.threads().iter_mut() {
            // A thread that has ended is not told of any more.
            let now = read(&thread.schedstat).unwrap_or(thread.last);
            if thread.samples.len() == SAMPLES_PER_MINUTE {
                thread.samples.pop_front();
            }
            thread.samples.push_back(now.since(thread.last));
            thread.last = now;
        }
    }

    fn threads(&self) -> std::sync::MutexGuard<'_, Vec<WatchedThread>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read(schedstat: &File) -> Option<Usage> {
    let mut text = [0; 96];
    let length = schedstat.read_at(&mut text, 0).ok()?;
    Usage::parse(std::str::from_utf8(&text[..length]).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ratio_is_computed_from_schedstat() {
        let share = |text| Usage::parse(text).expect("they are numbers").wait_ratio();
        assert_eq!(share("500000000 500000000 3\n"), 0.5);
        assert_eq!(share("0 200000000 3\n"), 0.0, "that is little in a minute");
        for wrong in ["", "1", "1 x 3"] {
            assert_eq!(Usage::parse(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn thread_is_sampled_from_another_thread() {
        let waits = CpuWaits::default();
        let (wake_sender, wake_receiver) = std::sync::mpsc::channel::<()>();
        let (awake, seen) = std::sync::mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                waits.watch("napper");
                awake.send(()).expect("it is waited for");
                for () in wake_receiver {
                    awake.send(()).expect("it is waited for");
                }
            });
            seen.recv().expect("it runs");
            for _ in 0..5 {
                wake_sender.send(()).expect("it runs");
                seen.recv().expect("it runs");
            }
            waits.sample();
            let [("napper", usage)] = waits.last_minute()[..] else {
                panic!("one thread was counted");
            };
            assert!(usage.ran > Duration::ZERO, "{usage:?}");
            drop(wake_sender);
        });
    }
}
