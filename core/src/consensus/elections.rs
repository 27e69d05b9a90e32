//! When a member asks for votes: its timeouts, which raft-rs draws from the system's entropy and a simulation must repeat.

use raft::StateRole;

use super::Consensus;

impl Consensus {
    /// Whether its vote of this term is for itself.
    pub(crate) fn has_voted_for_itself(&self) -> bool {
        self.raw.raft.vote == self.member
    }

    /// Does what its timeout would do, unless it has no vote or is being elected.
    pub(crate) fn ask_for_pre_votes(&mut self) {
        if self.raw.raft.promotable() && self.raw.raft.state != StateRole::Candidate {
            self.campaign();
        }
    }

    /// Replaces the election timeout that raft-rs drew from the system by one drawn from the seed.
    pub(super) fn reseed(&mut self) {
        let raft = &mut self.raw.raft;
        let now = (raft.term, raft.state);
        if now == self.seen && raft.election_elapsed != 0 {
            return;
        }
        self.seen = now;
        self.draws += 1;
        let draw = scramble(
            self.seed ^ scramble(self.member) ^ self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        );
        let ticks = self.election_ticks + draw % self.election_ticks;
        raft.set_randomized_election_timeout(usize::try_from(ticks).expect("a small number"));
    }
}

/// A 64-bit mix (SplitMix64's finaliser): spreads a counter over all bits.
fn scramble(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
