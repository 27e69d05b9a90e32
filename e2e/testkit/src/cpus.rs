//! CPU affinity. Only Linux has it; elsewhere, no CPU is listed and nothing is pinned.

use std::io;

#[cfg(target_os = "linux")]
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// Returns the CPUs that the calling thread may run on, starting with its current one.
pub fn allowed() -> Vec<usize> {
    #[cfg(target_os = "linux")]
    if let Ok(set) = sched_getaffinity(None) {
        let current = sched_getcpu();
        let all = (current..CpuSet::MAX_CPU).chain(0..current);
        return all.filter(|cpu| set.is_set(*cpu)).collect();
    }
    Vec::new()
}

/// Pins the calling thread, and the threads and processes that it starts later, to `cpu`.
pub fn pin(cpu: usize) -> io::Result<()> {
    restrict(0, &[cpu])
}

/// Runs `work` pinned to one CPU, if possible. Consecutive numbers select different CPUs.
pub fn on_one<T>(number: usize, work: impl FnOnce() -> T) -> T {
    let cpus = allowed();
    if let Some(cpu) = cpus.iter().cycle().nth(number) {
        let _ = pin(*cpu);
    }
    let result = work();
    let _ = restrict(0, &cpus);
    result
}

/// Lets every thread of a process run on the CPUs of the calling thread.
pub fn unpin_process(id: u32) {
    let threads = std::fs::read_dir(format!("/proc/{id}/task")).into_iter();
    for thread in threads.flatten().flatten() {
        if let Ok(thread) = thread.file_name().to_string_lossy().parse() {
            let _ = restrict(thread, &allowed());
        }
    }
}

/// Sets the affinity of `thread`, where 0 means the calling thread.
#[cfg(target_os = "linux")]
fn restrict(thread: i32, cpus: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    let existing = cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU);
    existing.for_each(|cpu| set.set(*cpu));
    Ok(sched_setaffinity(Pid::from_raw(thread), &set)?)
}

#[cfg(not(target_os = "linux"))]
fn restrict(_thread: i32, _cpus: &[usize]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
