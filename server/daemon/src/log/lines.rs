//! Log messages that members and proxies have in common.

use tracing::info;

/// Logs the command line of the process.
pub fn running(arguments: &[String]) {
    info!(args = ?arguments, "Running: ");
}
