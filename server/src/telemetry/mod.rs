//! Logs, metrics, traces and statistics by key prefix. They observe the member, and never steer it.

pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod prefixes;
pub(crate) mod spans;
