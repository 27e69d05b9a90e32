//! The async runtime of the commands that use the network.

use crate::failure::Failure;

/// Creates a single-threaded runtime.
pub(crate) fn new() -> Result<tokio::runtime::Runtime, Failure> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().map_err(Failure::general)
}
