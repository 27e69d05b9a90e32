//! Executes the leader's automatic actions: membership changes and leadership transfers.
//! [`crate::decisions::policy`] chooses the actions. Each action passes the same checks and
//! produces the same Raft entries as if an operator had requested it.

use super::context::Context;
use super::membership::Reconfiguration;
use crate::decisions::availability::Condition;
use crate::decisions::policy::health::HealthMonitor;
use crate::decisions::policy::{Decision, MemberSample, PolicyMonitor, Step};
use crate::primitives::types::{Index, MemberId};
use crate::protocol::interface::{Config, MembersChange};

/// Runs the leader's automatic cluster management, such as promoting learners. It also collects the
/// decisions that it makes, so that the server or simulator can log them.
#[derive(Debug)]
pub(super) struct Automation {
    /// Decides when to promote a learner, replace a dead voter or transfer leadership. `None` if
    /// all these automatic actions are disabled.
    monitor: Option<PolicyMonitor>,
    decisions: Vec<Decision>,
}

impl Automation {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            monitor: PolicyMonitor::new(
                config.policies,
                config.member,
                config.tick,
                config.election_ticks,
            ),
            decisions: Vec::new(),
        }
    }

    pub(super) fn take_decisions(&mut self) -> impl Iterator<Item = Decision> + '_ {
        self.decisions.drain(..)
    }

    pub(super) fn on_message(&mut self, from: MemberId) {
        if let Some(monitor) = &mut self.monitor {
            monitor.on_message(from);
        }
    }

    /// Runs on each Raft tick. On the leader, updates the members' health statistics and executes
    /// any automatic action that is due, such as promoting a learner. Takes no action while
    /// a rejoin `is_replacing` a member.
    pub(super) fn on_tick(
        &mut self,
        cx: &mut Context,
        reconfiguration: &Reconfiguration,
        is_replacing: bool,
        health: Option<&mut HealthMonitor>,
    ) {
        let Some(monitor) = &mut self.monitor else {
            return;
        };
        if !cx.consensus.is_leader() || !cx.consensus.has_committed_in_term() {
            return monitor.reset();
        }
        monitor.on_tick(cx.consensus.last_index(), &member_samples(cx));
        let can_act =
            !is_replacing && !cx.consensus.has_pending_change() && cx.can_propose_internal();
        let may_transfer = health.as_ref().is_none_or(|it| it.may_transfer(cx.now));
        if let Some(decision) = monitor.decide(may_transfer)
            && can_act
            && execute(cx, reconfiguration, decision.step)
        {
            monitor.on_step();
            if let (Some(health), Step::HandOver(_)) = (health, decision.step) {
                health.on_move_started(cx.now, cx.config.member, cx.consensus.term());
            }
            self.decisions.push(decision);
        }
    }

    /// Transfers leadership if `health` knows a better leader. Returns whether a transfer started.
    pub(super) fn move_leadership(&mut self, cx: &mut Context, health: &mut HealthMonitor) -> bool {
        if !cx.consensus.is_leader() || !cx.can_propose_internal() {
            return false;
        }
        let has_threshold = self
            .monitor
            .as_ref()
            .is_some_and(PolicyMonitor::has_disk_threshold);
        let successor = health.successor(
            cx.now,
            cx.config.request_timeout,
            |member, condition, index| {
                cx.consensus.is_voter(member)
                    && cx.consensus.matched(member) >= Some(index.min(cx.consensus.last_index()))
                    && !(has_threshold && condition == Condition::SlowDisk)
            },
        );
        let Some((successor, condition)) = successor else {
            return false;
        };
        cx.consensus.transfer_leader(successor);
        health.on_move_started(cx.now, cx.config.member, cx.consensus.term());
        self.decisions.push(Decision {
            step: Step::HandOver(successor),
            reason: condition.to_string(),
        });
        true
    }
}

fn member_samples(cx: &Context) -> Vec<MemberSample> {
    let members = cx.state.membership.members();
    let samples = members.map(|member| MemberSample {
        id: member.id,
        is_voter: !member.is_learner,
        is_started: !member.name.is_empty(),
        matched: cx.consensus.matched(member.id).unwrap_or(Index(0)),
    });
    samples.collect()
}

/// Starts the leadership transfer or membership change that `step` describes. The step must pass
/// the same checks as if an operator had requested it. Returns `false` if it does not pass.
fn execute(cx: &mut Context, reconfiguration: &Reconfiguration, step: Step) -> bool {
    let change = match step {
        Step::HandOver(to) => {
            cx.consensus.transfer_leader(to);
            return cx.consensus.is_transferring();
        }
        Step::Promote(learner) => MembersChange::Promote(learner),
        Step::Remove(dead) => MembersChange::Remove(dead),
    };
    reconfiguration.propose_internal(cx, &change)
}
