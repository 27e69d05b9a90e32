//! Election timing. This module lets a member campaign without waiting for its election timeout. It
//! also derives the randomized election timeouts from a seed, so that simulations are reproducible.

use raft::StateRole;

use super::Consensus;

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
        self.timeout_samples += 1;
        let sample = splitmix64(
            self.seed
                ^ splitmix64(self.member)
                ^ self.timeout_samples.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        );
        let ticks = self.election_ticks + sample % self.election_ticks;
        raft.set_randomized_election_timeout(
            usize::try_from(ticks).expect("the election timeout fits in usize"),
        );
    }
}

/// Hashes a 64-bit value with SplitMix64's finalizer.
fn splitmix64(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
