//! Watch gauges for metrics.

use std::sync::atomic::AtomicU64;

/// The watch metrics of one event loop. [`WatchCounts`] combines the metrics of all event loops,
/// and describes each field.
#[derive(Debug, Default)]
pub(crate) struct WatchGauges {
    pub(crate) streams: AtomicU64,
    pub(crate) watchers: AtomicU64,
    pub(crate) behind: AtomicU64,
    pub(crate) lag: AtomicU64,
    pub(crate) pending: AtomicU64,
}

/// The watch gauges, aggregated over all event loops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchCounts {
    /// The number of open watch streams.
    pub streams: u64,
    /// The number of watches on all streams.
    pub watchers: u64,
    /// The number of watches that have not caught up with the store.
    pub behind: u64,
    /// The number of revisions by which the slowest watch trails the store.
    pub lag: u64,
    /// The number of watch events that are buffered and have not been sent to clients yet.
    pub pending: u64,
}
