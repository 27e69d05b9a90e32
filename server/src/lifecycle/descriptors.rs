//! Divides the process's file descriptors between the listeners and a reserve.
//!
//! The client, peer and metrics listeners each have their own share, so clients cannot lock out
//! peers or health probes. No listener can use the reserve, which covers WAL segments, checkpoints
//! and outgoing connections.

use quorate_net::peer::limits::CONNECTIONS_MAX;

use crate::host;

/// The minimum number of file descriptors to reserve for files and outgoing connections. Incoming
/// connections cannot use the reserved descriptors. etcd reserves the same number.
const RESERVE_MIN: usize = 150;

/// The maximum number of file descriptors that are reserved for files and outgoing connections. It
/// is enough to keep all WAL segments of a 100 GB database open.
const RESERVE_MAX: usize = 8192;

/// The maximum number of connections to the metrics listeners. The limit is higher than any
/// plausible number of scrapers and health probes.
const METRICS_MAX: usize = 1024;

/// The maximum number of connections for each class of listener, and to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Budget {
    pub(super) clients: usize,
    pub(super) metrics: usize,
    pub(super) peers: usize,
    /// The part of the reserve for the renewals that a follower forwards to an etcd leader.
    pub(super) renewals: usize,
}

impl Budget {
    /// Divides the free file descriptors among the client, peer and metrics listeners, after
    /// setting some aside for files and outgoing connections.
    pub(super) fn of_process() -> Self {
        Self::new(host::available_descriptors())
    }

    fn new(available: usize) -> Self {
        let reserve = (available / 4).clamp(RESERVE_MIN, RESERVE_MAX);
        let reserve = reserve.min(available / 2);
        let peers = (available / 5).min(CONNECTIONS_MAX);
        let metrics = (available / 32).min(METRICS_MAX);
        Self {
            clients: available - reserve - peers - metrics,
            metrics,
            peers,
            renewals: reserve / 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_never_get_the_reserve() {
        for available in (0..20_000).chain([1 << 20, usize::MAX]) {
            let budget = Budget::new(available);
            let reserve = available - budget.clients - budget.metrics - budget.peers;
            assert!(reserve >= RESERVE_MIN.min(available / 2), "{available}");
            assert!(budget.clients >= available / 4, "{available}");
        }
    }

    #[test]
    fn clients_get_most_of_a_generous_limit() {
        let shares = |available| {
            let budget = Budget::new(available);
            (budget.clients, budget.peers, budget.metrics)
        };
        assert_eq!(shares(1024), (532, 204, 32));
        assert_eq!(shares(65_536), (55_296, 1024, 1024));
    }
}
