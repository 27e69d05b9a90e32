//! CPU affinity and thread priority, which keep the clients and servers of a benchmark from
//! disturbing each other.

use std::process::{Command, Stdio};
use std::sync::Once;

use quorate_testkit::cpus;
use rustix::process::setpriority_process;

/// Pins the calling thread to one CPU core. Threads and processes that it starts later inherit the
/// affinity.
pub(crate) fn pin_to_core(core: usize) -> Result<(), String> {
    cpus::pin(core).map_err(|error| format!("cannot pin a thread to CPU core {core}: {error}"))
}

/// Gives the calling thread the highest priority (nice -20). Client threads call this so that the
/// latency they measure does not include waiting for a CPU that the server is using.
pub(crate) fn raise_priority() {
    const MIN_NICE: i32 = -20;
    static WARNING: Once = Once::new();
    if let Err(error) = setpriority_process(None, MIN_NICE) {
        WARNING.call_once(|| {
            println!(
                "warning: cannot raise the clients' thread priority, so latencies may include \
                 time spent waiting for a CPU: {error}"
            );
        });
    }
}

/// Switches the calling thread to `SCHED_FIFO`, and returns whether the switch was permitted.
///
/// With this policy, the thread runs as soon as it wakes. A lower nice value would not achieve
/// that, because another thread that is already on the CPU could finish its time slice first. Use
/// this function only for threads that are mostly idle. Child threads do not inherit the policy.
pub(crate) fn set_realtime_priority() -> bool {
    // This link exists only on Linux, and ends with the thread ID.
    let Ok(thread) = std::fs::read_link("/proc/thread-self") else {
        return false;
    };
    let changed = Command::new("chrt")
        .args(["--fifo", "--reset-on-fork", "--pid", "1"])
        .args(thread.file_name())
        .stderr(Stdio::null())
        .status();
    changed.is_ok_and(|status| status.success())
}

/// Gives the calling thread, and the processes that it starts, the lowest priority (nice 19).
pub(crate) fn lower_priority() -> Result<(), String> {
    const MAX_NICE: i32 = 19;
    setpriority_process(None, MAX_NICE)
        .map_err(|error| format!("cannot lower the thread priority: {error}"))
}
