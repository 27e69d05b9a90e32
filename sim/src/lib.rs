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
//! The other modules are internals of the `quorate-sim` binary.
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

#[doc(hidden)]
pub mod budget;
#[doc(hidden)]
pub mod cause;
pub mod check;
#[doc(hidden)]
pub mod clock;
mod compat;
#[doc(hidden)]
pub mod crash_points;
#[doc(hidden)]
pub mod debug;
#[doc(hidden)]
pub mod decisions;
#[doc(hidden)]
pub mod disaster;
#[doc(hidden)]
pub mod disk;
pub mod embedded;
#[doc(hidden)]
pub mod evidence;
pub mod history;
mod initial_members;
mod labels;
pub mod load;
mod machine;
mod member_map;
#[doc(hidden)]
pub mod model;
#[cfg(feature = "museum")]
#[doc(hidden)]
pub mod museum;
mod names;
#[doc(hidden)]
pub mod network;
pub mod options;
#[doc(hidden)]
pub mod page;
#[doc(hidden)]
pub mod parallel;
pub mod plan;
#[doc(hidden)]
pub mod points;
mod prng;
mod queue;
#[doc(hidden)]
pub mod random;
#[doc(hidden)]
pub mod record;
pub mod run;
pub mod scenario;
#[doc(hidden)]
pub mod shrink;
#[doc(hidden)]
pub mod trace;
mod units;
pub mod version;
#[doc(hidden)]
pub mod world;
pub use self::compat::root::*;
