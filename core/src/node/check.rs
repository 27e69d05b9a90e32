//! Runtime checks of a node's invariants.
//!
//! | Invariant | Reason (source) |
//! |---|---|
//! | `applied_not_beyond_committed` | Only committed entries are applied (Raft 5.3) |
//! | `voters_are_the_members` | A leader is a voter, unless it was removed (Raft thesis, 4.2.2) |
//! | `only_the_leader_expires_leases` | The lessor is demoted on step-down (etcd lessor) |
//! | `lessor_promoted_once_per_term` | The promotion's term is kept until the demotion |
//! | `checkpoint_not_beyond_applied` | A checkpoint holds only applied entries |
//! | `merged_permissions_follow_from_the_roles` | Rebuilt on change and restore (etcd#14571) |
//! | `next_beyond_matched` | Stale rejections are filtered (etcd Raft: `Match < Next`) |
//! | `nothing_waits_for_a_write_that_is_durable` | A write releases its messages (Raft 5.1, TiKV) |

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
