//! The shared state that all components of a Raft node use.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::lifecycle::Lifecycle;
use super::measure::NodeMetrics;
use super::proposals::Proposals;
use super::reads::Reads;
use super::recover::Recovered;
use crate::primitives::error::RequestError;
use crate::primitives::types::{Index, MemberId, Term, Ticket, Time};
use crate::protocol::consensus::{Consensus, Proposal};
use crate::protocol::interface::{Config, Output, RequestIds, Response};
use crate::state::apply::State;

/// The data that the node passes to each of its components: the Raft instance, the replicated
/// state, and the input and output queues.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) config: Config,
    /// The time of the latest input. Never decreases.
    pub(super) now: Time,
    pub(super) consensus: Consensus,
    /// The replicated state, built by applying the Raft log.
    pub(super) state: State,
    /// The index of the last entry that was already in the Raft log at startup.
    pub(super) recovered_last: Index,
    /// The term of that entry.
    recovered_term: Term,
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    /// The ID generator for internal proposals and ReadIndex contexts.
    pub(super) ids: RequestIds,
    pub(super) lifecycle: Lifecycle,
    pub(super) metrics: NodeMetrics,
    /// The outputs that the next `flush` will return.
    pub(super) out: Vec<Output>,
}

impl Context {
    /// Starts Raft from the recovered log. For a new cluster, also emits a WAL write with the
    /// initial entries and hard state.
    pub(super) fn new(config: Config, recovered: Recovered, now: Time) -> Self {
        let Recovered { log, state, .. } = recovered;
        // Entries up to the end of the recovered log are treated as replayed from the WAL, not as
        // new. The commit index on disk would be too low a boundary, because the member may have
        // applied entries beyond that index before the restart.
        let recovered_last = log.last_index();
        let bootstrap = recovered
            .is_bootstrap
            .then(|| (log.entries.clone(), log.hard_state));
        let mut consensus = Consensus::new(&config, log, &state.membership.conf_state());
        consensus.set_time(now);
        let recovered_term = consensus.last_term();
        let mut out = Vec::new();
        if let Some((entries, hard_state)) = bootstrap {
            consensus.write_bootstrap(entries, hard_state, &mut out);
        }
        let mut lifecycle = Lifecycle::default();
        if state.membership.is_removed(config.member) {
            lifecycle.on_removed(now);
        }
        Self {
            ids: config.request_ids.clone(),
            metrics: NodeMetrics::new(config.stopwatch),
            config,
            now,
            consensus,
            state,
            recovered_last,
            recovered_term,
            proposals: Proposals::default(),
            reads: Reads::default(),
            lifecycle,
            out,
        }
    }

    /// Whether the entry that is being applied dates from before this start. The index alone does
    /// not tell, because a new leader can overwrite the end of the recovered log.
    pub(super) fn is_replaying(&self) -> bool {
        self.state.index <= self.recovered_last && self.state.term <= self.recovered_term
    }

    pub(super) fn reply(&mut self, ticket: Ticket, result: Result<Response, RequestError>) {
        self.out.push(Output::Reply { ticket, result });
    }

    /// Whether to accept a Raft message. Its `from` field must match the `sender` that the
    /// transport identified, and that member must not have been removed.
    pub(super) fn is_valid_sender(&self, sender: MemberId, from: u64) -> bool {
        from == sender.0 && !self.state.membership.is_removed(sender)
    }

    /// Returns whether this node can make a proposal of its own, as opposed to one for a client.
    /// That requires that this member has not been removed, that a leader is known, and that no
    /// leadership transfer is in progress.
    pub(super) fn can_propose_internal(&self) -> bool {
        !self.lifecycle.is_removed()
            && self.consensus.leader().is_some()
            && !self.consensus.is_transferring()
    }

    /// Queues a proposal that originates from this node rather than from a client. `fill` sets the
    /// operation.
    pub(super) fn propose_internal(
        &mut self,
        fill: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> Ticket {
        let id = self.ids.take();
        let mut request = pb::InternalRaftRequest::default();
        request.header.get_or_insert_default().id = id;
        fill(&mut request);
        let ends_lease = request.lease_revoke.is_some();
        request.header = Some(self.state.auth.internal_request_header(id, ends_lease));
        let proposal = Proposal::Request(Bytes::from(request.encode_to_vec()));
        self.proposals.queue(Ticket(id), proposal);
        Ticket(id)
    }

    /// Proposes raising an alarm for `member`. If `member` is 0, the alarm concerns the whole
    /// cluster.
    pub(super) fn raise_alarm(&mut self, member: MemberId, kind: pb::AlarmType) {
        self.propose_alarm(AlarmAction::Activate, member, kind);
    }

    /// Proposes this member's NOSPACE alarm, marked as due to a shortage; see `space/alarm.rs`.
    pub(super) fn raise_shortage_alarm(&mut self) {
        let alarm = pb::AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: self.config.member.0,
            alarm: pb::AlarmType::Nospace as i32,
        };
        self.propose_internal(|request| {
            request.id = request.header.as_ref().map_or(0, |it| it.id);
            request.alarm = Some(alarm);
        });
    }

    /// Proposes clearing the alarm that was raised for `member`.
    pub(super) fn clear_alarm(&mut self, member: MemberId, kind: pb::AlarmType) {
        self.propose_alarm(AlarmAction::Deactivate, member, kind);
    }

    fn propose_alarm(&mut self, action: AlarmAction, member: MemberId, kind: pb::AlarmType) {
        let alarm = pb::AlarmRequest {
            action: action as i32,
            member_id: member.0,
            alarm: kind as i32,
        };
        self.propose_internal(|request| request.alarm = Some(alarm));
    }
}
