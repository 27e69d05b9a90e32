//! Gives the HTTP endpoints access to the member: its current gauges, and linearizable reads.

use quorate_core::decisions::availability::Condition;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Request;
use quorate_net::peer::PeerStatus;

use crate::event_loop::EventLoop;
use crate::http::Member;
use crate::telemetry::metrics::{Counter, Gauges, Metrics};

/// The implementation of [`Member`] through which the HTTP endpoints access the local member. It
/// reads the shared server state, and sends requests through the current thread's event loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalMember<'a>(pub(crate) &'a EventLoop);

impl Member for LocalMember<'_> {
    fn is_voter(&self) -> bool {
        let state = self.0.state();
        let status = state.status();
        status
            .members
            .iter()
            .any(|it| it.id == state.member.0 && !it.is_learner)
    }

    fn gauges(&self) -> Gauges {
        let state = self.0.state();
        let links = self.0.peers().map(|it| it.statuses()).unwrap_or_default();
        for link in &links {
            copy_peer_metrics(&state.metrics, link);
        }
        let probes = self.0.peers().map(|it| it.probe_summaries());
        let status = state.status();
        let compact_revision = state.view.compact_revision().0;
        let watches = state.watch_counts();
        Gauges {
            checks: state.sample_checks(&links, probes.unwrap_or_default()),
            has_leader: status.leader.is_some(),
            is_leader: status.leader == Some(state.member),
            is_learner: status.is_learner,
            leader_changes: Some(status.leader_changes),
            cluster_version: status.cluster_version.clone(),
            storage_version: state.storage_version(),
            committed: status.committed.0,
            applied: status.applied.0,
            last: status.last.0.0,
            last_term: status.last.1.0,
            proposals_pending: status.proposals_pending as u64,
            quota_bytes: state.limits.quota_bytes.max(0),
            db_bytes: i64::try_from(status.size_bytes).unwrap_or(i64::MAX),
            db_bytes_in_use: i64::try_from(status.size_in_use_bytes).unwrap_or(i64::MAX),
            revision: state.view.revision().0,
            compact_revision,
            auth_revision: state.guard.rules.rules().revision(),
            keys: state.key_count(),
            watch_streams: Some(watches.streams),
            watchers: Some(watches.watchers),
            slow_watchers: Some(watches.behind),
            events_pending: watches.pending,
            watch_lag: watches.lag,
            consensus_waiting: self.0.inbox_len(),
            members: status
                .members
                .iter()
                .map(|member| MemberId(member.id))
                .collect(),
            alarms: status
                .alarms
                .iter()
                .map(|alarm| (MemberId(alarm.member_id), alarm.alarm().as_str_name()))
                .collect(),
        }
    }

    fn can_write_durably(&self) -> Result<(), String> {
        if self.0.state().vitals.space.status().is_stalled {
            return Err("writes are waiting for disk space".to_owned());
        }
        let fault = self.0.state().availability().disk_fault();
        fault.map_or(Ok(()), |it| Err(it.to_string()))
    }

    fn has_shortage(&self) -> bool {
        let status = self.0.state().vitals.space.status();
        status.shortage.is_some() || status.rejects_writes
    }

    async fn linearizable_read(&self) -> Result<(), String> {
        let condition = self.0.state().availability().get().condition;
        // The condition lags behind an election, so a member with a leader attempts the read.
        let is_leaderless = !condition.can_serve() && self.0.state().leader().is_none();
        if is_leaderless || matches!(condition, Condition::DiskStalled | Condition::DiskFull) {
            return Err(condition.to_string());
        }
        match self.0.request(Request::ReadIndex).await {
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Updates a peer's metrics from the transport's counters.
fn copy_peer_metrics(metrics: &Metrics, link: &PeerStatus) {
    let peer = metrics.peer(link.member);
    let raise_to =
        |counter: &Counter, total: u64| counter.add(total.saturating_sub(counter.value()));
    raise_to(&peer.sent_bytes, link.sent_bytes);
    raise_to(&peer.received_bytes, link.received_bytes);
    raise_to(&peer.sent_failures, link.sent_failures);
    raise_to(&peer.received_failures, link.received_failures);
    raise_to(&peer.disconnected, link.disconnects);
    peer.active.set(i64::from(link.active_since.is_some()));
    if let Some(round_trip) = link.round_trip
        && peer.round_trip.snapshot().count() < link.probes
    {
        // Each metrics scrape adds only the latest round-trip time to the histogram, and skips any
        // earlier measurements since the previous scrape. Few measurements are skipped, because the
        // transport takes only about one per scrape interval.
        peer.round_trip.observe(round_trip);
    }
}
