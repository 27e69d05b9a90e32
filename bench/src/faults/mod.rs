//! Fault tests. [`kill`], [`lifecycle`] and [`migrate`] check client histories across crashes and
//! membership changes, and [`hostile`] sends abusive traffic.

pub(crate) mod client_pool;
mod filler;
pub(crate) mod hostile;
pub(crate) mod kill;
pub(crate) mod lifecycle;
pub(crate) mod migrate;
mod recorded;
mod step_runner;
