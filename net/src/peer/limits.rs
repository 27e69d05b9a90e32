//! Size limits, timeouts and intervals of the peer transport. Most are effectively part of the
//! protocol, because peers assume the same values.

use std::time::Duration;

pub use quorate_core::decisions::timeouts::{IO_TIMEOUT, STREAM_HEARTBEAT};

/// Maximum number of messages in one send queue. Further messages are dropped and the peer is
/// reported unreachable. Same as in etcd.
pub const SEND_QUEUE_MESSAGES_MAX: usize = 4096;

/// Maximum bytes in one send queue. The message limit alone would allow 4 GiB of 1 MiB entries.
pub(crate) const SEND_QUEUE_BYTES_MAX: usize = 128 << 20;

/// Maximum number of messages waiting to be sent to one peer by POST, the fallback while no stream
/// is open.
pub const PIPELINE_MESSAGES_MAX: usize = 64;

/// Maximum number of concurrent POST requests to one peer.
pub(crate) const PIPELINE_WORKERS: usize = 4;

/// A member can receive messages from senders that are not in its member list, and keeps their URLs
/// so that it can reply. This is the maximum number of such senders. etcd has no limit, but Quorate
/// sets one because these senders are untrusted.
pub(crate) const REMOTES_MAX: usize = 32;

/// Maximum size of a Raft message on any stream. Same as in etcd.
pub const MESSAGE_BYTES_MAX: u64 = 512 << 20;

/// Maximum size of the Raft message that precedes the data of a snapshot. Same as in etcd.
pub(crate) const SNAPSHOT_MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Size of the chunks in which a snapshot is written to the connection.
pub(crate) const SNAPSHOT_SLICE_BYTES: usize = 128 << 10;

/// A snapshot transfer fails if it makes no progress for this long. The receiver also has this long
/// to finish storing the snapshot, plus a time that grows with its size.
pub const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum body size of a forwarded lease request. Same as in etcd.
pub(crate) const LEASE_REQUEST_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a response to a query for a peer's version, member list or hash. Real responses
/// are far smaller.
pub(crate) const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Maximum size of a lease response, which may list all of the lease's keys. Same as in etcd.
pub(crate) const LEASE_RESPONSE_BYTES_MAX: usize = 100 << 20;

/// The maximum number of bytes that a read buffer allocates ahead of the received data. If a frame
/// declares a greater length, the buffer grows in steps as the data arrives.
pub(crate) const BUFFER_STEP_BYTES: usize = 1 << 20;

/// The writer of a peer stream combines queued messages into a single socket write. It stops adding
/// messages once the write has this many bytes.
pub(crate) const WRITE_BATCH_BYTES: usize = 256 << 10;

/// Number of bytes that a stream reader buffers before it decodes and delivers the messages.
pub(crate) const READ_BATCH_BYTES: usize = 1 << 20;

/// Interval between attempts to open a stream, once the exponential backoff has reached its cap.
pub(crate) const REDIAL_INTERVAL: Duration = Duration::from_millis(100);

/// The first delay of the exponential backoff between attempts to open a stream. The delay is short
/// because members that are started together become ready at almost the same time.
pub(crate) const FIRST_REDIAL_INTERVAL: Duration = Duration::from_millis(5);

/// The interval between health probes of a peer. The interval is shorter than [`IO_TIMEOUT`].
/// Otherwise, the peer would consider the connection that carries the probes idle, and close it.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(4);

/// Timeout for a TLS handshake, on either side. Same as in Go.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent connections to the peer port. A cluster needs about ten per member.
pub const CONNECTIONS_MAX: usize = 1024;

/// Maximum number of single lease renewals that a follower has in flight to the leader. Each needs
/// its own HTTP/1.1 connection, so at most this number completes per round trip. An etcd leader
/// takes no batches, and gets as many as the follower's file descriptors allow.
pub const RENEWALS_MAX: usize = 64;

/// Maximum number of batches of lease renewals that a follower has in flight to the leader. A batch
/// of expired leases holds its place for one second after the quorum's confirmation. All renewals
/// that arrive meanwhile join the next batch.
pub(crate) const RENEWAL_BATCHES_MAX: usize = 16;

/// Maximum number of lease TTL queries and learner promotions that a follower has in flight to the
/// leader. Each request takes a file descriptor on both members. Without this limit, a single
/// client connection could cause thousands of such requests.
pub(crate) const FORWARDED_MAX: usize = 16;
