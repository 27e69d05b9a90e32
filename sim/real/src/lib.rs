//! Clusters of real server processes with fault injection, and the simulator's scenarios on them.
//!
//! [`cluster`] starts Quorate or etcd processes, on loopback or each in its own namespace of a
//! virtual [`network`]. It injects and undoes every [`fault`], also for `quorate-bench`.
//!
//! [`world`] executes a scenario. It injects the scenario's faults on schedule, while the clients
//! of `sim/clients` send requests. Afterward, their history is checked against the members' WALs,
//! and an HTML report is written. A run can also take its faults from a random seed
//! ([`world::resolve_case`]), or upgrade the cluster and roll it back ([`world::run_upgrade`]).
//!
//! A run starts by deriving a list of faults from a scenario and a seed. This step needs no
//! privileges, and it fails for a scenario that real processes cannot reproduce:
//!
//! ```
//! use quorate_sim_real::world::resolve_scenario;
//!
//! let scenarios = quorate_sim::scenario::find("../../scenarios").unwrap();
//! let results: Vec<_> = scenarios.iter().map(|it| resolve_scenario(it, 0)).collect();
//! assert!(results.iter().flatten().any(|it| !it.options.plan.is_empty()));
//! assert!(results.iter().any(Result::is_err));
//! ```
//!
//! This crate is internal to Quorate, and can change in any release.
#![forbid(unsafe_code)]

pub mod cluster;
pub mod fault;
pub mod logs;
pub mod network;
pub mod operator;
pub mod server;
pub mod volume;
pub mod world;
