//! A mapped file that cannot be read any more ends the member with a line that names it.
//!
//! If a device fails, or a file is cut under its map, no call returns an error: the thread that looks at the bytes gets
//! `SIGBUS`, and the process would end without a word.

use std::ffi::{c_int, c_void};

use crate::log::lines;

/// After so long the process ends without the line.
const LOG_TIMEOUT_SECONDS: u32 = 5;

/// From now on.
pub(crate) fn install_handler() {
    let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_bus_error;
    // SAFETY: All zeros is a valid `sigaction`, with an empty mask. The handler has the signature that `SA_SIGINFO` asks for.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO;
        libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut());
    }
}

/// A fault of a data file interrupts only the code that reads it, so that this may do what a panic does. Any other kind of
/// `SIGBUS` may interrupt anything, and does what it would have done.
extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: The system passes a valid `siginfo_t`, which has an address with this code.
    let address = unsafe { ((*info).si_code == libc::BUS_ADRERR).then(|| (*info).si_addr()) };
    if let Some(address) = address {
        // The program's own file is a map, too: its fault may come while the log is locked.
        // SAFETY: It takes a number only.
        unsafe { libc::alarm(LOG_TIMEOUT_SECONDS) };
        let maps = std::fs::read("/proc/self/maps").unwrap_or_default();
        let maps = String::from_utf8_lossy(&maps);
        let file = file_at(&maps, address.addr()).unwrap_or("a memory-mapped file");
        let error = format!("{file}: the storage device failed or the file was truncated (SIGBUS)");
        lines::fatal("cannot read a memory-mapped file; exiting", &error);
    }
    // SAFETY: Both take numbers only. The signal arrives when this returns.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

/// By lines such as `7f00-7f10 r--s 00000000 fe:00 12   /path`.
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
