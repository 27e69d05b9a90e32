//! A histogram of durations, whose size does not grow with the number of samples.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Counts durations in nanoseconds, each rounded up to three significant digits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Histogram(BTreeMap<u64, u64>);

impl Histogram {
    pub(crate) fn add(&mut self, duration_ns: u64) {
        let step_ns = 10_u64.pow(duration_ns.max(100).ilog10() - 2);
        *self
            .0
            .entry(duration_ns.next_multiple_of(step_ns))
            .or_default() += 1;
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (duration_ns, count) in &other.0 {
            *self.0.entry(*duration_ns).or_default() += count;
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.values().sum()
    }

    /// Returns the smallest duration that at least `per_mille` of the samples do not exceed.
    pub(crate) fn percentile(&self, per_mille: u64) -> Option<Duration> {
        let rank = (self.count() * per_mille).div_ceil(1000);
        let mut seen = 0;
        for (duration_ns, count) in &self.0 {
            seen += count;
            if seen >= rank {
                return Some(Duration::from_nanos(*duration_ns));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_rounded_up() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(500), None);
        (1..=100).for_each(|it| histogram.add(it * 1_000_000 + 1));
        let micros = |per_mille| histogram.percentile(per_mille).unwrap().as_micros();
        assert_eq!(
            [10, 500, 990, 1000].map(micros),
            [1_010, 50_100, 99_100, 101_000]
        );
    }
}
