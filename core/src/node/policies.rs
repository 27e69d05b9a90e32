//! Executes the leader's automatic actions, which [`crate::policy`] decides. They pass the same
//! checks and use the same log entries as an operator's requests.

use bytes::Bytes;
use prost::Message as _;

use super::Node;
use crate::boundary::MembersChange;
use crate::member;
use crate::policy::{Decision, MemberSample, Policies, PolicyMonitor, Step};
use crate::types::{Index, MemberId, Ticket};

/// The state of the leader policies.
#[derive(Debug, Default)]
pub(super) struct Automation {
    /// `None` if all policies are disabled.
    monitor: Option<PolicyMonitor>,
    decisions: Vec<Decision>,
}

impl Node {
    /// Sets the policies that this member follows while it is the leader. A new node has none.
    pub fn set_policies(&mut self, policies: Policies) {
        let config = &self.config;
        self.automation.monitor =
            PolicyMonitor::new(policies, config.member, config.tick, config.election_ticks);
    }

    /// Drains the automatic actions taken since the last call, each with its reason.
    pub fn take_decisions(&mut self) -> impl Iterator<Item = Decision> + '_ {
        self.automation.decisions.drain(..)
    }

    pub(super) fn record_peer_message(&mut self, from: MemberId) {
        if let Some(monitor) = &mut self.automation.monitor {
            monitor.on_message(from);
        }
    }

    /// Updates the policy monitor for one tick and executes its decision, if any.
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

    /// Starts `step`. Returns `false` if the checks that apply to an operator's request reject it.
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
