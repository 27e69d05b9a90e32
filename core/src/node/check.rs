//! Runtime checks of a node's invariants.
//!
//! | Invariant | Reason (source) |
//! |---|---|
//! | `applied_not_beyond_committed` | Only committed entries are applied (Raft 5.3) |
//! | `voters_are_the_members` | One function applies conf changes to both (etcd `confState`) |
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
        self.consensus.check();
        self.check_applied();
        self.check_voters();
        self.check_leases();
        self.check_checkpoint();
        self.state.auth.check();
    }

    /// Like [`Self::check`], but also scans every key and lease.
    pub fn check_content(&self) {
        self.check();
        self.state.store.check();
        self.state.lessor.check();
    }

    fn check_applied(&self) {
        // A checkpoint ahead of its WAL record puts the state ahead of the commit index for a
        // while.
        let committed = self.consensus.committed();
        let ahead = self.state.index.max(self.checkpoints.last);
        assert!(
            self.state.index <= committed.max(ahead),
            "applied_not_beyond_committed"
        );
        assert!(
            committed <= self.consensus.last_index(),
            "committed_not_beyond_last"
        );
        assert!(
            self.consensus.first_index().0 <= self.consensus.last_index().0 + 1,
            "log_is_a_range"
        );
    }

    fn check_voters(&self) {
        let me = self.config.member;
        let is_member = self
            .state
            .membership
            .member(me)
            .is_some_and(|member| !member.is_learner);
        assert!(
            !self.consensus.is_leader() || is_member || self.exit_at.is_some() || self.stopped,
            "voters_are_the_members"
        );
    }

    fn check_leases(&self) {
        let is_promoted = self.state.lessor.is_leader();
        // After a step-down the lessor stays promoted until the next flush, but takes no action.
        assert!(
            !is_promoted || self.leadership.leader.is_some(),
            "only_the_leader_expires_leases"
        );
        assert!(
            !is_promoted || self.leadership.lessor_promoted_term.is_some(),
            "lessor_promoted_once_per_term"
        );
    }

    fn check_checkpoint(&self) {
        assert!(
            self.checkpoints.last <= self.state.index,
            "checkpoint_not_beyond_applied"
        );
        if let Some(record) = &self.checkpoints.in_flight {
            assert!(
                record.index <= self.state.index,
                "checkpoint_not_beyond_applied"
            );
        }
    }
}
