//! Runs a scenario against real processes, with the same scenario file, faults, clients and checked
//! properties as in simulation.
//!
//! A run bootstraps a cluster, and injects faults while clients send requests. It then heals the
//! faults, waits for the members to converge, checks the client history against the members' WALs,
//! and reports the result.

mod faults;
mod journal;
mod links;
mod replacement;
mod report;
pub(crate) mod run;
mod status_poller;
pub(crate) mod supported;
mod traffic;
pub(crate) mod upgrade;

pub use run::{RunConfig, RunResult, run, run_upgrade};
pub use supported::{SupportedScenario, omissions, resolve_case, resolve_scenario};
pub use upgrade::{UpgradeStats, check_upgrade};
