//! Fault tests. [`kill`], [`lifecycle`], [`migrate`] and [`repair`] check client histories across
//! crashes, membership changes and disk damage, and [`hostile`] sends abusive traffic.
//!
//! The first three tests are built from these modules:
//!
//! - `client_pool` runs the clients, and records their requests and responses: the client history.
//! - `write_log` uses a watch to record the writes that the cluster committed: the write history.
//! - `check` verifies both histories against each other and against the members' final state.

mod check;
mod client_pool;
mod filler;
pub(crate) mod hostile;
pub(crate) mod kill;
pub(crate) mod lifecycle;
pub(crate) mod migrate;
pub(crate) mod repair;
mod step_runner;
mod write_log;
