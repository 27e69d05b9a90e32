//! What the command lines of etcd's programs have in common, for all of Quorate's.
//!
//! ```text
//!   cobra    commands, flags, usage texts, mistakes and completion as cobra and pflag have them
//!   go       values as Go reads and writes them: numbers, booleans, durations, quoted strings
//!   table    columns between lines, and sizes
//! ```
//!
//! Texts in, values and texts out: nothing here reads a file or a variable, prints, or ends a process.
#![forbid(unsafe_code)]

pub mod cobra;
mod compat;
pub mod go;
pub mod table;
