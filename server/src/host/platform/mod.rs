//! The operations that only Linux offers, with fallbacks for other Unix systems such as macOS.
//!
//! The `portable` feature selects the fallbacks on Linux too, so that the tests can run on them. A
//! fallback may be slower or report less, but is never less durable.
//!
//! Durability needs no fallback, as long as every sync is `File::sync_data` or `File::sync_all`. On
//! macOS, both use `F_FULLFSYNC`, whereas `fsync` would leave the data in the drive's cache. Memory
//! maps, including those of the WAL, are read-only and need no `msync`.

use std::io::{self, Read as _};

#[cfg(all(target_os = "linux", not(feature = "portable"), not(madsim)))]
mod linux;
#[cfg(not(all(target_os = "linux", not(feature = "portable"), not(madsim))))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable"), not(madsim)))]
pub(crate) use self::linux::*;
#[cfg(not(all(target_os = "linux", not(feature = "portable"), not(madsim))))]
pub(crate) use self::portable::*;

/// Reads a file under `/proc`. Invalid UTF-8, as in the name of a mount point, is replaced.
pub(crate) fn read_proc(path: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    open_proc(path)?.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
