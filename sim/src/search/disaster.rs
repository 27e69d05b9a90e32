//! The released interface to the backup, recover and repair suites. New code uses [`Suite`].

use std::collections::BTreeMap;

use crate::case::options::Suite;
use crate::check::source_hints::source_paths;
use crate::engine::run::run_at_most;
use crate::runtime::record::record;
use crate::runtime::trace::TraceHash;

/// The number of events that a report shows, which fits on a screen.
const RECENT_EVENTS_MAX: usize = 30;

/// The result of running one seed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The hash of all events.
    pub hash: TraceHash,
    /// How often each fault was injected and each check was made.
    pub counts: BTreeMap<&'static str, u64>,
    /// The last events of a failed run, oldest first.
    pub recent_events: Vec<String>,
    /// The violation, or `None` if the run passed.
    pub finding: Option<Finding>,
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The usual name of the anomaly, such as "Split brain".
    pub anomaly: &'static str,
    /// The component that the evidence implicates, or "unknown".
    pub component: &'static str,
    /// The observed and the expected behavior.
    pub evidence: String,
}

/// One of the simulations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Simulation {
    /// The backup writer, retention and restore, against a faulty object store.
    Backup,
    /// Recovery from a loss of quorum, while the other members respond with errors.
    Recover,
    /// Local repair and rejoins, after damage to files and the loss of disks.
    Repair,
}

impl Simulation {
    /// Returns the name of the simulation's subcommand.
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Recover => "recover",
            Self::Repair => "repair",
        }
    }

    /// Runs one seed. With `is_verbose`, prints every event.
    pub fn run(self, seed: u64, is_verbose: bool) -> Report {
        let suite = Suite::named(self.name()).expect("each simulation is a suite");
        let report = run_at_most(suite.sample(seed), is_verbose, u64::MAX);
        let mut recent_events = Vec::new();
        if report.failure.is_some() {
            let (_, record) = record(|| run_at_most(suite.sample(seed), false, u64::MAX));
            let recent = record.events.len().saturating_sub(RECENT_EVENTS_MAX)..record.events.len();
            recent_events.extend(recent.map(|index| record.describe(index)));
        }
        let finding = report.failure.map(|failure| Finding {
            anomaly: failure.known_anomaly().unwrap_or("Panic"),
            component: source_paths(&failure.checker).first().unwrap_or(&"unknown"),
            evidence: failure.message,
        });
        Report {
            hash: report.hash.unwrap_or(TraceHash(0)),
            counts: report.counts,
            recent_events,
            finding,
        }
    }
}
