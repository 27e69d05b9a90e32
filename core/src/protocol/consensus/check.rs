//! Invariant checks for the Raft log and follower progress. `node/check.rs` gives the reasons for
//! the main invariants.

use quorate_proto::raftpb::HardState;

use super::Consensus;
use crate::files::wal::log::EntryIndex;
use crate::primitives::types::{Index, MemberId};
use crate::protocol::interface::{Config, InFlight};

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

    /// Checks the invariants that hold once [`Self::step`] has no more work.
    pub(crate) fn check_flushed(&self, config: &Config, in_flight: &InFlight) {
        let (raft, log) = (&self.raw.raft, self.raw.store());
        assert!(!self.raw.has_ready(), "flush_drains_raft");
        assert!(self.last_term() <= self.term(), "log_term_not_beyond_term");
        assert_eq!(log.last(), self.last_index().0, "log_holds_every_entry");
        assert_eq!(
            self.last_term_and_role,
            (raft.term, raft.state),
            "election_timeout_is_seeded"
        );
        let is_bootstrapping = self.is_pre_vote_temporary && raft.term <= 1;
        assert_eq!(
            raft.pre_vote,
            config.pre_vote || is_bootstrapping,
            "pre_vote_is_as_configured"
        );
        let may_defer = self.is_leader() && !self.has_committed_in_term();
        assert!(
            may_defer || self.deferred_reads.is_empty(),
            "reads_are_deferred_only_until_the_first_commit"
        );
        assert_eq!(
            self.fetch_context.is_some(),
            in_flight.is_reading_wal,
            "wal_read_resumes_raft"
        );
        log.check(&raft.hard_state(), in_flight);
        self.intake.check(in_flight);
        self.check_writes(in_flight);
        self.check_delivery();
        self.check_restore(in_flight);
        self.check_notifier();
        self.check_transfer();
        if self.is_leader() {
            self.check_followers();
        }
    }

    fn check_followers(&self) {
        let (raft, last) = (&self.raw.raft, self.last_index().0);
        assert_eq!(raft.vote, self.member, "leader_voted_for_itself");
        assert_eq!(self.last_term(), self.term(), "leader_appends_in_its_term");
        for (_, progress) in raft.prs().iter() {
            assert!(progress.matched <= last, "matched_not_beyond_last");
            assert!(progress.next_idx <= last + 1, "next_not_beyond_log");
        }
    }

    /// Scans the cached entries.
    pub(crate) fn check_derived(&self, config: &Config) {
        let applied = self.raw.raft.raft_log.applied;
        self.raw
            .store()
            .check_cache(applied, config.log_bytes_in_memory_max);
    }

    /// Checks Raft's view of the node's durable checkpoint, and of the one that may be sent.
    pub(crate) fn check_checkpoint(&self, durable: Index, offered: Option<Index>) {
        assert!(
            self.retained_from <= durable.next(),
            "purged_entries_are_in_a_checkpoint"
        );
        assert_eq!(
            self.raw.store().checkpoint_index().map(Index),
            offered,
            "raft_offers_the_durable_checkpoint"
        );
    }

    /// Returns whether `holds` is true for every follower that is paused until a snapshot arrives.
    pub(crate) fn all_awaiting_snapshot(&self, holds: impl Fn(MemberId) -> bool) -> bool {
        let mut followers = self.raw.raft.prs().iter();
        !self.is_leader()
            || followers
                .all(|(id, it)| it.state != raft::ProgressState::Snapshot || holds(MemberId(*id)))
    }

    /// Compares the Raft log with a WAL that has completed every write.
    pub(crate) fn check_wal(&self, entries: &EntryIndex, state: HardState) {
        let raft = &self.raw.raft;
        assert_eq!(
            (state.term, state.vote),
            (raft.term, raft.vote),
            "wal_holds_the_term_and_vote"
        );
        assert!(
            state.commit <= self.committed().0,
            "wal_commit_not_beyond_committed"
        );
        assert_eq!(entries.last(), self.last_index(), "wal_ends_with_the_log");
        for (index, term) in entries.span_ends() {
            let known = raft::Storage::term(self.raw.store(), index.0).ok();
            assert!(
                known.is_none_or(|it| it == term.0),
                "wal_terms_match_the_log"
            );
        }
    }
}
