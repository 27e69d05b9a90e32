//! Independent streams of random numbers. Each value is a hash of four inputs: the run's seed, the
//! stream's purpose, the stream's owner, and the value's position in the stream.
//!
//! With one shared generator, a new random choice anywhere in the code would shift all later
//! values, and every seed would produce a different run than before. Each use of randomness
//! therefore has its own [`Stream`]. A stream is identified by a [`Purpose`] and, where needed, by
//! the number of the member or client that owns it.

pub use crate::runtime::prng::Purpose;
pub use quorate_core::primitives::splitmix::mix;

use crate::runtime::decisions;
use crate::runtime::prng::{sample, stream_key};

/// A deterministic stream of pseudorandom numbers.
#[derive(Clone, Debug)]
pub struct Stream {
    key: u64,
    counter: u64,
    /// The ID under which [`decisions`] records this stream's values for replay, or 0 if the run is
    /// not being recorded.
    recorder_id: u32,
    /// Whether randomness is disabled for this stream, so that it always yields `FIXED_VALUE`.
    is_fixed: bool,
}

/// The value that a random number stream yields when its randomness is disabled. With this value,
/// `between` returns the midpoint of its range, and `chance` returns `false` for any probability
/// below 50%. `with_tail`, which samples a long-tailed distribution, never returns an outlier.
const FIXED_VALUE: u64 = 1 << 63;

impl Stream {
    /// Creates the random number stream for `purpose`. `node` is the number of the member, client
    /// or fault that owns the stream. Pass 0 if the stream has no such owner.
    pub fn new(seed: u64, purpose: Purpose, node: u64) -> Self {
        Self {
            key: stream_key(seed, purpose as u64, node),
            counter: 0,
            recorder_id: decisions::on_stream(purpose as u64, node),
            is_fixed: !decisions::current_random_sources().has(purpose),
        }
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.counter += 1;
        let value = match self.is_fixed {
            true => FIXED_VALUE,
            false => sample(self.key, self.counter),
        };
        if self.recorder_id == 0 {
            return value;
        }
        decisions::on_sample(self.recorder_id, self.counter, value)
    }

    /// Discards the next `values`.
    pub(crate) fn skip(&mut self, values: u64) {
        self.counter += values;
    }

    /// Returns a uniform random number in `0..limit`. `limit` must be positive.
    pub fn below(&mut self, limit: u64) -> u64 {
        assert!(limit > 0, "cannot sample from an empty range");
        ((u128::from(self.next_u64()) * u128::from(limit)) >> 64) as u64
    }

    /// Returns a uniform random number in `first..=last`.
    pub fn between(&mut self, first: u64, last: u64) -> u64 {
        assert!(first <= last, "{first} to {last} is empty");
        first + self.below(last - first + 1)
    }

    /// Returns `true` with a probability of `ppm` parts per million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        self.below(1_000_000) < u64::from(ppm)
    }

    /// Returns a random element of `choices`.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len() as u64) as usize]
    }

    /// Samples a long-tailed distribution whose mean is roughly `mean`. Most values are small, and
    /// none exceeds 16 times `mean`.
    pub fn with_tail(&mut self, mean: u64) -> u64 {
        let doublings = self.next_u64().trailing_ones().min(4);
        let scale = mean.max(2) << doublings;
        self.between(scale / 4, scale / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_independent() {
        let mut before = Stream::new(7, Purpose::Network, 1);
        let mut other = Stream::new(7, Purpose::Faults, 1);
        let expected: Vec<_> = (0..4).map(|_| before.next_u64()).collect();
        let mut after = Stream::new(7, Purpose::Network, 1);
        let interleaved: Vec<_> = (0..4)
            .map(|_| {
                other.next_u64();
                after.next_u64()
            })
            .collect();
        assert_eq!(expected, interleaved);
    }

    #[test]
    fn streams_differ_by_seed_purpose_and_node() {
        let first = |seed, purpose, node| Stream::new(seed, purpose, node).next_u64();
        let all = [
            first(1, Purpose::Disk, 0),
            first(2, Purpose::Disk, 0),
            first(1, Purpose::Client, 0),
            first(1, Purpose::Disk, 1),
        ];
        for (position, value) in all.iter().enumerate() {
            assert!(all[..position].iter().all(|earlier| earlier != value));
        }
    }

    #[test]
    fn samples_stay_in_range_and_reach_both_bounds() {
        let mut stream = Stream::new(1, Purpose::Options, 0);
        let mut seen = [false; 5];
        for _ in 0..200 {
            seen[(stream.between(3, 7) - 3) as usize] = true;
        }
        assert_eq!(seen, [true; 5]);
        assert!((0..100).all(|_| !stream.chance(0) && stream.chance(1_000_000)));
        assert!((0..1000).all(|_| stream.with_tail(100) <= 1600));
    }
}
