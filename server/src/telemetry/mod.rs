//! Logs, metrics, traces and statistics by key prefix. They observe the member, and never steer it.

#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod metrics;
pub(crate) mod prefixes;
#[doc(hidden)]
pub mod spans;
