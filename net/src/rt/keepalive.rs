//! Connections on which nothing happens.
//!
//! The system's probes keep balancers and firewalls between from forgetting a watch, and end the connection of a client
//! that has vanished.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// A connection is silent for so long before it is probed; then so often, so many times. As etcd's listeners do.
const IDLE_TIME: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const PROBES: u32 = 9;

/// Has the operating system probe the silent connections of a socket, or of those that a listening one accepts.
///
/// # Errors
/// When the system refuses that.
pub fn enable_tcp_keepalive(socket: &SockRef<'_>) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(IDLE_TIME)
        .with_interval(PROBE_INTERVAL)
        .with_retries(PROBES);
    socket.set_tcp_keepalive(&keepalive)
}
