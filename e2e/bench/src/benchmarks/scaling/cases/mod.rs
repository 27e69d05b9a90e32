//! The table of dimensions and their cases.
//!
//! A case prepares what it needs, calls [`Fixture::measure`] once, and checks the result. The cases
//! of a dimension run in order on one fixture, so destructive cases come last. A case must also
//! work on a freshly filled fixture, because the fixture is replaced after a failure.
//!
//! Cases that send one request at a time repeat it equally often at both sizes. The repetition
//! therefore does not affect growth or the ratio to etcd.

mod auth;
mod connections;
mod dataset;
mod history;
mod jobs;
mod kv;
mod leases;
mod locks;
mod store;
mod transactions;
mod watchers;

use serde::Serialize;

use super::SIZE_FACTOR;
use super::fixture::Fixture;
pub(super) use dataset::Dataset;

pub(super) const DIMENSIONS: [&Dimension; 14] = [
    &store::KEYS,
    &history::VERSIONS,
    &store::KEY_SIZE,
    &store::VALUE_SIZE,
    &history::REVISION_AGE,
    &watchers::WATCHERS,
    &watchers::WATCHER_LAG,
    &leases::LEASES,
    &leases::KEYS_PER_LEASE,
    &transactions::OPERATIONS,
    &auth::USERS,
    &auth::ROLES,
    &auth::PERMISSIONS,
    &connections::CONNECTIONS,
];

/// A function that fills a fixture or runs a case on it.
type Step = fn(&mut Fixture) -> Result<(), String>;

/// A quantity that can grow, and the cases that it can affect.
pub(super) struct Dimension {
    pub(super) name: &'static str,
    /// N, at a scale of 1.
    pub(super) base_size: usize,
    pub(super) fill: Step,
    pub(super) cases: &'static [Case],
}

/// One workload on a fixture.
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) growth: Growth,
    pub(super) run: Step,
}

impl Case {
    pub(super) const fn constant(name: &'static str, run: Step) -> Self {
        let growth = Growth::Constant;
        Self { name, growth, run }
    }

    pub(super) const fn linear(name: &'static str, run: Step) -> Self {
        let growth = Growth::Linear;
        Self { name, growth, run }
    }
}

/// The growth in CPU time that a case's job requires, ignoring logarithmic factors.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Growth {
    Constant,
    Linear,
}

impl Growth {
    /// Returns the ratio of the CPU times at sizes 10 N and N.
    pub(super) fn factor(self) -> f64 {
        match self {
            Self::Constant => 1.0,
            Self::Linear => SIZE_FACTOR as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn dimension_and_case_names_identify_a_row() {
        let mut names = BTreeSet::new();
        for dimension in DIMENSIONS {
            for case in dimension.cases {
                let name = (dimension.name, case.name);
                assert!(names.insert(name), "{name:?}");
            }
        }
    }
}
