//! Bug injection: adds known bugs from etcd and other Raft systems to the core, to test that the
//! simulator finds them.
//!
//! `registry.rs` lists all bugs, including those in `quorate-backup` and the simulator's clients. A
//! bug is injected at run time, and only for the thread that runs the simulation.
//!
//! Each injection site is a `failpoint!` macro, which expands to nothing without the Cargo feature
//! `museum`. Only the simulator enables that feature. `ci/tidy/tests/tidy/features.rs` checks
//! that no shipped binary does.

#[cfg(feature = "museum")]
pub(crate) mod availability;
#[cfg(feature = "museum")]
pub(crate) mod consensus;
mod failpoint;
#[cfg(feature = "museum")]
mod mutants;
#[cfg(feature = "museum")]
pub(crate) mod node;
#[cfg(feature = "museum")]
mod registry;
#[cfg(feature = "museum")]
pub(crate) mod rejoin;
#[cfg(feature = "museum")]
pub(crate) mod storage;
#[cfg(feature = "museum")]
mod switch;
#[cfg(feature = "museum")]
pub(crate) mod watch;

pub(crate) use failpoint::failpoint;
#[cfg(feature = "museum")]
pub use mutants::{Effect, enable_mutant, is_mutant_enabled, survey};
#[cfg(feature = "museum")]
pub use registry::Bug;
#[cfg(feature = "museum")]
pub use switch::{
    injected, is_injected, on_event, set_injected, share_with_new_threads, triggers,
    with_trigger_limit,
};
