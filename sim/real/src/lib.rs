//! Clusters of real processes, each member in a network namespace of its own, and the simulator's scenarios on them.
//!
//! ```text
//!   scenario + seed ─► world: faults ─► cluster ─► processes (SIGKILL, SIGSTOP, small disks)
//!                                          └─────► network (cuts, loss, delay)
//!        clients of sim/clients ──────────────────► members ─► their logs ─► judge, history, page
//! ```
//!
//! The lower modules know nothing of scenarios; `quorate-bench` drives its clusters with them, too.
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
