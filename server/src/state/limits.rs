//! The bounds of one server.

use std::time::Duration;

/// The bounds that one place decides and every service obeys.
#[derive(Clone, Debug)]
pub struct Limits {
    /// `--max-request-bytes`: the largest encoded log entry a client can make.
    pub request_bytes_max: usize,
    /// `--max-txn-ops`: the longest of a transaction's lists.
    pub txn_operations_max: usize,
    /// `--max-concurrent-streams` of one HTTP/2 connection.
    pub concurrent_streams_max: u32,
    /// Requests of one event loop that wait for the node; more are answered "too many requests".
    pub open_requests_max: usize,
    /// The same in bytes of proposals, so that large ones cannot fill the memory.
    pub open_bytes_max: usize,
    /// Ranges of more keys than this are read beside the IO thread, so that its other connections go on.
    pub inline_range_keys_max: i64,
    /// The effective quota, as `Status` shows it.
    pub quota_bytes: i64,
    /// How long the member may know no leader before `hasleader` streams end.
    pub leader_loss: Duration,
    /// How long a request may wait for the node; its answer then is a timeout.
    pub request_timeout: Duration,
    /// `--grpc-keepalive-interval`: pings to an idle client; none is never.
    pub keepalive_interval: Option<Duration>,
    /// `--grpc-keepalive-timeout`: how long a client may take to answer one; none is forever.
    pub keepalive_timeout: Option<Duration>,
    /// Between two progress notifications of a watch that asked for them.
    pub watch_progress_interval: Duration,
    /// `--warning-apply-duration`: a request that takes longer to be applied is logged and counted.
    pub slow_apply: Duration,
    /// `--warning-unary-request-duration`: a unary call that takes longer is logged.
    pub slow_unary: Duration,
}

impl Limits {
    /// etcd takes messages of this much more than `--max-request-bytes`, for what is not the entry.
    const RECEIVE_OVERHEAD: usize = 512 * 1024;

    /// Streams of one connection where the flag sets no limit, as by default. Clients are told, and wait. etcd takes any
    /// number, so that one connection can fill its memory with calls that are begun and never sent.
    const STREAMS_MAX: u32 = 16_384;

    /// The streams that one HTTP/2 connection may have open.
    pub fn streams_max(&self) -> u32 {
        match self.concurrent_streams_max {
            u32::MAX => Self::STREAMS_MAX,
            limited => limited,
        }
    }

    /// How long a client may take nothing of what waits for it; none is forever.
    pub(crate) fn write_timeout(&self) -> Option<Duration> {
        let (interval, timeout) = self.keepalive_interval.zip(self.keepalive_timeout)?;
        Some(interval + timeout)
    }

    /// The largest gRPC message that is decoded.
    pub fn receive_bytes_max(&self) -> usize {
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
