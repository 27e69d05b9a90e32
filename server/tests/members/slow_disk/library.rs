//! An `LD_PRELOAD` library that simulates a stalled disk. It blocks every `fdatasync` while the
//! test holds a lock on the file named by `SLOW_DISK`. The test compiles this file with `rustc`.

use std::ffi::{c_int, c_long};
use std::fs::File;

unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
}

#[cfg(target_arch = "x86_64")]
const FDATASYNC: c_long = 75;
#[cfg(target_arch = "aarch64")]
const FDATASYNC: c_long = 83;

/// Overrides libc's `fdatasync`. It blocks while the test holds a lock on the file named by
/// `SLOW_DISK`, and then makes the real system call.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(file: c_int) -> c_int {
    let hold = std::env::var_os("SLOW_DISK").and_then(|path| File::open(path).ok());
    if let Some(hold) = hold {
        hold.lock_shared().unwrap();
    }
    // SAFETY: The system call takes only a file descriptor and accesses no memory.
    unsafe { syscall(FDATASYNC, file) as c_int }
}
