//! Lines that every process writes.

use tracing::info;

/// How the process was called.
pub fn running(arguments: &[String]) {
    info!(args = ?arguments, "Running: ");
}
