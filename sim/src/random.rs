//! Randomness in keyed streams: every draw is a hash of (seed, purpose, node, counter).
//!
//! A new draw in one place must not shift the draws of another, or every change would turn every seed into a
//! different run. So there is no generator that all share: each use has its own [`Stream`], named by its
//! [`Purpose`] and, where it applies, by a node or client.

pub use crate::prng::{Purpose, mix};

use crate::decisions;
use crate::prng::{sample, stream_key};

/// One stream of draws.
#[derive(Clone, Debug)]
pub struct Stream {
    key: u64,
    counter: u64,
    /// Its number in the record of the run; 0 if there is none.
    recorder_id: u32,
    /// Whether nothing is left to chance here.
    is_fixed: bool,
}

/// What every draw of a plain stream is: a number from the middle, no chance that is less than even, no long tail.
const FIXED_VALUE: u64 = 1 << 63;

impl Stream {
    /// The stream of `purpose` for `node` (0 where there is none) in the run of `seed`.
    pub fn new(seed: u64, purpose: Purpose, node: u64) -> Self {
        Self {
            key: stream_key(seed, purpose as u64, node),
            counter: 0,
            recorder_id: decisions::on_stream(purpose as u64, node),
            is_fixed: !decisions::current_random_sources().has(purpose),
        }
    }

    /// The next 64 bits.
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

    /// A number below `limit`, which is not 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        assert!(limit > 0, "a draw needs something to choose from");
        ((u128::from(self.next_u64()) * u128::from(limit)) >> 64) as u64
    }

    /// A number from `first` to `last`, both included.
    pub fn between(&mut self, first: u64, last: u64) -> u64 {
        assert!(first <= last, "{first} to {last} is empty");
        first + self.below(last - first + 1)
    }

    /// True with a probability of `ppm` in a million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        self.below(1_000_000) < u64::from(ppm)
    }

    /// One of `choices`.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len() as u64) as usize]
    }

    /// About `mean`, at most 16 times as much: most draws are small, some are long.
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
