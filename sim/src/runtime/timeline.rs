//! The latency and the failures that a group of clients saw over the course of one run.

use serde::{Deserialize, Serialize};

/// The narrowest bucket. Buckets double in width whenever a run outgrows `BUCKETS_MAX` of them.
const BUCKET_NS_MIN: u64 = 250_000_000;
const BUCKETS_MAX: u64 = 256;

/// The data of one chart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    pub(crate) title: String,
    /// Whether the latencies are gaps between renewals, and the failures lost leases.
    pub(crate) is_of_leases: bool,
    pub(crate) end_ns: u64,
    pub(crate) series: Series,
    pub(crate) faults: Vec<FaultSpan>,
}

/// The time for which a fault was active.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FaultSpan {
    pub(crate) label: String,
    pub(crate) from_ns: u64,
    pub(crate) until_ns: Option<u64>,
}

/// Results in buckets of equal width, which start at time 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Series {
    doublings: u32,
    pub(crate) buckets: Vec<Bucket>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bucket {
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    /// The highest latency of a success.
    pub(crate) slowest_ns: u64,
}

impl Series {
    pub(crate) fn width_ns(&self) -> u64 {
        BUCKET_NS_MIN << self.doublings
    }

    pub(crate) fn add_success(&mut self, at_ns: u64, latency_ns: u64) {
        let bucket = self.bucket_at(at_ns);
        bucket.succeeded += 1;
        bucket.slowest_ns = bucket.slowest_ns.max(latency_ns);
    }

    pub(crate) fn add_failure(&mut self, at_ns: u64) {
        self.bucket_at(at_ns).failed += 1;
    }

    fn bucket_at(&mut self, at_ns: u64) -> &mut Bucket {
        while at_ns / self.width_ns() >= BUCKETS_MAX {
            self.doublings += 1;
            self.buckets = self.buckets.chunks(2).map(Bucket::sum).collect();
        }
        let index = (at_ns / self.width_ns()) as usize;
        if self.buckets.len() <= index {
            self.buckets.resize(index + 1, Bucket::default());
        }
        &mut self.buckets[index]
    }
}

impl Bucket {
    fn sum(buckets: &[Self]) -> Self {
        Self {
            succeeded: buckets.iter().map(|it| it.succeeded).sum(),
            failed: buckets.iter().map(|it| it.failed).sum(),
            slowest_ns: buckets.iter().map(|it| it.slowest_ns).max().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_run_merges_buckets_without_losing_a_result() {
        let mut series = Series::default();
        for second in 0..1000 {
            series.add_success(second * 1_000_000_000, second);
        }
        series.add_failure(0);
        assert_eq!(
            (series.buckets.len(), series.width_ns()),
            (250, 4_000_000_000)
        );
        let first = Bucket {
            succeeded: 4,
            failed: 1,
            slowest_ns: 3,
        };
        assert_eq!(series.buckets[0], first);
    }
}
