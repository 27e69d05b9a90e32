//! The figures that clients saw, summed over runs.

use std::time::Duration;

use serde_json::{Value, json};

use crate::scenario::availability::Availability;
use crate::scenario::histogram::Histogram;

/// The availability in any number of runs of one scenario.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures {
    pub(super) runs: u64,
    /// The longest write outage of each run.
    outages: Histogram,
    /// The number of runs that ended during their longest outage.
    pub(super) unfinished: u64,
    requests: u64,
    failed: u64,
    latencies: Histogram,
    elections: u64,
    leases: u64,
    lost_leases: u64,
}

impl Figures {
    /// Returns the figures of one run.
    pub fn of(seen: &Availability) -> Self {
        let mut outages = Histogram::default();
        seen.outage.iter().for_each(|it| outages.add(it.length_ns));
        Self {
            runs: 1,
            outages,
            unfinished: u64::from(seen.outage.is_some_and(|it| it.is_unfinished)),
            requests: seen.requests,
            failed: seen.failed,
            latencies: seen.latencies.clone(),
            elections: seen.elections,
            leases: (seen.leases.len() + seen.lost_leases.len()) as u64,
            lost_leases: seen.lost_leases.len() as u64,
        }
    }

    /// Adds the runs of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.runs += other.runs;
        self.outages.merge(&other.outages);
        self.unfinished += other.unfinished;
        self.requests += other.requests;
        self.failed += other.failed;
        self.latencies.merge(&other.latencies);
        self.elections += other.elections;
        self.leases += other.leases;
        self.lost_leases += other.lost_leases;
    }

    /// Returns the median and the worst of the runs' longest write outages.
    pub(super) fn outage(&self) -> Option<[Duration; 2]> {
        Some([
            self.outages.percentile(500)?,
            self.outages.percentile(1000)?,
        ])
    }

    /// Returns the p50 and the p99 latency of the requests that succeeded.
    pub(super) fn latency(&self) -> Option<[Duration; 2]> {
        Some([
            self.latencies.percentile(500)?,
            self.latencies.percentile(990)?,
        ])
    }

    pub(super) fn failed_share(&self) -> Option<f64> {
        share(self.failed, self.requests)
    }

    pub(super) fn lost_lease_share(&self) -> Option<f64> {
        share(self.lost_leases, self.leases)
    }

    pub(super) fn elections_per_run(&self) -> Option<f64> {
        share(self.elections, self.runs)
    }

    /// Returns the columns of the comparison table as the fields of an object.
    pub fn to_json(&self) -> Value {
        let seconds = |pair: Option<[Duration; 2]>, index: usize| Some(pair?[index].as_secs_f64());
        json!({
            "runs": self.runs,
            "median_outage_seconds": seconds(self.outage(), 0),
            "worst_outage_seconds": seconds(self.outage(), 1),
            "unfinished_outages": self.unfinished,
            "requests": self.requests,
            "failed_requests": self.failed_share(),
            "p50_seconds": seconds(self.latency(), 0),
            "p99_seconds": seconds(self.latency(), 1),
            "elections": self.elections_per_run(),
            "leases": self.leases,
            "lost_leases": self.lost_lease_share(),
        })
    }

    /// Encodes the figures without loss, for [`Self::decode`] in another process.
    pub fn encode(&self) -> Value {
        let counts = [self.runs, self.unfinished, self.requests, self.failed];
        let others = [self.elections, self.leases, self.lost_leases];
        json!([counts, others, self.outages.0, self.latencies.0])
    }

    /// Returns `None` if `value` does not come from [`Self::encode`].
    pub fn decode(value: Value) -> Option<Self> {
        let (counts, others, outages, latencies) = serde_json::from_value(value).ok()?;
        let [runs, unfinished, requests, failed]: [u64; 4] = counts;
        let [elections, leases, lost_leases]: [u64; 3] = others;
        Some(Self {
            runs,
            outages: Histogram(outages),
            unfinished,
            requests,
            failed,
            latencies: Histogram(latencies),
            elections,
            leases,
            lost_leases,
        })
    }
}

fn share(part: u64, all: u64) -> Option<f64> {
    (all > 0).then(|| part as f64 / all as f64)
}
