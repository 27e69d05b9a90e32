//! Timeouts, source address and TLS settings for peer connections.

use std::net::IpAddr;
use std::time::Duration;

use super::limits::{IO_TIMEOUT, RENEWALS_MAX};
use super::security::PeerTls;

/// Settings that apply to every peer connection.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Timeout for establishing a connection.
    pub dial_timeout: Duration,
    /// A stream is considered dead if no data, not even a heartbeat, arrives for this long.
    pub read_timeout: Duration,
    /// A connection is considered dead if a write makes no progress for this long.
    pub write_timeout: Duration,
    /// Source address for outbound connections. `None` lets the kernel choose.
    pub local_address: Option<IpAddr>,
    /// TLS settings for inbound and outbound `https` and `unixs` connections.
    pub tls: Option<PeerTls>,
    /// The file descriptors for lease renewals that go to a leader which takes no batches.
    pub renewal_descriptors: usize,
}

impl TransportConfig {
    /// Returns settings with etcd's default read and write timeouts and no TLS.
    pub fn new(dial_timeout: Duration) -> Self {
        Self {
            dial_timeout,
            read_timeout: IO_TIMEOUT,
            write_timeout: IO_TIMEOUT,
            local_address: None,
            tls: None,
            renewal_descriptors: RENEWALS_MAX,
        }
    }
}
