//! Thread priorities and kernel scheduler time slices.
//!
//! | Class      | Work                         | Priority            | Time slice |
//! |------------|------------------------------|---------------------|------------|
//! | Critical   | Consensus and peers, WAL     | Raised if permitted | 100 µs     |
//! | Normal     | Client connections           | Same as the process | 400 µs     |
//! | Background | Checkpoints, large responses | Same as the process | 100 µs     |
//!
//! No thread runs below the process's priority or yields its CPU. The kernel compares nice values
//! across the whole host, so other processes would starve a thread with a lower priority. Even a
//! starved background thread can delay clients, for example while it holds the store's lock.
//! Long jobs pause between their steps instead; see `state::Throttle`.
//!
//! If the process was started with a nice value other than 0, all threads keep that value,
//! including the critical ones.
//!
//! Since Linux 6.12, a thread can request short time slices without any privilege. Short slices
//! lower the scheduling latency of the member's threads and leave their CPU share unchanged.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tracing::debug;

use self::ThreadPriority::{Background, Critical, Normal};
use super::platform::{set_thread_nice, set_time_slice, thread_nice};

/// The scheduling class of a thread, relative to the other threads of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThreadPriority {
    /// Latency-critical threads that every client depends on. They run for about a millisecond at
    /// most at a time.
    Critical,
    /// Threads that serve connections. They keep the priority that the process was started with.
    Normal,
    /// Long-running work: writing checkpoints and backups, reading large ranges, encoding large
    /// responses, hashing passwords, and hashing the store.
    Background,
}

/// The nice value of latency-critical threads, which then get three times a competitor's CPU time.
/// A higher priority starves the IO threads under load, so batches shrink and throughput falls.
const CRITICAL_NICE: i32 = -5;

/// The shortest scheduler time slice that Linux allows. Latency-critical threads use it, and so
/// do background threads. With a longer slice, a background thread would also wait longer
/// between one slice and the next.
const SHORT_SLICE: Duration = Duration::from_micros(100);

/// The time slice of threads that serve connections. This value is shorter than the kernel's
/// default slice, whatever the machine.
const NORMAL_SLICE: Duration = Duration::from_micros(400);

/// Whether this process has raised a thread to [`CRITICAL_NICE`]. Threads that such a thread starts
/// inherit that value.
static HAS_RAISED: AtomicBool = AtomicBool::new(false);

/// The scheduler settings that a thread requests.
#[derive(Debug, PartialEq, Eq)]
struct Settings {
    nice: i32,
    slice: Duration,
}

impl Settings {
    fn new(priority: ThreadPriority, inherited_nice: i32) -> Self {
        let (nice, slice) = match priority {
            Critical if inherited_nice == 0 => (CRITICAL_NICE, SHORT_SLICE),
            Critical | Background => (inherited_nice, SHORT_SLICE),
            Normal => (inherited_nice, NORMAL_SLICE),
        };
        Self { nice, slice }
    }
}

impl ThreadPriority {
    /// Sets the calling thread's nice value and time slice, as far as the process's privileges
    /// allow.
    pub(crate) fn set_for_current_thread(self) {
        let Ok(inherited) = thread_nice() else {
            return;
        };
        let is_raised = inherited == CRITICAL_NICE && HAS_RAISED.load(Relaxed);
        let Settings { nice, slice } = Settings::new(self, if is_raised { 0 } else { inherited });
        HAS_RAISED.fetch_or(nice < inherited, Relaxed);
        if nice != inherited
            && let Err(error) = set_thread_nice(nice)
        {
            debug!(%error, priority = ?self, "cannot change the thread's priority");
        }
        if let Err(error) = set_time_slice(slice) {
            debug!(%error, priority = ?self, "cannot change the thread's time slice");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_critical_threads_of_a_process_without_a_nice_value_are_raised() {
        for (priority, inherited, nice, slice) in [
            (Critical, 0, CRITICAL_NICE, SHORT_SLICE),
            (Critical, 5, 5, SHORT_SLICE),
            (Critical, -20, -20, SHORT_SLICE),
            (Normal, 0, 0, NORMAL_SLICE),
            (Background, 0, 0, SHORT_SLICE),
        ] {
            assert_eq!(Settings::new(priority, inherited), Settings { nice, slice });
        }
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn settings_reach_only_the_calling_thread() {
        let nice = || thread_nice().unwrap();
        let inherited = nice();
        let raise = std::thread::spawn(|| set_thread_nice(CRITICAL_NICE));
        let may_raise = raise.join().unwrap().is_ok();
        for priority in [Critical, Normal, Background] {
            let thread = std::thread::spawn(move || {
                priority.set_for_current_thread();
                let child = std::thread::spawn(move || {
                    Background.set_for_current_thread();
                    nice()
                });
                assert_eq!(child.join().unwrap(), inherited);
                (nice(), crate::host::sys::linux::time_slice())
            });
            let (actual, slice) = thread.join().unwrap();
            let expected = Settings::new(priority, inherited);
            assert_eq!(actual, if may_raise { expected.nice } else { inherited });
            // Kernels without configurable time slices report zero.
            assert!(slice.is_zero() || slice == expected.slice, "{slice:?}");
        }
        assert_eq!(nice(), inherited);
    }
}
