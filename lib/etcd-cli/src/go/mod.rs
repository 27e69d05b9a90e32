//! How Go reads and writes numbers, booleans, durations and quoted strings: what scripts give to etcd's flags, and what
//! its programs print, is made of them.

pub mod duration;
pub mod number;
pub mod quote;

pub use crate::compat::go::*;
use std::fmt;

/// Why a text is no value, in the words of the Go library that reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GoParseError {
    message: String,
    is_out_of_range: bool,
}

impl GoParseError {
    /// The reason as Go's `flag` package gives it, which etcd's server uses.
    pub fn short_reason(&self) -> &'static str {
        if self.is_out_of_range {
            "value out of range"
        } else {
            "parse error"
        }
    }
}

impl fmt::Display for GoParseError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for GoParseError {}

impl From<GoParseError> for String {
    fn from(error: GoParseError) -> Self {
        error.message
    }
}
