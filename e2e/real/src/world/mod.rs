//! Runs a scenario against real processes, with the same scenario file, faults, clients and checked
//! properties as in simulation.
//!
//! A run bootstraps a cluster, and injects faults while clients send requests. It then heals the
//! faults, waits for the members to converge, checks the client history against the members' WALs,
//! and reports the result.

mod faults;
mod journal;
mod replacement;
mod report;
pub(crate) mod run;
mod status_poller;
pub(crate) mod supported;
mod traffic;
pub(crate) mod upgrade;

pub use crate::compat::released_world::*;
pub use crate::compat::world::*;
pub use run::RunResult;
pub use upgrade::UpgradeStats;
