//! Recognizes the one way in which safe membership changes can leave a cluster without a leader for
//! good.
//!
//! As in etcd, a change takes effect on a member when that member applies it. A leader can commit
//! its own removal and exit before the others learn of the commit. They then still need its vote.
//! For example, a cluster that shrinks from two voters to one is stuck if a partition separates the
//! two at that moment. Only `quorateutl recover` helps, so such a run ends without converging.

use quorate_core::types::MemberId;

use crate::engine::world::World;

/// A cluster counts as stranded only after this many election timeouts without a leader.
const LEADERLESS_ELECTIONS: u64 = 10;

impl World {
    /// Notes how far `member` has applied the log, if it has nothing left to persist.
    pub(in crate::engine::world) fn note_settled(&mut self, member: MemberId) {
        let raft = &self.cx.checks.raft;
        if raft.history.changes() > 0
            && self.cx.machines.is_running(member)
            && !raft.shadow(member).has_pending_hard_state()
        {
            let settled = self.healing.settled.entry(member).or_default();
            *settled = raft.position(member).applied.max(*settled);
        }
    }

    /// Returns whether the member with the best claim to leadership lacks a quorum only because it
    /// has not learned that the last change is committed.
    pub(super) fn is_stranded(&self) -> bool {
        let (leader, since_ns) = self.healing.leader;
        let waited_ns = self.cx.now_ns - since_ns;
        if leader.is_some() || waited_ns < LEADERLESS_ELECTIONS * self.cx.setup.election_ns() {
            return false;
        }
        let raft = &self.cx.checks.raft;
        let members = raft.history.last();
        let remains =
            |it: MemberId| !self.cx.checks.is_removed(it) && self.cx.machines.is_running(it);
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
        let settled = self.healing.settled.get(&best).copied().unwrap_or(0);
        let applied = raft.position(best).applied;
        let known = raft.history.at(applied.max(settled));
        members.have_quorum(remains) && !known.have_quorum(remains)
    }
}
