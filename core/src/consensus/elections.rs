//! When a member asks for votes: its timeouts, which raft-rs draws from the system's entropy and a simulation must repeat.

use raft::StateRole;

use super::Consensus;

impl Consensus {
    /// Whether its vote of this term is for itself.
    pub(crate) fn has_voted_for_itself(&self) -> bool {
        self.raw.raft.vote == self.member
    }

    /// Does what its timeout would do, unless it has no vote or is being elected.
    pub(crate) fn start_pre_vote(&mut self) {
        if self.raw.raft.promotable() && self.raw.raft.state != StateRole::Candidate {
            self.campaign();
        }
    }

    /// Replaces the election timeout that raft-rs drew from the system by one drawn from the seed.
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
        raft.set_randomized_election_timeout(usize::try_from(ticks).expect("a small number"));
    }
}

/// A 64-bit mix (SplitMix64's finaliser): spreads a counter over all bits.
fn splitmix64(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
