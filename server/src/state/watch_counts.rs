//! How many watches there are, for metrics.

use std::sync::atomic::AtomicU64;

/// The watches of one event loop, for metrics.
#[derive(Debug, Default)]
pub(crate) struct WatchGauges {
    pub(crate) streams: AtomicU64,
    pub(crate) watchers: AtomicU64,
    pub(crate) behind: AtomicU64,
    pub(crate) lag: AtomicU64,
    pub(crate) pending: AtomicU64,
}

/// The watches of all event loops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// Open streams.
    pub streams: u64,
    /// Watches on them.
    pub watchers: u64,
    /// Those that are behind.
    pub behind: u64,
    /// By how many revisions the last of them is.
    pub lag: u64,
    /// Events that wait for their streams to be pulled.
    pub pending: u64,
}
