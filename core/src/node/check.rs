//! Runtime checks of the Raft node's invariants. A failed check panics with the name of the
//! invariant:
//!
//! - `applied_not_beyond_committed`: Only committed entries are applied (Raft paper, 5.3).
//! - `voters_are_the_members`: A leader is a voter, unless it was removed (Raft thesis, 4.2.2).
//! - `only_the_leader_expires_leases`: When a leader steps down, it demotes its lessor (lease
//!   manager), which then stops expiring leases, as in etcd.
//! - `lessor_promoted_once_per_term`: A new leader promotes its lessor only once per term. The node
//!   remembers that term until the lessor is demoted.
//! - `checkpoint_not_beyond_applied`: A checkpoint holds only applied entries.
//! - `merged_permissions_follow_from_the_roles`: Each user's cached permissions match the user's
//!   roles. The cache is rebuilt after a change and after a restore (etcd#14571).
//! - `next_beyond_matched`: On the leader, each follower's next index is above its match index
//!   (`Match < Next` in etcd's Raft). This holds because the leader ignores stale append
//!   rejections.
//! - `nothing_waits_for_a_write_that_is_durable`: Messages that wait for a WAL write are released
//!   as soon as that write is durable (Raft paper, 5.1; TiKV).

use super::Node;

impl Node {
    /// Checks the node's invariants, and panics with the name of a violated one. Cheap enough to
    /// run after every simulation event.
    pub fn check(&self) {
        let cx = &self.cx;
        cx.consensus.check();
        let me = cx.state.membership.member(cx.config.member);
        let is_voter = me.is_some_and(|member| !member.is_learner);
        let is_leaving = cx.lifecycle.is_removed() || cx.lifecycle.is_stopped();
        let may_lead = is_voter || is_leaving;
        assert!(may_lead || !self.is_leader(), "voters_are_the_members");
        self.leases.check(cx, self.leadership.has_leader());
        self.checkpoints.check(cx);
        cx.state.auth.check();
    }

    /// Like [`Self::check`], but also scans every key and lease.
    pub fn check_content(&self) {
        self.check();
        self.cx.state.store.check();
        self.cx.state.lessor.check();
    }
}
