//! Invariant checks for the Raft log and follower progress. `node/check.rs` lists their sources.

use super::Consensus;

impl Consensus {
    /// Panics with the invariant's name if a Raft invariant is violated. Called by `Node::check`.
    pub(crate) fn check(&self) {
        let log = &self.raw.raft.raft_log;
        assert!(log.applied <= log.committed, "applied_not_beyond_committed");
        assert!(
            log.committed <= log.last_index(),
            "committed_not_beyond_last"
        );
        assert!(
            log.persisted <= log.last_index(),
            "persisted_not_beyond_last"
        );
        let mut followers = self.raw.raft.prs().iter();
        assert!(
            !self.is_leader() || followers.all(|(_, it)| it.next_idx > it.matched),
            "next_beyond_matched"
        );
        assert!(
            self.last_durable_write <= self.last_write,
            "written_not_beyond_emitted"
        );
        assert!(
            self.in_flight
                .iter()
                .all(|waiting| waiting.write > self.last_durable_write),
            "nothing_waits_for_a_write_that_is_durable"
        );
    }
}
