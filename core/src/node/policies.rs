//! What the leader does by itself, as [`crate::policy`] decides it: by the same checks and the same log as what an operator
//! asks for.

use bytes::Bytes;
use prost::Message as _;

use super::Node;
use crate::boundary::MembersChange;
use crate::member;
use crate::policy::{Decision, MemberSample, Policies, PolicyMonitor, Step};
use crate::types::{Index, MemberId, Ticket};

/// What the policies have seen and done.
#[derive(Debug, Default)]
pub(super) struct Automation {
    /// None while everything is left to operators.
    monitor: Option<PolicyMonitor>,
    decisions: Vec<Decision>,
}

impl Node {
    /// Has this member act by itself whenever it leads. A node is made without any policy.
    pub fn set_policies(&mut self, policies: Policies) {
        let config = &self.config;
        self.automation.monitor =
            PolicyMonitor::new(policies, config.member, config.tick, config.election_ticks);
    }

    /// The steps that this member has taken by itself since the last call, each with its reason.
    pub fn take_decisions(&mut self) -> impl Iterator<Item = Decision> + '_ {
        self.automation.decisions.drain(..)
    }

    pub(super) fn record_peer_message(&mut self, from: MemberId) {
        if let Some(monitor) = &mut self.automation.monitor {
            monitor.on_message(from);
        }
    }

    /// A tick has passed.
    pub(super) fn run_policies(&mut self) {
        let Some(mut monitor) = self.automation.monitor.take() else {
            return;
        };
        if self.consensus.is_leader() && self.consensus.has_committed_in_term() {
            monitor.on_tick(self.consensus.last_index(), &self.member_samples());
            let can_act = !self.consensus.has_pending_change() && self.can_propose_internal();
            let decision = monitor.decide().filter(|_| can_act);
            if let Some(decision) = decision.filter(|decision| self.execute_step(decision.step)) {
                monitor.on_step();
                self.automation.decisions.push(decision);
            }
        } else {
            monitor.reset();
        }
        self.automation.monitor = Some(monitor);
    }

    fn member_samples(&self) -> Vec<MemberSample> {
        let members = self.state.membership.members();
        let samples = members.map(|member| MemberSample {
            id: member.id,
            is_voter: !member.is_learner,
            is_started: !member.name.is_empty(),
            matched: self.consensus.matched(member.id).unwrap_or(Index(0)),
        });
        samples.collect()
    }

    /// `false` if it is refused, as it would be to an operator.
    fn execute_step(&mut self, step: Step) -> bool {
        let change = match step {
            Step::HandOver(to) => {
                self.consensus.transfer_leader(to);
                return self.consensus.is_transferring();
            }
            Step::Promote(learner) => MembersChange::Promote(learner),
            Step::Remove(dead) => MembersChange::Remove(dead),
        };
        if self.check_change(&change).is_err() {
            return false;
        }
        let id = self.ids.take();
        let payload = member::conf_change(id, &change).encode_to_vec();
        self.proposals
            .queue_change(Ticket(id), Bytes::from(payload));
        true
    }
}
