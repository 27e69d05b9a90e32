//! Derivation of independent random generators from one seed.

use quorate_core::primitives::splitmix::mix;
use quorate_core::testing::Random;

/// Returns an independent generator, so that disabling one component does not change the others.
pub fn fork(random: &mut Random) -> Random {
    Random(mix(random.below(1 << 30) as u64))
}
