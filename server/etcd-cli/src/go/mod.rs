//! Parses and formats numbers, booleans, durations and quoted strings as Go does, so that etcd's
//! flag values and output formats keep working.

pub mod duration;
pub mod number;
pub mod quote;

use std::fmt;

/// A parse error. Its message matches that of the corresponding Go library function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GoParseError {
    message: String,
    is_out_of_range: bool,
}

impl GoParseError {
    /// Returns the short reason that Go's `flag` package would report for this error. etcd's server
    /// parses its flags with that package.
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

/// Formats an I/O error as Go does: starting in lower case, and without the `(os error N)` suffix.
pub fn os_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(letters).collect()
}
