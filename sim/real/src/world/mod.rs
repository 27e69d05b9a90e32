//! A scenario on real processes: the same file, faults, clients and properties as in simulation.
//!
//! ```text
//!   found ─► load and faults ─► heal ─► members rest and agree ─► their logs ─► judge ─► page and history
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
