//! Manages mimalloc: reports allocation failures, and returns free memory to the kernel.
//!
//! mimalloc caches free pages per thread. When one thread frees a block that another thread
//! allocated, the allocating thread reclaims the block only at its next allocation. An idle thread
//! rarely allocates, so a member would stay at its peak memory usage forever. Each thread therefore
//! releases its free pages when it becomes idle.

use std::ffi::{CStr, c_int, c_void};
use std::sync::Once;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::sys::{self, mi_collect};

/// The interval between two checks of whether a thread is idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A thread is idle if it has used less CPU time than this since the previous check.
const IDLE_CPU_TIME_MAX: Duration = Duration::from_millis(10);

/// The minimum CPU time that a thread must use between two releases of its free memory. A release
/// takes a few milliseconds, so it is worthwhile only after the thread has done some work.
const COLLECT_CPU_TIME_MIN: Duration = Duration::from_millis(50);

/// The size of the buffer that receives mimalloc's JSON statistics. The buffer is several times
/// larger than the usual output.
const STATISTICS_BYTES: usize = 64 << 10;

/// Installs a handler that logs a fatal error before a failed allocation aborts the process.
pub(crate) fn log_failures() {
    sys::on_allocator_error(on_error);
}

/// Handles an error from mimalloc. If memory is exhausted, logs that and aborts the process. Rust's
/// own out-of-memory handler would bypass the configured log outputs, and would hang on a stalled
/// stderr.
extern "C" fn on_error(code: c_int, _: *mut c_void) {
    static LOGGED: Once = Once::new();
    if code == libc::ENOMEM {
        // Only the first thread that runs out of memory logs the error. Other threads block in
        // `call_once` until the log line is flushed, so they cannot abort the process too early.
        LOGGED.call_once(quorate_daemon::log::out_of_memory);
        std::process::abort();
    }
}

/// The address space that the allocator has reserved, whether it is in use or free.
pub(crate) fn reserved_bytes() -> Option<u64> {
    let mut buffer = vec![0_u8; STATISTICS_BYTES];
    sys::allocator_statistics(&mut buffer);
    let json = CStr::from_bytes_until_nul(&buffer).ok()?.to_str().ok()?;
    // Parse only the `reserved` object, because the whole JSON text is long and this function runs
    // up to 20 times a second.
    let reserved = json
        .split_once("\"reserved\":")?
        .1
        .split_inclusive('}')
        .next()?;
    serde_json::from_str::<serde_json::Value>(reserved).ok()?["current"].as_u64()
}

/// Returns free pages to the kernel now, instead of after the allocator's delay.
pub(crate) fn release_free_memory() {
    mi_collect(true);
}

/// Releases a thread's unused allocator memory to the kernel when the thread becomes idle.
#[derive(Debug)]
pub(crate) struct IdleCollector {
    next_check: Instant,
    /// The thread's total CPU time at the previous idle check.
    cpu_at_last_check: Duration,
    /// The thread's total CPU time when its free memory was last released.
    cpu_at_last_collect: Duration,
}

impl IdleCollector {
    pub(crate) fn new() -> Self {
        Self {
            next_check: Instant::now(),
            cpu_at_last_check: Duration::ZERO,
            cpu_at_last_collect: Duration::ZERO,
        }
    }

    /// Releases the calling thread's free memory if the thread was busy and has become idle. Calls
    /// before the next check is due do nothing, so this is cheap to call often.
    ///
    /// Returns when to call again, or `None` if that can wait until the thread has more work.
    pub(crate) fn collect_if_idle(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if now < self.next_check {
            return Some(self.next_check);
        }
        self.next_check = now + CHECK_INTERVAL;
        if self.should_collect(thread_cpu_time()) {
            mi_collect(true);
        }
        self.has_worked().then_some(self.next_check)
    }

    fn has_worked(&self) -> bool {
        self.cpu_at_last_check >= self.cpu_at_last_collect + COLLECT_CPU_TIME_MIN
    }

    /// Returns whether the thread is idle and has done enough work to justify releasing its free
    /// memory again. `cpu_time` is the thread's total CPU time.
    fn should_collect(&mut self, cpu_time: Duration) -> bool {
        let since_check = cpu_time.saturating_sub(self.cpu_at_last_check);
        self.cpu_at_last_check = cpu_time;
        let should_collect = since_check < IDLE_CPU_TIME_MAX && self.has_worked();
        if should_collect {
            self.cpu_at_last_collect = cpu_time;
        }
        should_collect
    }
}

/// Runs an [`IdleCollector`] periodically, to return the thread's free memory to the kernel when
/// the thread is idle. Spawn this task on a single-threaded runtime.
pub(crate) async fn collect_when_idle() {
    let mut collector = IdleCollector::new();
    let mut interval = tokio::time::interval(CHECK_INTERVAL);
    loop {
        interval.tick().await;
        collector.collect_if_idle();
    }
}

/// Returns the calling thread's total CPU time.
fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collects_once_when_a_thread_goes_idle_after_enough_work() {
        let mut collector = IdleCollector::new();
        let mut should_collect =
            |milliseconds| collector.should_collect(Duration::from_millis(milliseconds));
        assert!(!should_collect(9), "too little work so far");
        assert!(!should_collect(900), "the thread is busy");
        assert!(should_collect(905));
        assert!(!should_collect(910), "already collected");
        assert!((1..5).all(|check| !should_collect(910 + 9 * check)));
        assert!(should_collect(955), "small amounts of work add up");
    }

    /// Detects a mimalloc upgrade that changes the format of the JSON statistics.
    #[test]
    fn mimalloc_reports_its_reserved_bytes() {
        assert!(!sys::testing::mi_malloc(1 << 20).is_null());
        assert!(reserved_bytes() >= Some(1 << 20));
    }

    /// With the process's clock, one busy thread would make all threads look busy. With the
    /// fallback value of zero, no thread would ever release its memory.
    #[test]
    fn thread_cpu_time_reads_the_clock_of_the_calling_thread() {
        let thread_clock = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        // A coarse clock reads zero until its first tick, which would hide the fallback value.
        while thread_clock().is_zero() {}
        let before = thread_clock();
        let measured = thread_cpu_time();
        let expected = before..=thread_clock();
        assert!(
            expected.contains(&measured),
            "{measured:?} is outside {expected:?}"
        );
    }
}
