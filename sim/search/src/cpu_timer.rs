//! Per-thread CPU time.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Measures the CPU time of a thread, so that other load on the machine cannot make a run appear
/// hung. Falls back to wall-clock time if `/proc` is unavailable.
pub struct CpuTimer {
    /// The thread's directory in `/proc`.
    thread: Option<PathBuf>,
    cpu_time_at_start: Duration,
    started_at: Instant,
}

impl CpuTimer {
    /// Starts measuring the current thread.
    pub fn start() -> Self {
        let thread = std::fs::read_link("/proc/thread-self").ok();
        let thread = thread.map(|thread| Path::new("/proc").join(thread));
        let cpu_time_at_start = thread.as_deref().and_then(cpu_time);
        Self {
            thread: thread.filter(|_| cpu_time_at_start.is_some()),
            cpu_time_at_start: cpu_time_at_start.unwrap_or_default(),
            started_at: Instant::now(),
        }
    }

    /// Returns the CPU time used since the start, or `None` if `/proc` is unavailable.
    pub fn cpu_time(&self) -> Option<Duration> {
        let now = cpu_time(self.thread.as_deref()?)?;
        Some(now.saturating_sub(self.cpu_time_at_start))
    }

    /// Returns the wall-clock time since the start.
    pub fn wall_time(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.cpu_time().unwrap_or_else(|| self.started_at.elapsed())
    }
}

/// Returns the total CPU time of the thread whose `/proc` directory is `thread`.
fn cpu_time(thread: &Path) -> Option<Duration> {
    let text = std::fs::read_to_string(thread.join("schedstat")).ok()?;
    let nanos = text.split_whitespace().next()?.parse().ok()?;
    Some(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn blocked_thread_uses_no_cpu_time() {
        let (ready_tx, ready_rx) = channel();
        let (stop_tx, stop_rx) = channel::<()>();
        let waiting = std::thread::spawn(move || {
            let timer = CpuTimer::start();
            ready_tx.send(()).unwrap();
            stop_rx.recv().unwrap();
            (timer.cpu_time(), timer.started_at.elapsed())
        });
        ready_rx.recv().unwrap();
        let timer = CpuTimer::start();
        while timer.elapsed() < Duration::from_millis(50) {}
        stop_tx.send(()).unwrap();
        let (used, waited) = waiting.join().unwrap();
        assert!(
            used.is_none_or(|used| used < waited / 2),
            "{used:?} of {waited:?}"
        );
    }
}
