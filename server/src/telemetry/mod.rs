//! Logs, metrics, traces and statistics by key prefix. They observe the member, and never steer it.

pub(crate) mod history;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod metrics;
pub(crate) mod prefixes;
#[doc(hidden)]
pub mod spans;
