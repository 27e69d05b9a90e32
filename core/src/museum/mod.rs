//! Bug injection: adds known bugs from etcd and other Raft systems to the core, to test that the
//! simulator finds them.
//!
//! `registry.rs` lists all bugs, including those in `quorate-backup` and the simulator's clients. A
//! bug is enabled ("planted") at run time, and only for the thread that runs the simulation.
//!
//! Each injection site is a `failpoint!` macro, which expands to nothing without the Cargo feature
//! `museum`. Only the simulator enables that feature. `tools/tidy/tests/tidy/features.rs` checks
//! that no shipped binary does.

#[cfg(feature = "museum")]
pub mod availability;
mod compat;
#[cfg(feature = "museum")]
pub(crate) mod consensus;
mod failpoint;
#[cfg(feature = "museum")]
mod mutants;
#[cfg(feature = "museum")]
pub(crate) mod node;
#[cfg(feature = "museum")]
pub(crate) mod registry;
#[cfg(feature = "museum")]
pub mod rejoin;
#[cfg(feature = "museum")]
pub(crate) mod storage;
#[cfg(feature = "museum")]
pub(crate) mod switch;
#[cfg(feature = "museum")]
pub(crate) mod watch;

pub use compat::*;
pub(crate) use failpoint::failpoint;
#[cfg(feature = "museum")]
pub use mutants::{Effect, plant_mutant, planted_mutant, survey};
#[cfg(feature = "museum")]
pub use switch::{on_event, with_trigger_limit};
