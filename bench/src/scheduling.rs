//! Which core a thread runs on, and before whom: servers and clients of a measurement are kept apart by it.

use std::process::{Command, Stdio};

use rustix::process::setpriority_process;
use rustix::thread::{CpuSet, gettid, sched_setaffinity};

/// Keeps this thread, and all threads and processes that it starts from now on, on one core.
pub(crate) fn pin_to_core(core: usize) -> Result<(), String> {
    let mut cores = CpuSet::new();
    if core >= CpuSet::MAX_CPU {
        return Err(format!("CPU core {core} does not exist"));
    }
    cores.set(core);
    sched_setaffinity(None, &cores)
        .map_err(|error| format!("cannot pin a thread to CPU core {core}: {error}"))
}

/// Gives this thread the largest share of its core: what it measures is then how long a server takes to answer, not how long
/// its own client waits for the core that both are on.
pub(crate) fn raise_priority() {
    const MIN_NICE: i32 = -20;
    if let Err(error) = setpriority_process(None, MIN_NICE) {
        println!(
            "warning: cannot raise the clients' thread priority, so latencies may include time spent waiting \
             for a CPU: {error}"
        );
    }
}

/// For a thread with little to do: it also runs as soon as it is woken, where a large share still lets another one end its
/// slice of time. Threads that it starts do not. Whether that was permitted.
pub(crate) fn set_realtime_priority() -> bool {
    let thread = gettid().as_raw_nonzero().to_string();
    let changed = Command::new("chrt")
        .args(["--fifo", "--reset-on-fork", "--pid", "1", &thread])
        .stderr(Stdio::null())
        .status();
    changed.is_ok_and(|status| status.success())
}

/// Gives this thread, and the processes that it starts, what others leave of the cores.
pub(crate) fn lower_priority() -> Result<(), String> {
    const MAX_NICE: i32 = 19;
    setpriority_process(None, MAX_NICE)
        .map_err(|error| format!("cannot lower the thread priority: {error}"))
}
