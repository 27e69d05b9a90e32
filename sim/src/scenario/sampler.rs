//! Samples a scenario's ranges and `one_of` lists from the seed.
//!
//! Each setting has its own random number stream, derived from the setting's name (such as
//! `fault.cut.from`). Editing one setting therefore does not change the values sampled for the
//! other settings.

use crate::runtime::random::{Purpose, Stream};
use crate::runtime::units::Number;

/// A nonempty list of alternatives, one of which is chosen from the seed. A setting with a fixed
/// value is a list of one element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Choice<T>(pub(super) Vec<T>);

/// Chooses the values of a scenario's settings for one seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sampler {
    seed: u64,
}

impl Sampler {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed }
    }

    /// Returns the random number stream for the scenario setting `name`. The stream is derived from
    /// the seed and the FNV-1a hash of the name.
    pub(super) fn stream(self, name: &str) -> Stream {
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        Stream::new(self.seed, Purpose::Scenario, hash)
    }

    pub(super) fn number(self, name: &str, number: &Number) -> i64 {
        match number {
            Number::Fixed(number) => *number,
            Number::Between(first, last) => {
                first + self.stream(name).below(first.abs_diff(*last) + 1) as i64
            }
            Number::OneOf(numbers) => *self.stream(name).pick(numbers),
        }
    }

    pub(super) fn choice<T: Clone>(self, name: &str, choice: &Choice<T>) -> T {
        match &choice.0[..] {
            [only] => only.clone(),
            several => self.stream(name).pick(several).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_depends_on_seed_and_name_and_reaches_both_bounds() {
        let number = Number::Between(-2, 2);
        let sample = |seed, name: &str| Sampler::new(seed).number(name, &number);
        assert_eq!(sample(1, "a"), sample(1, "a"));
        let mut seen: Vec<_> = (0..100).map(|seed| sample(seed, "a")).collect();
        let others: Vec<_> = (0..100).map(|seed| sample(seed, "b")).collect();
        assert_ne!(seen, others);
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, [-2, -1, 0, 1, 2]);
    }
}
