//! Metrics of conditions that stop a cluster or reject writes, and that etcd's metrics do not show.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use quorate_core::primitives::types::MemberId;
use quorate_net::peer::probe_history::ProbeSummary;
use quorate_net::rt::ConnectionLimit;

use super::exposition::Exposition;
use super::{Gauge, lock};
use crate::host::clock::stopwatch;
use crate::vitals::INSTABILITY_WINDOW;

/// Bounds the memory of [`RecentEvents`]. Every threshold is far lower.
const RECENT_EVENTS_MAX: usize = 240;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct CheckMetrics {
    pub(crate) leases: Gauge,
    pub(crate) pauses: RecentEvents,
    pub(crate) compactions: RecentEvents,
    pub(crate) elections: RecentEvents,
    pub(crate) force_new_cluster: Gauge,
    client_limit: Mutex<Option<ConnectionLimit>>,
}

/// Counts events in a sliding window. `check health` scrapes once, so it cannot use a counter.
#[derive(Debug, Default)]
pub(crate) struct RecentEvents(Mutex<VecDeque<Duration>>);

impl RecentEvents {
    pub(crate) fn record(&self, now: Duration) {
        let mut times = lock(&self.0);
        times.truncate(RECENT_EVENTS_MAX - 1);
        times.push_front(now);
    }

    fn count(&self, now: Duration, window: Duration) -> u64 {
        lock(&self.0).partition_point(|at| now < *at + window) as u64
    }
}

/// The values of these metrics that each scrape reads from the member.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckSample {
    pub(crate) settings_hash: u16,
    pub(crate) prefix_quota_ratio: f64,
    pub(crate) awaits_auth: bool,
    /// Whether the last probe of each peer succeeded.
    pub(crate) probes: Vec<(MemberId, bool)>,
    pub(crate) probe_summaries: Vec<ProbeSummary>,
}

impl CheckMetrics {
    pub(crate) fn set_client_limit(&self, limit: ConnectionLimit) {
        *lock(&self.client_limit) = Some(limit);
    }

    pub(super) fn write(&self, sample: &CheckSample, out: &mut Exposition) {
        out.metric("quorate_leases")
            .help("Number of leases.")
            .gauge(&self.leases);
        let connections = lock(&self.client_limit).as_ref().map(|it| it.usage());
        out.metric("quorate_connection_usage_ratio")
            .help("Used fraction of the limit on client connections. New clients wait at 1.")
            .gauge(connections.unwrap_or_default());
        out.metric("quorate_recent_pauses")
            .help("Times that the Raft thread ran 250 ms or more late in the last minute.")
            .gauge(self.pauses.count(stopwatch(), MINUTE));
        out.metric("quorate_recent_compactions")
            .help("Compactions that this member finished as leader in the last minute, up to 240.")
            .gauge(self.compactions.count(stopwatch(), MINUTE));
        out.metric("quorate_recent_elections")
            .help("Elections that this member won in the last 5 minutes, except leadership transfers.")
            .gauge(self.elections.count(stopwatch(), INSTABILITY_WINDOW));
        out.metric("quorate_force_new_cluster")
            .help("1 if this member was started with --force-new-cluster; otherwise 0.")
            .gauge(&self.force_new_cluster);
        out.metric("quorate_settings_hash")
            .help("A 16-bit hash of the settings that must be equal on all members.")
            .gauge(u64::from(sample.settings_hash));
        out.metric("quorate_prefix_quota_usage_ratio")
            .help("Used fraction of the fullest prefix quota. Puts under that prefix fail at 1.")
            .gauge(sample.prefix_quota_ratio);
        out.metric("quorate_auth_setup_pending")
            .help("1 if --require-auth rejects requests because authentication is not enabled.")
            .gauge(sample.awaits_auth);
        for (peer, is_reachable) in &sample.probes {
            out.metric("quorate_peer_reachable")
                .help("1 if this member's last probe of the peer succeeded; otherwise 0.")
                .labels(&[("To", &format!("{:x}", peer.0))])
                .gauge(*is_reachable);
        }
        for summary in &sample.probe_summaries {
            write_probes(summary, out);
        }
    }
}

fn write_probes(summary: &ProbeSummary, out: &mut Exposition) {
    let peer = format!("{:x}", summary.member.0);
    let to = [("To", peer.as_str())];
    out.metric("quorate_peer_connect_failures")
        .help("Consecutive probes of the peer that failed on a new connection; one runs every 4 s.")
        .labels(&to)
        .gauge(summary.connect_failures);
    out.metric("quorate_peer_late_probes")
        .help("How many of the last 15 probes of the peer were late or timed out, as on a lossy link.")
        .labels(&to)
        .gauge(summary.late);
    if let Some(seconds) = summary.clock_offset_seconds {
        out.metric("quorate_peer_clock_offset_seconds")
            .help("How far the peer's clock is ahead of this member's; negative if it is behind.")
            .labels(&to)
            .gauge(seconds);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_count_for_a_minute_and_up_to_a_limit() {
        let (events, seconds) = (RecentEvents::default(), Duration::from_secs);
        events.record(seconds(0));
        events.record(seconds(30));
        assert_eq!(
            [59, 60, 90].map(|it| events.count(seconds(it), MINUTE)),
            [2, 1, 0]
        );
        (0..1000).for_each(|_| events.record(seconds(100)));
        assert_eq!(events.count(seconds(100), MINUTE), 240);
    }
}
