//! Command-line parsing and output formatting that match etcd's Go tools, shared by all Quorate
//! binaries.
//!
//! ```text
//!   cobra    commands, flags, usage, error messages and completion, as in cobra and pflag
//!   go       Go's syntax for numbers, booleans, durations and quoted strings
//!   table    bordered tables and human-readable sizes
//! ```
//!
//! This crate is pure: it never reads files or environment variables, prints, or exits the process.
#![forbid(unsafe_code)]

pub mod cobra;
mod compat;
pub mod go;
pub mod table;
