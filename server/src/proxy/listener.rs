//! Binds the proxies' listeners, and derives their connection limits from the open file limit.

use std::io;

use quorate_daemon::open_files;
use quorate_net::rt::{ListenOptions, Listener, bind_tcp};

/// The number of file descriptors that the proxy reserves for its own use: connections to members,
/// DNS lookups and reading certificate files.
const RESERVED_DESCRIPTORS: usize = 64;

/// Listens on `host:port`.
pub(crate) async fn bind(address: &str) -> io::Result<Listener> {
    Listener::adopt(bind_tcp(address, ListenOptions::default()).await?)
}

/// Raises the open file limit, and returns the number of descriptors available for client
/// connections.
pub(crate) fn client_descriptors() -> usize {
    let available = open_files::raise_limit().saturating_sub(open_files::count());
    available - RESERVED_DESCRIPTORS.min(available / 2)
}
