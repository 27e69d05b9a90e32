//! TCP keepalive for idle connections.
//!
//! Keepalive probes stop load balancers and firewalls from dropping an idle watch, and close the
//! connections of clients that have disappeared.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// Idle time before the first keepalive probe. This value and the probe interval and count below
/// match etcd's listeners.
const IDLE_TIME: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const PROBES: u32 = 9;

/// Enables TCP keepalive on a socket. Connections accepted from a listening socket inherit the
/// setting.
///
/// # Errors
/// If the kernel rejects the socket options.
pub fn enable_tcp_keepalive(socket: &SockRef<'_>) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(IDLE_TIME)
        .with_interval(PROBE_INTERVAL)
        .with_retries(PROBES);
    socket.set_tcp_keepalive(&keepalive)
}
