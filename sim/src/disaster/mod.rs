//! Simulations of the features that rebuild a cluster after a disaster: automatic backups with
//! point-in-time restore, and `quorateutl recover` with the other offline tools.
//!
//! Both run the production code on [`crate::embedded`] clusters, and are pure functions of a seed.

mod backup;
mod component;
mod history;
mod journal;
mod offline;
mod recover;
mod workload;

pub use journal::{Finding, Report};

/// One of the simulations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Simulation {
    /// The backup writer, retention and restore, against a faulty object store.
    Backup,
    /// Recovery from a loss of quorum, while the other members respond with errors.
    Recover,
}

impl Simulation {
    /// Returns the name of the simulation's subcommand.
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Recover => "recover",
        }
    }

    /// Runs one seed. With `is_verbose`, prints every event.
    pub fn run(self, seed: u64, is_verbose: bool) -> Report {
        match self {
            Self::Backup => backup::run(seed, is_verbose),
            Self::Recover => recover::run(seed, is_verbose),
        }
    }
}
