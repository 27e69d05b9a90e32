//! What clients of whole members do and see, and whether it is as it should be: the same where the members are simulated
//! (`sim/shell`) and where they are real processes (`sim/real`).
//!
//! ```text
//!   scenario ─► Crowd ─► callers, tenants, watchers ──over the client library──► members
//!                  Witness ◄──calls, answers, events──┘                             │
//!   Judge ◄── history ──┘              the log that members have written ◄──────────┘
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
