//! Quorate's deterministic simulator: runs clusters in virtual time, injects faults and checks
//! safety and liveness properties. A run is a pure function of its seed, so a failure always
//! reproduces.
//!
//! | To | Use |
//! |---|---|
//! | Test your own code against a simulated cluster | [`embedded`] |
//! | Check a recorded client history for linearizability | [`history`] |
//! | Describe a cluster, its workload and its faults | [`scenario`], which resolves to [`options`], [`load`] and [`plan`] |
//! | Run a seed or a scenario against all properties in [`check`] | [`run`] |
//!
//! The other modules are internals of the `quorate-sim` binary. `docs/architecture.md` lists them.
//!
//! # Example
//! An acknowledged write survives a power loss on every machine:
//!
//! ```
//! use quorate_sim::embedded::{Cluster, Options};
//! use std::time::Duration;
//!
//! let mut cluster = Cluster::new(7, Options::default());
//! cluster.run_until(Duration::from_secs(30), |cluster| cluster.leader().is_some());
//! let client = cluster.client();
//! cluster.block_on(async move { client.put("color", "blue").await }).unwrap();
//!
//! for member in 0..3 {
//!     cluster.lose_power(member);
//!     cluster.restart(member);
//! }
//!
//! let client = cluster.client();
//! let found = cluster.block_on(async move { client.get("color").await }).unwrap();
//! assert_eq!(found.unwrap().value, "blue");
//! ```
#![forbid(unsafe_code)]

mod case;
pub mod embedded;
mod engine;
mod oracle;
mod properties;
mod report;
mod runtime;
pub mod scenario;
mod search;

#[doc(hidden)]
pub use self::case::points;
pub use self::case::{load, options, plan};
#[doc(hidden)]
pub use self::engine::world;
pub use self::engine::{check, run};
pub use self::oracle::history;
#[doc(hidden)]
pub use self::oracle::model;
#[doc(hidden)]
pub use self::report::debug;
#[doc(hidden)]
pub use self::report::evidence;
#[doc(hidden)]
pub use self::report::page;
#[doc(hidden)]
pub use self::runtime::budget;
#[doc(hidden)]
pub use self::runtime::clock;
#[doc(hidden)]
pub use self::runtime::decisions;
#[doc(hidden)]
pub use self::runtime::disk;
#[doc(hidden)]
pub use self::runtime::network;
#[doc(hidden)]
pub use self::runtime::random;
#[doc(hidden)]
pub use self::runtime::record;
#[doc(hidden)]
pub use self::runtime::trace;
pub use self::runtime::version;
#[cfg(feature = "museum")]
#[doc(hidden)]
pub use self::search::bugs;
#[doc(hidden)]
pub use self::search::cause;
#[doc(hidden)]
pub use self::search::crash_points;
#[doc(hidden)]
pub use self::search::parallel;
#[doc(hidden)]
pub use self::search::shrink;

/// Internal: the items that only this workspace uses.
#[cfg_attr(doc, doc(hidden, alias = "unstable"))]
pub mod internal {
    pub use crate::case::{deployment, options, plan};
    pub use crate::engine::check::outcome::{Checked, Diagnosis};
    pub use crate::engine::check::symptoms::Symptom;
    pub use crate::engine::clients::workload::generator;
    pub use crate::engine::run;
    pub use crate::report::{comparison, page};
    pub use crate::runtime::record::notes::Note;
    pub use crate::scenario::availability::Availability;
    pub use crate::scenario::coverage::{ArmedFault, FaultCoverage};
    pub use crate::scenario::variants::Variant;
    pub use crate::scenario::write::write as write_scenario;
    #[cfg(feature = "museum")]
    pub use crate::search::bugs;
    pub use crate::search::{cause, guide, shrink};
    pub use quorate_sim_search::{junit, output};
}
