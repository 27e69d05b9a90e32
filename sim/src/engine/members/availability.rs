//! Drives the core's adaptive availability: reports dead peers as the transport would, delays
//! forwarded proposals, and counts the members' adaptive actions.

use quorate_core::decisions::policy::{Decision, Step};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Input;
use quorate_proto::raftpb::Message;

use crate::engine::check::client::{Condition, Scope};
use crate::engine::check::outcome::Checked;
use crate::engine::world::event::ProcessEvent;
use crate::engine::world::{Context, World};
use crate::runtime::network::{Sent, is_proposal};
use crate::runtime::record::notes::Note;

/// A stream breaks after its last message, which takes at most this many typical latencies.
const STREAM_END_DELAYS: u64 = 8;

impl World {
    pub(crate) fn on_peer_down(&mut self, member: MemberId, peer: MemberId) {
        let cx = &mut self.cx;
        cx.recorder.note(Note::LosesPeer, member, peer.0);
        cx.disturb();
        self.majority.on_peer_down(member, peer);
        if cx.machines.is_running(peer) {
            cx.hold(Condition::MessageLoss, Scope::Link(member.0, peer.0));
            self.majority.on_automatic_move(cx);
        }
        cx.drive(member, |it, now_ns| {
            it.push_urgent_input(now_ns, Input::PeerDown(peer))
        });
    }

    /// Handles the exit of a member that does not lead. If a peer still follows it, its report that
    /// it has stepped down can arrive after the early election, which then counts as a move.
    pub(crate) fn on_former_leader_exit(&mut self, member: MemberId) {
        let (machines, network) = (&self.cx.machines, &self.cx.network);
        let follows = |peer| {
            network.is_linked(member, peer) && machines.process(peer).node.leader() == Some(member)
        };
        if machines.running().into_iter().any(follows) {
            self.majority.on_automatic_move(&self.cx);
        }
    }

    /// Delays `message` if it is a forwarded proposal that a `late-proposals` fault selects.
    pub(crate) fn delay_proposal(&mut self, message: &Message, sent: &mut Sent) {
        let cx = &mut self.cx;
        if is_proposal(message)
            && let Some(delivery) = &mut sent.first
            && let Some(delay_ns) = self.faults.proposal_delay_ns(cx.setup.election_ns())
        {
            // No fault has effects after the faults have ended.
            let left_ns = cx.setup.options.safety_ns.saturating_sub(delivery.at_ns);
            delivery.at_ns += delay_ns.min(left_ns);
            cx.count("proposal delayed");
        }
    }

    /// Counts the adaptive actions in the member's latest step. Checks an adaptive leadership
    /// transfer, and removes it from `decisions`, which leaves those of the configured policies.
    pub(crate) fn observe_adaptive_actions(
        &mut self,
        member: MemberId,
        decisions: &mut Vec<Decision>,
    ) -> Checked {
        let cx = &mut self.cx;
        let process = cx.machines.process_mut(member);
        let now = process.node.availability();
        let before = std::mem::replace(&mut process.availability, now);
        self.majority.check_move_rate(cx, member, before, now)?;
        let transfers = decisions
            .iter()
            .any(|it| matches!(it.step, Step::HandOver(_)));
        cx.checks.timeliness.moves +=
            u32::from(transfers || now.early_elections > before.early_elections);
        if now == before {
            return Ok(());
        }
        if now.early_elections > before.early_elections {
            cx.count("early election");
        }
        if now.proposals_retried > before.proposals_retried {
            cx.count("write proposed again");
        }
        if now.entries_applied_early > before.entries_applied_early {
            cx.count("entries applied before the local fsync");
        }
        if before.condition.can_serve() && !now.condition.can_serve() {
            cx.count("member reported that it cannot serve");
        }
        if now.leader_moves > before.leader_moves {
            // The policies decide at a tick, before the flush in which the node compares health.
            let decision = decisions.pop().expect("a transfer is a decision");
            cx.count("leadership moved to a healthier member");
            cx.recorder.note(Note::YieldsLeadership, member, 0);
            self.majority
                .check_leader_move(cx, member, &decision.reason)?;
            cx.hold(Condition::Transfer, Scope::Cluster);
            cx.checks.timeliness.on_leader_move(cx.now_ns, member);
        }
        Ok(())
    }
}

/// Notifies the peers that can reach the machine of `member` that its process has exited.
pub(crate) fn report_exit(cx: &mut Context, member: MemberId) {
    for peer in cx.machines.running() {
        if cx.network.is_linked(member, peer) {
            let delay_ns = cx.network.link_status(member, peer).delay_ns;
            let (end_ns, redial_ns) = match cx.setup.options.deployment.topology {
                // The latency has no outliers.
                Some(_) => (delay_ns, 2 * delay_ns),
                None => {
                    let redial_ns = cx.machines[&peer].timing.with_tail(2 * delay_ns);
                    (STREAM_END_DELAYS * delay_ns, redial_ns)
                }
            };
            let at_ns = cx.now_ns + end_ns + redial_ns;
            cx.schedule_in_process(at_ns, peer, ProcessEvent::PeerDown(member));
        }
    }
}

/// Falsely notifies `member` that the leader has exited. Returns `false` if no peer leads.
pub(crate) fn report_false_exit(cx: &mut Context, member: MemberId) -> bool {
    let Some(leader) = cx.leader().filter(|it| *it != member) else {
        return false;
    };
    cx.schedule_in_process(cx.now_ns, member, ProcessEvent::PeerDown(leader));
    true
}
