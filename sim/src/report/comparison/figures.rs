//! The figures that clients saw, summed over runs.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::runtime::timeline::Timeline;
use crate::scenario::availability::Availability;
use crate::scenario::histogram::Histogram;

/// The availability in any number of runs of one scenario.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// The figures of each `[[traffic]]` table, and then of the closed-loop clients.
    pub groups: Vec<GroupFigures>,
}

/// The availability that one group of clients saw.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupFigures {
    pub(super) runs: u64,
    /// The longest outage of each run.
    outages: Histogram,
    /// The number of runs that ended during their longest outage.
    pub(super) unfinished: u64,
    pub(super) failed: u64,
    latencies: Histogram,
    elections: u64,
    leases: u64,
    lost_leases: u64,
    /// The course of the worst run, and its failures, lost leases and outage, which rank it.
    pub(super) worst: Timeline,
    worst_rank: (u64, u64),
}

impl Figures {
    /// Returns the figures of one run.
    pub fn of(seen: &Availability) -> Self {
        let groups = seen.groups.iter().enumerate().map(|(index, group)| {
            let mut outages = Histogram::default();
            group.outage.iter().for_each(|it| outages.add(it.length_ns));
            let lost_leases = group.lost_leases.len() as u64;
            let outage_ns = group.outage.map_or(0, |it| it.length_ns);
            GroupFigures {
                runs: 1,
                outages,
                unfinished: u64::from(group.outage.is_some_and(|it| it.is_unfinished)),
                failed: group.failed,
                latencies: group.latencies.clone(),
                elections: seen.elections,
                leases: group.lease_count(),
                lost_leases,
                worst: seen.timeline(index),
                worst_rank: (group.failed + lost_leases, outage_ns),
            }
        });
        Self {
            groups: groups.collect(),
        }
    }

    /// Adds the runs of `other`.
    pub fn merge(&mut self, other: &Self) {
        let count = self.groups.len().max(other.groups.len());
        self.groups.resize_with(count, GroupFigures::default);
        for (group, other) in self.groups.iter_mut().zip(&other.groups) {
            group.merge(other);
        }
    }

    /// Returns the columns of the comparison table, as one object for each group.
    pub fn to_json(&self) -> Value {
        self.groups.iter().map(GroupFigures::to_json).collect()
    }
}

impl GroupFigures {
    fn merge(&mut self, other: &Self) {
        if self.runs == 0 || other.worst_rank > self.worst_rank {
            (self.worst, self.worst_rank) = (other.worst.clone(), other.worst_rank);
        }
        self.runs += other.runs;
        self.outages.merge(&other.outages);
        self.unfinished += other.unfinished;
        self.failed += other.failed;
        self.latencies.merge(&other.latencies);
        self.elections += other.elections;
        self.leases += other.leases;
        self.lost_leases += other.lost_leases;
    }

    /// Returns the group's name, such as "1: put from east".
    pub fn label(&self) -> &str {
        &self.worst.title
    }

    /// Returns the median and the worst of the runs' longest outages.
    pub fn outage(&self) -> Option<[Duration; 2]> {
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

    /// Returns the share of the requests that failed, or `None` if there were none.
    pub fn failed_share(&self) -> Option<f64> {
        share(self.failed, self.requests())
    }

    pub(super) fn failed_per_run(&self) -> Option<f64> {
        share(self.failed, self.runs).filter(|_| self.requests() > 0)
    }

    /// Returns the share of the leases that were lost, or `None` if there were none.
    pub fn lost_lease_share(&self) -> Option<f64> {
        share(self.lost_leases, self.leases)
    }

    pub(super) fn elections_per_run(&self) -> Option<f64> {
        share(self.elections, self.runs)
    }

    fn requests(&self) -> u64 {
        self.failed + self.latencies.count()
    }

    pub(super) fn to_json(&self) -> Value {
        let seconds = |pair: Option<[Duration; 2]>, index: usize| Some(pair?[index].as_secs_f64());
        json!({
            "traffic": self.label(),
            "runs": self.runs,
            "median_outage_seconds": seconds(self.outage(), 0),
            "worst_outage_seconds": seconds(self.outage(), 1),
            "unfinished_outages": self.unfinished,
            "requests": self.requests(),
            "failed_requests": self.failed_share(),
            "failed_per_run": self.failed_per_run(),
            "p50_seconds": seconds(self.latency(), 0),
            "p99_seconds": seconds(self.latency(), 1),
            "elections": self.elections_per_run(),
            "leases": self.leases,
            "lost_leases": self.lost_lease_share(),
        })
    }
}

fn share(part: u64, all: u64) -> Option<f64> {
    (all > 0).then(|| part as f64 / all as f64)
}
