//! How Go reads and writes numbers, booleans, durations and quoted strings: what scripts give to etcd's flags, and what
//! its programs print, is made of them.

pub mod duration;
pub mod number;
pub mod quote;

use std::fmt;

/// Why a text is no value, in the words of the Go library that reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misread {
    words: String,
    is_out_of_range: bool,
}

impl Misread {
    /// The reason as Go's `flag` package gives it, which etcd's server uses.
    pub fn in_brief(&self) -> &'static str {
        if self.is_out_of_range {
            "value out of range"
        } else {
            "parse error"
        }
    }
}

impl fmt::Display for Misread {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.words)
    }
}

impl std::error::Error for Misread {}

impl From<Misread> for String {
    fn from(misread: Misread) -> Self {
        misread.words
    }
}
