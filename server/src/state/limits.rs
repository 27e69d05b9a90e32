//! The server's limits and timeouts.

use std::time::Duration;

use quorate_core::decisions::clients::LeaderWatch;

/// The maximum number of IO threads. Benchmarks showed no gain from more.
const IO_THREADS_MAX: usize = 4;

/// Returns the number of IO threads that a member runs.
pub(crate) fn io_thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, |cpus| cpus.get().min(IO_THREADS_MAX))
}

/// The limits and timeouts that all services share.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// `--max-request-bytes`: the maximum size of the Raft entry that a client request encodes to.
    pub request_bytes_max: usize,
    /// `--max-txn-ops`: the maximum length of each of a transaction's compare, success and failure
    /// lists.
    pub txn_operations_max: usize,
    /// `--max-concurrent-streams`: the maximum number of concurrent streams on one HTTP/2
    /// connection.
    pub concurrent_streams_max: u32,
    /// The number of requests per event loop that may wait for admission to one resource. Further
    /// requests of the clients that are over their share fail with "too many requests".
    pub open_requests_max: usize,
    /// The same limit on the total size of those requests.
    pub open_bytes_max: usize,
    /// Ranges with more keys than this are read on another thread, so that they do not block the IO
    /// thread.
    pub inline_range_keys_max: i64,
    /// The effective storage quota, as reported by the `Status` RPC.
    pub quota_bytes: i64,
    /// How long the member can be without a leader before it closes the streams that require a
    /// leader. A client requests this behavior with the `hasleader` gRPC metadata.
    pub leader_loss: Duration,
    /// How long a request may wait for the consensus thread's reply before it fails with a timeout.
    pub request_timeout: Duration,
    /// `--grpc-keepalive-interval`: how long a client may be idle before it is pinged. `None`
    /// disables pings.
    pub keepalive_interval: Option<Duration>,
    /// `--grpc-keepalive-timeout`: how long a client may take to acknowledge a ping. `None` means
    /// no limit.
    pub keepalive_timeout: Option<Duration>,
    /// The interval between progress notifications, for watches that request them.
    pub watch_progress_interval: Duration,
    /// `--warning-apply-duration`: a request that takes longer to be applied is logged and counted.
    pub slow_apply: Duration,
    /// `--warning-unary-request-duration`: a unary call that takes longer is logged.
    pub slow_unary: Duration,
}

impl Limits {
    /// The allowance for gRPC overhead that etcd adds to `--max-request-bytes`.
    const RECEIVE_OVERHEAD: usize = 512 * 1024;

    /// Returns the maximum number of open streams per HTTP/2 connection, if there is one.
    pub(crate) fn streams_max(&self) -> Option<u32> {
        quorate_net::http2::streams_max(self.concurrent_streams_max)
    }

    /// Returns Raft's election timeout, from which `leader_loss` is derived.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.leader_loss / LeaderWatch::ELECTIONS
    }

    /// Returns the write timeout. A client is disconnected if data is waiting to be sent to it and
    /// it reads nothing for this long. `None` means no limit.
    pub(crate) fn write_timeout(&self) -> Option<Duration> {
        let (interval, timeout) = self.keepalive_interval.zip(self.keepalive_timeout)?;
        Some(interval + timeout)
    }

    /// Returns the maximum size of an incoming gRPC message that the server decodes, in bytes.
    pub(crate) fn receive_bytes_max(&self) -> usize {
        self.request_bytes_max + Self::RECEIVE_OVERHEAD
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes_max: 1_572_864,
            txn_operations_max: 128,
            concurrent_streams_max: u32::MAX,
            open_requests_max: 20_000,
            open_bytes_max: 256 << 20,
            inline_range_keys_max: 1_000,
            quota_bytes: 2 << 30,
            leader_loss: Duration::from_secs(3),
            request_timeout: Duration::from_secs(7),
            keepalive_interval: Some(Duration::from_secs(2 * 3600)),
            keepalive_timeout: Some(Duration::from_secs(20)),
            watch_progress_interval: Duration::from_secs(600),
            slow_apply: Duration::from_millis(100),
            slow_unary: Duration::from_millis(300),
        }
    }
}
