//! Sampling helpers for the request generators.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// A generator that samples from a seeded random number stream.
pub(super) trait Sampler {
    fn random(&mut self) -> &mut SmallRng;

    /// Returns `true` in `percent` percent of calls.
    fn chance(&mut self, percent: u32) -> bool {
        self.random().random_ratio(percent, 100)
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(self.random()).expect("there are choices")
    }

    /// Returns the result of `sample` in `percent` percent of calls, and the default value
    /// otherwise.
    fn sometimes<T: Default>(&mut self, percent: u32, sample: impl FnOnce(&mut Self) -> T) -> T {
        match self.chance(percent) {
            true => sample(self),
            false => T::default(),
        }
    }

    /// Returns the default value in `percent` percent of calls, and the result of `sample`
    /// otherwise.
    fn default_or<T: Default>(&mut self, percent: u32, sample: impl FnOnce(&mut Self) -> T) -> T {
        match self.chance(percent) {
            true => T::default(),
            false => sample(self),
        }
    }
}
