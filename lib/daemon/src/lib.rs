//! What members and proxies have in common as processes: they log in etcd's shape, tell systemd that they serve, and
//! show what they spend their time on.
//!
//! Nothing here knows what the process is for.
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
