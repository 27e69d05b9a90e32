//! Simulations of the features that deal with lost data: automatic backups with point-in-time
//! restore, `quorateutl recover` with the other offline tools, and the members' repair from their
//! peers.
//!
//! All run the production code on simulated machines, and are pure functions of a seed.

mod component;
mod journal;
mod repair;
mod workload;

use crate::check::source_hints::source_paths;
use crate::options::Suite;
use crate::run::run_at_most;
use crate::trace::TraceHash;

pub use journal::{Finding, Report};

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
        match self {
            Self::Backup => run_suite(Suite::Backup, seed, is_verbose),
            Self::Recover => run_suite(Suite::Recover, seed, is_verbose),
            Self::Repair => repair::run(seed, is_verbose),
        }
    }
}

fn run_suite(suite: Suite, seed: u64, is_verbose: bool) -> Report {
    let report = run_at_most(suite.case(seed), is_verbose, u64::MAX);
    let finding = report.failure.map(|failure| Finding {
        anomaly: failure.property().map_or("Panic", |it| it.anomaly()),
        component: source_paths(&failure.checker).first().unwrap_or(&"unknown"),
        evidence: failure.message,
    });
    Report {
        hash: report.hash.unwrap_or(TraceHash(0)),
        counts: report.counts,
        recent_events: Vec::new(),
        finding,
    }
}
