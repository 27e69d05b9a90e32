//! Election timing. This module lets a member campaign without waiting for its election timeout. It
//! also derives the randomized election timeouts from a seed, so that simulations are reproducible.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::primitives::splitmix::{GOLDEN_GAMMA, splitmix64};

impl Consensus {
    /// Whether this member voted for itself in the current term.
    pub(crate) fn has_voted_for_itself(&self) -> bool {
        self.raw.raft.vote == self.member
    }

    /// Starts an election as if the election timeout had expired. Does nothing if this member is
    /// not a voter, or if it is already a candidate.
    pub(crate) fn start_pre_vote(&mut self) {
        if self.raw.raft.promotable() && self.raw.raft.state != StateRole::Candidate {
            self.campaign();
        }
    }

    /// Enables pre-vote until the term exceeds that of the bootstrap.
    pub(crate) fn pre_vote_at_bootstrap(&mut self) {
        let raft = &mut self.raw.raft;
        if !raft.pre_vote && raft.term == 1 {
            raft.pre_vote = true;
            self.is_pre_vote_temporary = true;
        }
    }

    /// Starts a pre-vote because the leader's process seems to be dead. Returns whether it started.
    ///
    /// A member that still has its leader ignores pre-votes, so a majority must share the suspicion.
    /// The leader's next message ends it.
    pub(crate) fn suspect_leader(&mut self) -> bool {
        if self.is_adaptive && self.raw.raft.pre_vote {
            self.start_pre_vote();
            self.tie_break_until = self.now.after(self.election_timeout / 2);
        }
        self.raw.raft.state == StateRole::PreCandidate
    }

    /// Breaks the tie if `message` is a pre-vote request that competes with this member's own. The
    /// member yields to a better candidate, and returns the request for raft-rs to grant. Against a
    /// worse one, it campaigns again and drops the request. Other messages are returned unchanged.
    ///
    /// The followers of a dead leader all campaign at once, which would split the vote. They yield
    /// to the most recent log, and then to the highest ID. This rule expires, because the best
    /// candidate may be unable to win.
    pub(super) fn break_pre_vote_tie(&mut self, message: Message) -> Option<Message> {
        let raft = &mut self.raw.raft;
        let is_tie = self.now < self.tie_break_until
            && raft.state == StateRole::PreCandidate
            && message.get_msg_type() == MessageType::MsgRequestPreVote
            && message.term == raft.term + 1;
        if !is_tie {
            return Some(message);
        }
        let log = &raft.raft_log;
        let own_rank = (log.last_term(), log.last_index(), self.member);
        let sender_rank = (message.log_term, message.index, message.from);
        if sender_rank > own_rank {
            raft.become_follower(raft.term, raft::INVALID_ID);
            Some(message)
        } else {
            // The sender may have ignored the first request, while it still had a leader.
            self.campaign();
            None
        }
    }

    /// Returns whether `message` grants a pre-vote for a term that this member has reached since.
    /// raft-rs would count it for the next term, and depose that term's leader.
    pub(super) fn is_stale_pre_vote(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestPreVoteResponse
            && !message.reject
            && message.term <= self.raw.raft.term
    }

    /// Makes the election timeout deterministic. raft-rs samples the timeout from OS entropy, and
    /// this method replaces it with a value derived from the node's seed. The method acts only if
    /// the term or role has changed, or if the election timer was reset.
    pub(super) fn reseed(&mut self) {
        let raft = &mut self.raw.raft;
        let current = (raft.term, raft.state);
        if current == self.last_term_and_role && raft.election_elapsed != 0 {
            return;
        }
        self.last_term_and_role = current;
        if self.is_pre_vote_temporary && raft.term > 1 {
            raft.pre_vote = false;
        }
        self.timeout_samples += 1;
        let sample = splitmix64(
            self.seed ^ splitmix64(self.member) ^ self.timeout_samples.wrapping_mul(GOLDEN_GAMMA),
        );
        let ticks = self.election_ticks + sample % self.election_ticks;
        raft.set_randomized_election_timeout(
            usize::try_from(ticks).expect("the election timeout fits in usize"),
        );
    }
}
