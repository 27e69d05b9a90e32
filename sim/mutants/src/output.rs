//! What the program prints.

use std::io::Write as _;

/// A line on stdout, unless it is closed.
pub(crate) fn emit(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
