//! Prints to stdout without panicking on a closed pipe.

use std::io::Write as _;

/// Prints a line to stdout and ignores write errors.
pub(crate) fn emit(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
