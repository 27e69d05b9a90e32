//! Runs the simulator's scenarios against real server processes, each in its own network namespace.
//!
//! ```text
//!   scenario + seed ─► world: faults ─► cluster ─► processes (SIGKILL, SIGSTOP, full disks)
//!                                          └─────► network (partitions, loss, latency)
//!   clients from sim/clients ─► members ─► WALs ─► checkers, history, HTML report
//! ```
//!
//! Only [`world`] depends on scenarios. `quorate-bench` uses the other modules to run its clusters.
#![forbid(unsafe_code)]

pub mod cluster;
mod compat;
pub mod logs;
pub mod network;
pub mod operator;
pub mod process;
pub mod retry;
pub mod server;
pub mod world;
pub use self::compat::root::*;
