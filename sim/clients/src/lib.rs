//! Workload clients, a history recorder and checkers for clusters that are reached through sockets.
//! The madsim tier (`sim/shell`) and the real-process tier (`sim/real`) share this crate.
//!
//! ```text
//!   scenario ─► ClientWorkload ─► KV, lease and watch clients ──client library──► members
//!             HistoryRecorder ◄──requests, responses, events──┘                      │
//!   LogChecker ◄── history ──┘                                                       │
//!        ▲                                                                           │
//!        └───────────────────────────── Raft logs ───────────────────────────────────┘
//! ```
#![forbid(unsafe_code)]

pub mod black_box;
pub mod checker;
mod compat;
pub mod convergence;
pub mod history;
pub mod kv_clients;
pub mod lease_clients;
pub mod member_log;
pub mod partition;
pub mod plan;
pub mod recorder;
pub mod watchers;
pub mod workload;
pub use self::compat::root::*;
