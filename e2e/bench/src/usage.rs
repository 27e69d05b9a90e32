//! Reads the CPU time, memory use and disk writes of a process from `/proc`.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Clock ticks per second in `/proc/PID/stat`. The value is 100 on every Linux platform that etcd
/// runs on.
const TICKS_PER_SECOND: f64 = 100.0;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the user and system CPU time of a process, in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The process name, in parentheses, may contain any character. The numeric fields follow it.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let user_and_system = after_name.split_whitespace().skip(11).take(2);
    user_and_system.flat_map(str::parse::<f64>).sum::<f64>() / TICKS_PER_SECOND
}

/// Returns the bytes that a process has caused to be written to disk.
pub(crate) fn written_bytes(pid: u32) -> u64 {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let field = io.lines().find_map(|it| it.strip_prefix("write_bytes: "));
    field.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Returns the CPU time of the calling thread, in seconds.
pub(crate) fn thread_cpu_seconds() -> f64 {
    let times = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanoseconds = times.split(' ').next().and_then(|time| time.parse().ok());
    nanoseconds.unwrap_or(0.0) / 1e9
}

/// Returns each live thread's CPU time in nanoseconds, and how often it has been scheduled.
pub(crate) fn thread_schedules(pid: u32) -> impl Iterator<Item = [f64; 2]> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().filter_map(|thread| {
        let text = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        let mut fields = text.split_whitespace().flat_map(str::parse::<f64>);
        Some([fields.next()?, fields.nth(1)?])
    })
}

/// Resets the peak resident set size of a process to its current value.
pub(crate) fn reset_peak(pid: u32) {
    // If the kernel lacks `clear_refs`, the peak covers the whole lifetime of the process.
    let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
}

/// Returns the peak resident set size of a process in bytes, or 0 if the process has exited.
pub(crate) fn peak_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmHWM:")
}

/// Returns the resident set size of a process in bytes, including mapped files.
pub(crate) fn resident_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmRSS:")
}

/// Returns the resident set size of a process in bytes, excluding mapped files.
pub(crate) fn anonymous_bytes(pid: u32) -> u64 {
    status_bytes(pid, "RssAnon:")
}

fn status_bytes(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with(field));
    let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

/// Samples a process's anonymous memory on a background thread until this value is dropped. The
/// kernel's own peak (`VmHWM`) includes mapped files, whose memory is reclaimable.
pub(crate) struct PeakSampler(Arc<AtomicU64>);

impl PeakSampler {
    pub(crate) fn start(pid: u32) -> Self {
        let peak = Arc::new(AtomicU64::new(0));
        let weak = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let Some(peak) = weak.upgrade() {
                peak.fetch_max(anonymous_bytes(pid), Ordering::Relaxed);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Self(peak)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
