//! Logs, metrics, traces and statistics by key prefix. They observe the member, and never steer it.

pub(crate) mod history;
pub mod log;
pub mod metrics;
pub(crate) mod prefixes;
pub mod spans;
