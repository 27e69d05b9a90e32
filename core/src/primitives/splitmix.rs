//! The SplitMix64 hash, from which the core and the simulator derive pseudorandom values. A change
//! here changes the trace of every seed.

/// SplitMix64's increment: 2^64 divided by the golden ratio, rounded to an odd number.
pub const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// Returns the first output of a SplitMix64 generator that starts at `seed`.
pub(crate) fn splitmix64(seed: u64) -> u64 {
    mix(seed.wrapping_add(GOLDEN_GAMMA))
}

/// Mixes 64 bits with SplitMix64's finalizer, a bijection in which every input bit affects every
/// output bit.
#[inline]
pub fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
