//! Runs a scenario against real processes, with the same scenario file, faults, clients and
//! properties as in simulation.
//!
//! ```text
//!   bootstrap ─► workload and faults ─► heal ─► converge ─► read WALs ─► check ─► report
//! ```

mod faults;
mod journal;
mod replacement;
mod report;
mod run;
mod status_poller;
mod supported;

pub use crate::compat::world::*;
pub use run::{RunConfig, RunResult, run};
pub use supported::{SupportedScenario, resolve_scenario};
