//! The timeouts that decide what clients see during a fault. The server applies most of them
//! outside the node, and the simulator applies the same ones to a deployment scenario.

use std::time::Duration;

/// Default timeout for a read or write on a peer connection that makes no progress, after which the
/// connection is considered dead. Also the time allowed for a response to start. Same as in etcd.
pub const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// Heartbeat interval of a peer stream. Heartbeats keep an idle stream from reaching [`IO_TIMEOUT`].
pub const STREAM_HEARTBEAT: Duration = Duration::from_nanos(5_000_000_000 / 3);

/// The delay between attempts to forward a request while there is no leader or the leader is
/// unreachable, as in etcd.
pub const FORWARD_RETRY: Duration = Duration::from_millis(50);

/// How long a forwarded renewal may wait after the quorum's confirmation. It holds one of its
/// follower's few connections meanwhile. The wait for the quorum does not count, because every
/// renewal shares it, and a retry would only start it again.
pub const FORWARDED_RENEWAL: Duration = Duration::from_secs(1);

/// How long a stopping leader tries to transfer leadership. If that fails, the other members hold
/// an election.
pub const TRANSFER_AT_STOP: Duration = Duration::from_millis(1500);

/// How long a stopping member waits for its client connections to close.
pub const DRAIN_AT_STOP: Duration = Duration::from_millis(500);

/// Returns the time after which a request fails, as in etcd.
pub fn request(election: Duration) -> Duration {
    Duration::from_secs(5) + 2 * election
}

/// Returns the timeout for connecting to a peer, as in etcd.
pub fn peer_dial(election: Duration) -> Duration {
    Duration::from_secs(1) + election
}
