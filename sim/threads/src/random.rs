//! Derivation of independent random generators from one seed.

use quorate_core::testing::Random;

/// Returns an independent generator, so that disabling one component does not change the others.
pub fn fork(random: &mut Random) -> Random {
    Random(mix(random.below(1 << 30) as u64))
}

/// Mixes 64 bits with the SplitMix64 finalizer, so that similar inputs give unrelated outputs.
pub fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
