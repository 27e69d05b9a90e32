//! Process infrastructure shared by members, proxies and tools: logging in etcd's format, signals,
//! systemd readiness notification, the open file limit and CPU profiling.
//!
//! This crate does not depend on the role of the process.
//!
//! This crate is internal to Quorate, and can change in any release.
//!
//! # Example
//!
//! Events from the `tracing` macros become JSON lines with etcd's field names:
//!
//! ```
//! use quorate_daemon::log::{LogConfig, captured};
//!
//! let lines = captured::logged(&LogConfig::default(), || {
//!     tracing::debug!(target: "quorate", "below the default level");
//!     tracing::warn!(target: "quorate", member = "m1", "slow disk");
//! });
//! assert_eq!(lines.len(), 1);
//! let line: serde_json::Value = serde_json::from_str(&lines[0])?;
//! assert_eq!(line["level"], "warn");
//! assert_eq!(line["msg"], "slow disk");
//! assert_eq!(line["member"], "m1");
//! # Ok::<(), serde_json::Error>(())
//! ```
#![forbid(unsafe_code)]

pub mod http_endpoints;
pub mod log;
pub mod notify;
pub mod open_files;
#[cfg(not(madsim))]
pub mod profile;
pub mod signals;
