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
//! This crate is internal to Quorate, and can change in any release.
#![forbid(unsafe_code)]

pub mod changes;
pub mod cobra;
pub mod config_file;
pub mod go;
pub mod keys;
pub mod table;
pub mod units;
