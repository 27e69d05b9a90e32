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
//! All other modules are internal to Quorate, and can change in any release.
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
pub mod go_client;
pub mod oracle;
mod properties;
pub mod report;
pub mod runtime;
pub mod scenario;
pub mod search;

// The short names that the manual shows.
pub use self::case::{load, options, plan};
pub use self::engine::{check, run};
pub use self::oracle::history;
