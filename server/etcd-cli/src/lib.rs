//! Command-line parsing and output formatting that match etcd's Go tools, shared by all Quorate
//! binaries.
//!
//! ```text
//!   cobra    adapts clap to the parsing rules and error messages of cobra and pflag
//!   go       Go's syntax for numbers, booleans, durations and quoted strings
//!   table    tables and human-readable sizes
//!   units    sizes and durations in Quorate's own flags
//! ```
//!
//! This crate is pure: it never reads files or environment variables, prints, or exits the process.
//!
//! This crate is internal to Quorate, and its items are hidden from rustdoc. Applications use
//! `quorate-client`, `quorate_server::embed` and `quorate-sim`.
#![forbid(unsafe_code)]

mod changes;
#[cfg_attr(doc, doc(hidden))]
pub mod cobra;
#[doc(hidden)]
pub mod config_file;
#[cfg_attr(doc, doc(hidden))]
pub mod go;
mod keys;
#[cfg_attr(doc, doc(hidden))]
pub mod table;
#[doc(hidden)]
pub mod units;

/// Internal: the items that only this workspace uses. They can change in any release.
#[doc(hidden, alias = "unstable")]
pub mod internal {
    pub use crate::changes::{Cause, Change, ChangeList, ChangeTime, Origin};
    pub use crate::keys::{KeyFilter, escape_for_terminal, is_namespaced_resource};
}
