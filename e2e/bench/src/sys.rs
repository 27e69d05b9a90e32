//! System calls that `rustix` does not wrap. This is the only module of the crate with `unsafe`.

use std::ffi::{c_int, c_long};
use std::time::Duration;

#[repr(C)]
#[derive(Default)]
struct Timespec {
    seconds: c_long,
    nanoseconds: c_long,
}

unsafe extern "C" {
    #[cfg(target_os = "linux")]
    fn clock_getcpuclockid(pid: c_int, clock: *mut c_int) -> c_int;
    fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int;
}

/// macOS cannot read the CPU clock of another process.
#[cfg(not(target_os = "linux"))]
fn clock_getcpuclockid(_pid: c_int, _clock: *mut c_int) -> c_int {
    -1
}

/// Reads the CPU clock of a process, or returns `None` if the process does not exist.
///
/// The clock counts nanoseconds, whereas `/proc/PID/stat` counts ticks of 10 ms. Unlike a sum of
/// per-thread `schedstat` files, the clock includes threads that have exited.
pub(crate) fn process_cpu_time(pid: u32) -> Option<Duration> {
    let (pid, mut clock, mut time) = (pid.try_into().ok()?, 0, Timespec::default());
    // SAFETY: Each call writes only through its pointer, which refers to a local of the C type.
    let is_read = unsafe {
        clock_getcpuclockid(pid, &raw mut clock) == 0 && clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then(|| Duration::new(time.seconds as u64, time.nanoseconds as u32))
}
