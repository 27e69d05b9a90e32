//! Fault tests. [`kill`], [`lifecycle`] and [`migrate`] check client histories across crashes and
//! membership changes, and [`hostile`] sends abusive traffic.
//!
//! ```text
//!   client_pool: clients ───operations──► client history ─┐
//!   write_log:   one watch ──events─────► write history ──┴─► check, with members' final state
//! ```

mod check;
mod client_pool;
mod filler;
pub(crate) mod hostile;
pub(crate) mod kill;
pub(crate) mod lifecycle;
pub(crate) mod migrate;
mod step_runner;
mod write_log;
