//! Listeners of the proxies, and how many connections they may accept.

use std::io;

use quorate_daemon::open_files;
use quorate_net::rt::{self, Bound, ListenOptions, Listener};

/// Descriptors that clients cannot use: for connections to members, DNS and certificate files.
const RESERVED_DESCRIPTORS: usize = 64;

/// Listens on `host:port`.
pub(crate) fn bind(address: &str) -> io::Result<Listener> {
    Listener::adopt(Bound::Tcp(rt::listen(address, ListenOptions::default())?))
}

/// Raises the limit on open files and returns the descriptors that clients may use.
pub(crate) fn client_descriptors() -> usize {
    let available = open_files::raise_limit().saturating_sub(open_files::count());
    available - RESERVED_DESCRIPTORS.min(available / 2)
}
