//! A `SIGBUS` handler that logs which memory-mapped file became unreadable before the process dies.
//!
//! If a device fails or a mapped file is truncated, no call returns an error. The thread that
//! touches the page receives `SIGBUS`, which would otherwise kill the process without any message.
//! A signal handler must not allocate or take locks, so it sends the address to a thread that does
//! the logging.

use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;

use crate::host::{platform, sys};
use crate::telemetry::log::lines;

/// Installs the `SIGBUS` handler for the whole process, and starts the thread that logs which
/// mapped file caused the signal.
pub(crate) fn install_handler() -> io::Result<()> {
    let (sender, receiver) = UnixStream::pair()?;
    let thread = std::thread::Builder::new().name("sigbus".to_owned());
    thread.spawn(|| report(receiver))?;
    sys::report_bus_errors_to(sender);
    Ok(())
}

/// Waits for the signal handler to send a faulting address, and logs the affected file. Returning
/// closes `socket`, which tells the handler that it may kill the process.
fn report(mut socket: UnixStream) -> io::Result<()> {
    let mut address = [0; size_of::<usize>()];
    socket.read_exact(&mut address)?;
    let maps = platform::read_proc("/proc/self/maps").unwrap_or_default();
    let file = file_at(&maps, usize::from_ne_bytes(address)).unwrap_or("a memory-mapped file");
    let error = format!("{file}: the storage device failed or the file was truncated (SIGBUS)");
    lines::fatal("cannot read a memory-mapped file; exiting", &error);
    Ok(())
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
