//! Exponential search, and then bisection, for the largest size that a server holds.

use std::ops::RangeInclusive;

/// The search ends when the smallest failed size is at most this factor above the largest held one.
const PRECISION: f64 = 1.15;
/// A server that fails at this fraction of the first size is reported to hold nothing.
const MAX_REDUCTION: u64 = 16;

#[derive(Clone, Debug)]
pub(super) struct Search {
    first: u64,
    bounds: RangeInclusive<u64>,
    largest_held: Option<u64>,
    smallest_failed: Option<u64>,
}

impl Search {
    pub(super) fn new(first: u64, bounds: RangeInclusive<u64>) -> Self {
        Self {
            first,
            bounds,
            largest_held: None,
            smallest_failed: None,
        }
    }

    /// Returns a search that starts at `first`, and never exceeds `max`.
    pub(super) fn around(first: u64, max: u64) -> Self {
        let first = first.min(max);
        Self::new(first, first.div_ceil(MAX_REDUCTION)..=max)
    }

    /// Returns the size of the next trial, or `None` if the search has ended.
    pub(super) fn next_size(&self) -> Option<u64> {
        let (min, max) = (*self.bounds.start(), *self.bounds.end());
        match (self.largest_held, self.smallest_failed) {
            (None, None) => Some(self.first),
            (Some(held), None) => (held < max).then(|| held.saturating_mul(2).min(max)),
            (None, Some(failed)) => (failed > min).then(|| (failed / 2).max(min)),
            (Some(held), Some(failed)) => {
                let middle = round_to_two_digits((held as f64 * failed as f64).sqrt());
                let is_precise = failed as f64 <= held as f64 * PRECISION;
                (!is_precise && held < middle && middle < failed).then_some(middle)
            }
        }
    }

    /// Records the verdict on the size that [`Self::next_size`] returned.
    pub(super) fn record(&mut self, size: u64, is_held: bool) {
        if is_held {
            self.largest_held = Some(size);
        } else {
            self.smallest_failed = Some(size);
        }
    }
}

fn round_to_two_digits(value: f64) -> u64 {
    let unit = 10_f64.powf(value.log10().floor() - 1.0).max(1.0);
    ((value / unit).round() * unit) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes that are tried on a server that holds up to `capacity`.
    fn sizes(mut search: Search, capacity: u64) -> Vec<u64> {
        let mut sizes = Vec::new();
        while let Some(size) = search.next_size() {
            assert!(!sizes.contains(&size), "{size} is tried twice: {sizes:?}");
            search.record(size, size <= capacity);
            sizes.push(size);
        }
        sizes
    }

    #[test]
    fn search_doubles_and_then_bisects() {
        let sizes = sizes(Search::around(10_000, 200_000), 30_000);
        assert_eq!(sizes, [10_000, 20_000, 40_000, 28_000, 33_000, 30_000]);
    }

    #[test]
    fn search_ends_within_its_precision_of_the_capacity() {
        for capacity in (625..200_000).step_by(97) {
            let sizes = sizes(Search::around(10_000, 200_000), capacity);
            let held = sizes.into_iter().filter(|it| *it <= capacity).max();
            let held = held.unwrap() as f64;
            assert!(held * PRECISION >= capacity as f64, "{held} of {capacity}");
        }
    }

    #[test]
    fn search_stays_within_its_bounds() {
        assert_eq!(sizes(Search::around(16, 50), 0), [16, 8, 4, 2, 1]);
        assert_eq!(sizes(Search::around(16, 50), 1000), [16, 32, 50]);
        assert_eq!(sizes(Search::around(16, 10), 1000), [10]);
        assert_eq!(sizes(Search::around(1, 10), 1), [1, 2]);
    }

    #[test]
    fn fixed_size_runs_once_whatever_the_verdict() {
        for capacity in [0, 1000] {
            assert_eq!(sizes(Search::new(500, 500..=500), capacity), [500]);
        }
    }
}
