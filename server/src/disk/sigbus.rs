//! A `SIGBUS` handler that logs which memory-mapped file became unreadable before the process dies.
//!
//! If a device fails or a mapped file is truncated, no call returns an error. The thread that
//! touches the page receives `SIGBUS`, which would otherwise kill the process without any message.

use std::ffi::{c_int, c_void};

use crate::log::lines;

/// If logging hangs for this long, `SIGALRM` kills the process.
const LOG_TIMEOUT_SECONDS: u32 = 5;

/// Installs the `SIGBUS` handler for the whole process.
pub(crate) fn install_handler() {
    let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_bus_error;
    // SAFETY: All zeros is a valid `sigaction`, with an empty mask. The handler has the signature
    // that `SA_SIGINFO` asks for.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO;
        libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut());
    }
}

/// Logs the file that caused the fault, then re-raises the signal with its default action.
///
/// A fault in a data file interrupts only the code that reads that file, so the handler may
/// allocate and log as a panic would. Other kinds of `SIGBUS` can interrupt any code, and are
/// re-raised without logging.
extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: The kernel passes a valid `siginfo_t`, and `si_addr` is set for `BUS_ADRERR`.
    let address = unsafe { ((*info).si_code == libc::BUS_ADRERR).then(|| (*info).si_addr()) };
    if let Some(address) = address {
        // Set a timeout in case logging deadlocks: the executable is memory-mapped too, and can
        // fault while the logger's lock is held.
        // SAFETY: The call takes only an integer.
        unsafe { libc::alarm(LOG_TIMEOUT_SECONDS) };
        let maps = std::fs::read("/proc/self/maps").unwrap_or_default();
        let maps = String::from_utf8_lossy(&maps);
        let file = file_at(&maps, address.addr()).unwrap_or("a memory-mapped file");
        let error = format!("{file}: the storage device failed or the file was truncated (SIGBUS)");
        lines::fatal("cannot read a memory-mapped file; exiting", &error);
    }
    // SAFETY: Both calls take only integers. The signal is delivered when this handler returns.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

/// Returns the file that is mapped at `address`. `maps` is the text of `/proc/self/maps`, with
/// lines such as `7f00-7f10 r--s 00000000 fe:00 12   /path`.
fn file_at(maps: &str, address: usize) -> Option<&str> {
    maps.lines().find_map(|line| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        let number = |text| usize::from_str_radix(text, 16).ok();
        let path = &line[line.find('/')?..];
        (number(start)?..number(end)?)
            .contains(&address)
            .then_some(path)
    })
}
