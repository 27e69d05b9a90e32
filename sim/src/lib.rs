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

pub mod case;
pub mod embedded;
pub mod engine;
pub mod oracle;
mod properties;
pub mod report;
pub mod runtime;
pub mod scenario;
pub mod search;

// The short names that the manual shows.
pub use self::case::load;
pub use self::case::options;
pub use self::case::plan;
pub use self::engine::check;
pub use self::engine::run;
pub use self::oracle::history;
