//! Recognizes the one way in which safe membership changes can leave a cluster without a leader for
//! good.
//!
//! As in etcd, a change takes effect on a member when that member applies it. A leader can commit
//! its own removal and exit before the others learn of the commit. They then still need its vote.
//! For example, a cluster that shrinks from two voters to one is stuck if a partition separates the
//! two at that moment. Only `quorateutl recover` helps, so such a run ends without converging.

use quorate_core::primitives::types::MemberId;

use super::state::Healing;
use crate::engine::check::exemptions;
use crate::engine::world::Context;

/// A cluster counts as stranded only after this many election timeouts without a leader.
const LEADERLESS_ELECTIONS: u64 = 10;

impl Healing {
    /// Notes how far `member` has applied the log, if it has nothing left to persist.
    pub(crate) fn note_settled(&mut self, cx: &Context, member: MemberId) {
        let raft = &cx.checks.raft;
        if raft.history.changes() > 0
            && cx.machines.is_running(member)
            && !raft.shadow(member).has_pending_hard_state()
        {
            let settled = self.settled.entry(member).or_default();
            *settled = raft.position(member).applied.max(*settled);
        }
    }

    /// Notes the current leader. Returns whether the cluster is stranded, which ends the run.
    pub(crate) fn check_stranded(&mut self, cx: &mut Context) -> bool {
        // The leader does not have to be healthy: a member that is still faulty may lead as long as
        // the healed quorum serves requests.
        let leader = cx.leader();
        if self.leader.0 != leader {
            self.leader = (leader, cx.now_ns);
        }
        let is_stranded = self.is_stranded(cx);
        if is_stranded {
            cx.count("cluster stranded by a removal");
            cx.count(exemptions::NO_QUORUM);
        }
        is_stranded
    }

    /// Returns whether the member with the best claim to leadership lacks a quorum only because it
    /// has not learned that the last change is committed.
    fn is_stranded(&self, cx: &Context) -> bool {
        let (leader, since_ns) = self.leader;
        let waited_ns = cx.now_ns - since_ns;
        if leader.is_some() || waited_ns < LEADERLESS_ELECTIONS * cx.setup.election_ns() {
            return false;
        }
        let raft = &cx.checks.raft;
        let members = raft.history.last();
        let remains = |it: MemberId| !cx.checks.is_removed(it) && cx.machines.is_running(it);
        let rank = |member: &MemberId| {
            let log = &raft.shadow(*member).memory;
            let applied = raft.position(*member).applied;
            (log.term(log.last()), log.last(), applied)
        };
        let candidates = members.voters.iter().copied().filter(|it| remains(*it));
        let Some(best) = candidates.max_by_key(rank) else {
            return false;
        };
        // A restart is no excuse for forgetting a removal that the member had time to persist.
        let settled = self.settled.get(&best).copied().unwrap_or(0);
        let applied = raft.position(best).applied;
        let known = raft.history.at(applied.max(settled));
        members.have_quorum(remains) && !known.have_quorum(remains)
    }
}
