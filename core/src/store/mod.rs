//! The key-value store with its history, watches and leases, and the validation of requests.

pub mod lease;
pub(crate) mod mvcc;
pub mod request;
pub(crate) mod watch;
