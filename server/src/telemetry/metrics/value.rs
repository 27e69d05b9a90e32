//! Lock-free counters, gauges and histograms. Any thread can update them with relaxed atomic
//! operations, and a scrape reads them.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds one to the counter.
    pub(crate) fn increment(&self) {
        self.add(1);
    }

    /// Adds `amount` to the counter.
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the current count.
    pub(crate) fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can increase and decrease.
#[derive(Debug, Default)]
pub(crate) struct Gauge(AtomicI64);

impl Gauge {
    /// Sets the gauge to `value`.
    pub(crate) fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Adds `amount`, which may be negative, to the gauge.
    pub(crate) fn add(&self, amount: i64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub(crate) fn value(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The bucket layout of a histogram.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Buckets {
    /// The inclusive upper bounds in ascending order, in the unit that `/metrics` shows. The final
    /// `+Inf` bucket is implicit.
    pub bounds: &'static [f64],
    /// The factor that converts a recorded value to the unit that `/metrics` shows. For example,
    /// `1e-9` converts nanoseconds to seconds.
    pub unit: f64,
}

impl Buckets {
    /// Returns buckets for durations that are recorded in nanoseconds and exported in seconds.
    /// `bounds` is in seconds.
    pub(super) const fn seconds(bounds: &'static [f64]) -> Self {
        Self { bounds, unit: 1e-9 }
    }
}

/// Returns `N` bucket bounds that start at `first` and double each time. Doubling a float adds no
/// rounding error, so the bounds print as the same short decimals as in etcd's output.
pub(super) const fn doubling<const N: usize>(first: f64) -> [f64; N] {
    let mut bounds = [first; N];
    let mut index = 1;
    while index < N {
        bounds[index] = 2.0 * bounds[index - 1];
        index += 1;
    }
    bounds
}

/// A histogram with fixed buckets.
#[derive(Debug)]
pub(crate) struct Histogram {
    buckets: Buckets,
    /// The count for each bound, followed by the `+Inf` bucket. The counts are not cumulative.
    counts: Box<[AtomicU64]>,
    /// The sum of all observations, before scaling by [`Buckets::unit`]. A sum of nanoseconds wraps
    /// after 584 years.
    sum: AtomicU64,
}

impl Histogram {
    /// Creates an empty histogram.
    pub(crate) fn new(buckets: Buckets) -> Self {
        let counts = (0..=buckets.bounds.len())
            .map(|_| AtomicU64::new(0))
            .collect();
        Self {
            buckets,
            counts,
            sum: AtomicU64::new(0),
        }
    }

    /// Records a duration, in nanoseconds.
    pub(crate) fn observe(&self, duration: Duration) {
        self.observe_units(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Records a raw value, such as a number of nanoseconds or items. It is multiplied by
    /// [`Buckets::unit`] for export.
    pub(crate) fn observe_units(&self, units: u64) {
        let scaled = units as f64 * self.buckets.unit;
        let bucket = self.buckets.bounds.partition_point(|bound| *bound < scaled);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(units, Ordering::Relaxed);
    }

    /// Returns a copy of the current counts and sum.
    pub(crate) fn snapshot(&self) -> HistogramSnapshot {
        let counts = self.counts.iter();
        HistogramSnapshot {
            buckets: self.buckets,
            counts: counts.map(|count| count.load(Ordering::Relaxed)).collect(),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

/// A point-in-time copy of a [`Histogram`]. Copies from several threads can be merged.
#[derive(Clone, Debug)]
pub(crate) struct HistogramSnapshot {
    /// The bucket layout.
    pub buckets: Buckets,
    /// The count for each bound, followed by the `+Inf` bucket. The counts are not cumulative.
    pub counts: Vec<u64>,
    /// The sum of all observations, in the unit in which they were recorded. Multiply by
    /// [`Buckets::unit`] to get the value that `/metrics` shows.
    pub sum: u64,
}

impl HistogramSnapshot {
    /// Merges `other`, which must have the same buckets, into this histogram.
    pub(crate) fn add(&mut self, other: &Self) {
        assert_eq!(self.counts.len(), other.counts.len(), "buckets differ");
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
        self.sum = self.sum.wrapping_add(other.sum);
    }

    /// Returns the number of observations.
    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_upper_bounds_are_inclusive() {
        let histogram = Histogram::new(Buckets::seconds(&[0.001, 0.002]));
        for micros in [1, 1_000, 1_001, 2_000, 2_001, 9_000] {
            histogram.observe(Duration::from_micros(micros));
        }
        let snapshot = histogram.snapshot();
        assert_eq!(snapshot.counts, [2, 2, 2]);
        assert_eq!(snapshot.count(), 6);
        assert_eq!(snapshot.sum, 15_003_000);
    }
}
