//! Allocates free TCP ports for the processes that tests start.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// The ports to allocate from. They are below the kernel's ephemeral range, so the kernel never
/// assigns them to an outgoing connection or to a bind to port 0.
const PORTS: Range<u32> = 10_000..32_000;

/// The loopback addresses that tests listen on.
const HOSTS: [&str; 2] = ["127.0.0.1", "127.0.0.2"];

/// Returns a free port that no other caller in this process receives. Binding to port 0 is not an
/// option, because members must know each other's ports before they start.
pub fn free_port() -> u16 {
    static NEXT_OFFSET: AtomicU32 = AtomicU32::new(0);
    // Derive the first port from the process ID, so that concurrent test runs use different ports.
    let first = std::process::id().wrapping_mul(211);
    let mut ports = (0..PORTS.len()).map(|_| {
        let number = first.wrapping_add(NEXT_OFFSET.fetch_add(1, Ordering::Relaxed));
        (PORTS.start + number % PORTS.len() as u32) as u16
    });
    let is_free = |port: &u16| {
        HOSTS
            .iter()
            .all(|host| match TcpListener::bind((*host, *port)) {
                Ok(_) => true,
                // By default, macOS has only 127.0.0.1.
                Err(error) => error.kind() == ErrorKind::AddrNotAvailable,
            })
    };
    ports.find(is_free).expect("no loopback port is free")
}

/// Returns `127.0.0.1:PORT` with a [`free_port`].
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}
