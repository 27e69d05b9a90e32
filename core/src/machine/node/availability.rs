//! The node's part of [`crate::decisions::availability`]: exchanges health reports and acts on
//! them.

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use super::Node;
use super::context::Context;
use crate::decisions::availability::{Availability, Condition, Extension};
use crate::decisions::policy::health::{HealthMonitor, LocalSample, Report, is_hung};
use crate::machine::node::space::plan::SpaceState;
use crate::primitives::types::{MemberId, Term};
use crate::protocol::interface::{Config, Output};

const REPORTS_PER_ELECTION_TIMEOUT: u32 = 5;

/// The state of a node that has adaptive availability.
#[derive(Debug)]
pub(super) struct Adaptive {
    pub(super) monitor: HealthMonitor,
    ticks_per_round: u32,
    ticks_until_round: u32,
    status: Availability,
}

impl Adaptive {
    pub(super) fn new(config: &Config) -> Self {
        let ticks_per_round = (config.election_ticks / REPORTS_PER_ELECTION_TIMEOUT).max(1);
        let interval = config.tick * ticks_per_round;
        Self {
            monitor: HealthMonitor::new(config.member, interval, config.election_timeout()),
            ticks_per_round,
            ticks_until_round: 0,
            status: Availability::default(),
        }
    }

    pub(super) fn on_tick(&mut self) {
        self.ticks_until_round = self.ticks_until_round.saturating_sub(1);
    }

    pub(super) fn on_message(&mut self, cx: &Context, message: &Message) {
        let from = MemberId(message.from);
        if Extension::of(message) != Some(Extension::Report) {
            self.monitor.on_raft_message(from, Term(message.term));
        } else if let Ok(report) = Report::decode(&message.context[..]) {
            self.monitor.on_report(cx.now, from, report);
        }
    }

    /// Whether the leader understands fenced proposals and receipts.
    pub(super) fn has_adaptive_leader(&self, cx: &Context) -> bool {
        let (leader, term) = (cx.consensus.leader(), cx.consensus.term());
        leader.is_some_and(|it| {
            self.monitor.is_adaptive(it) && !self.monitor.may_be_downgraded(it, term)
        })
    }
}

impl Node {
    pub(super) fn on_peer_disconnected(&mut self, peer: MemberId) {
        self.reconfiguration.on_peer_disconnected(peer);
        self.cx.consensus.on_connection_lost(peer);
        if let Some(adaptive) = &mut self.adaptive {
            adaptive.monitor.on_disconnected(peer);
        }
    }

    /// Starts an early election if `peer` is the leader.
    pub(super) fn suspect_peer(&mut self, peer: MemberId) {
        if let Some(adaptive) = &mut self.adaptive
            && self.cx.consensus.leader() == Some(peer)
            && !self.cx.lifecycle.is_stopped()
            && !adaptive.monitor.are_moves_paused(self.cx.now)
            && self.cx.consensus.suspect_leader()
        {
            let (now, term) = (self.cx.now, self.cx.consensus.term());
            adaptive.monitor.on_move_started(now, peer, term);
            adaptive.status.early_elections += 1;
        }
    }

    /// Returns the member's condition and its counters. Without
    /// [`Config::adaptive_availability`], the node detects only [`Condition::DiskHung`].
    pub fn availability(&self) -> Availability {
        let cx = &self.cx;
        let status = match &self.adaptive {
            Some(adaptive) => adaptive.status,
            None if is_hung(cx.consensus.disk_latency(), cx.config.election_timeout()) => {
                Availability {
                    condition: Condition::DiskHung,
                    ..Availability::default()
                }
            }
            None => Availability::default(),
        };
        // Health reports need a few rounds to confirm a recovery. A new leader shows it at once.
        let has_new_leader = cx.consensus.leader().is_some()
            && cx.now.since(self.leadership.elected_at()) < cx.config.election_timeout();
        Availability {
            condition: match status.condition {
                Condition::Isolated | Condition::NoLeader if has_new_leader => Condition::Healthy,
                condition => condition,
            },
            proposals_retried: cx.proposals.retried(),
            entries_applied_early: cx.consensus.entries_applied_early(),
            ..status
        }
    }

    /// Runs a reporting round if one is due. Returns whether that has given Raft more work.
    pub(super) fn report_health_when_due(&mut self) -> bool {
        let (cx, adaptive) = (&mut self.cx, self.adaptive.as_mut());
        let is_due = |it: &&mut Adaptive| it.ticks_until_round == 0 && !cx.lifecycle.is_removed();
        let Some(adaptive) = adaptive.filter(is_due) else {
            return false;
        };
        adaptive.ticks_until_round = adaptive.ticks_per_round;
        let (me, members) = (cx.config.member, cx.state.membership.members());
        let lacks_receipts = cx.consensus.leader().is_some() && !adaptive.has_adaptive_leader(cx);
        let is_disk_hung = cx.consensus.is_disk_hung();
        let waits_for_disk = cx.consensus.waits_for_disk() || self.backlog.is_paused();
        let sample = LocalSample {
            now: cx.now,
            members: members.map(|it| (it.id, !it.is_learner)).collect(),
            leader: cx.consensus.leader(),
            is_transferring: cx.consensus.is_transferring(),
            term: cx.consensus.term(),
            last_index: cx.consensus.last_index(),
            disk_latency: cx.consensus.disk_latency(),
            disk_stall: cx.consensus.disk_stall(),
            is_disk_stalled: is_disk_hung && (waits_for_disk || lacks_receipts),
            waits_for_disk: is_disk_hung && waits_for_disk,
            space: self.space.report(cx),
            is_aside: self.space.status.state == SpaceState::Aside,
            is_ready: self.upkeep.is_published()
                && !cx.consensus.is_restoring()
                && cx.state.store.damage().count() == 0
                && !cx.state.has_alarm(pb::AlarmType::Corrupt),
        };
        adaptive.status.condition = adaptive.monitor.on_round(&sample);
        adaptive.status.leaderless_for = Some(adaptive.monitor.leaderless());
        adaptive.status.is_left_behind = adaptive.monitor.is_left_behind(&sample);
        adaptive.status.are_moves_paused = adaptive.monitor.are_moves_paused(cx.now);
        if adaptive.monitor.is_cut_off(&sample) {
            cx.proposals.forgo_retries();
        }
        for to in sample.members.into_keys().filter(|id| *id != me) {
            if adaptive.monitor.wants_snapshot(to) {
                self.checkpoints.on_snapshot_wanted(cx, to);
            }
            let message = Extension::Report.wrap(Message {
                from: me.0,
                to: to.0,
                context: adaptive.monitor.report_for(to).encode_to_vec().into(),
                ..Message::default()
            });
            cx.out.push(Output::Send { to, message });
        }
        let has_moved = self.automation.move_leadership(cx, &mut adaptive.monitor);
        adaptive.status.leader_moves += u64::from(has_moved);
        has_moved
    }
}
