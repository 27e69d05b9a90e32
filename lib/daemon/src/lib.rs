//! Process infrastructure shared by members and proxies: logging in etcd's format, systemd
//! readiness notification, the open file limit and CPU profiling.
//!
//! This crate does not depend on the role of the process.
#![forbid(unsafe_code)]

mod compat;
pub mod http_endpoints;
pub mod log;
#[cfg(not(madsim))]
pub mod notify;
#[cfg(not(madsim))]
pub mod open_files;
#[cfg(not(madsim))]
pub mod profile;
pub use self::compat::root::*;
