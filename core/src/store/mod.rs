//! The key-value store with its history, watches and leases, and the validation of requests.

pub mod lease;
pub mod mvcc;
pub mod request;
pub mod watch;
