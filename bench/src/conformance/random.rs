//! Sampling helpers for the request generators.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// A generator that samples from a seeded random number stream.
pub(super) trait Sampler {
    fn random(&mut self) -> &mut SmallRng;

    /// Returns `true` with a probability of `percent`.
    fn chance(&mut self, percent: u32) -> bool {
        self.random().random_ratio(percent, 100)
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(self.random()).expect("there are choices")
    }

    /// Calls `sample` with a probability of `percent`, and otherwise returns the default value.
    fn sometimes<T: Default>(&mut self, percent: u32, sample: impl FnOnce(&mut Self) -> T) -> T {
        match self.chance(percent) {
            true => sample(self),
            false => T::default(),
        }
    }

    /// Returns the default value with a probability of `percent`, and otherwise calls `sample`.
    fn default_or<T: Default>(&mut self, percent: u32, sample: impl FnOnce(&mut Self) -> T) -> T {
        match self.chance(percent) {
            true => T::default(),
            false => sample(self),
        }
    }
}
