//! Invariant checks for the Raft log and follower progress. `node/check.rs` gives the reasons for
//! the main invariants.

use super::Consensus;

impl Consensus {
    /// Panics with the invariant's name if a Raft invariant is violated. Called by `Node::check`.
    pub(crate) fn check(&self) {
        let log = &self.raw.raft.raft_log;
        let last = log.last_index();
        assert!(log.applied <= log.committed, "applied_not_beyond_committed");
        assert!(log.committed <= last, "committed_not_beyond_last");
        assert!(log.persisted <= last, "persisted_not_beyond_last");
        assert!(self.raw.store().first() <= last + 1, "log_is_a_range");
        let mut followers = self.raw.raft.prs().iter();
        assert!(
            !self.is_leader() || followers.all(|(_, it)| it.next_idx > it.matched),
            "next_beyond_matched"
        );
        self.writes.check();
    }
}
