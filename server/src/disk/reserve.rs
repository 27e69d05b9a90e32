//! Gives the WAL priority over other files when the disk is nearly full.
//!
//! The node plans its own use of the disk. These checks cover what it cannot foresee, such as
//! another program that fills the volume during a checkpoint.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::time::Duration;

use tracing::warn;

/// The disk space that must remain free when a checkpoint or a received snapshot is written. This
/// reserve is for directory entries, and for the WAL. It is less than the node plans for.
pub(super) const CHECKPOINT_RESERVE_BYTES: u64 = 4 << 20;

/// The number of times that the WAL retries a write within space that it had reserved, which can
/// fail on a copy-on-write file system. The retries take ten seconds in total.
const RETRIES_MAX: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Fails if writing `bytes` would leave less than `reserve` free on the file system of `file`.
pub(crate) fn check(file: &File, bytes: u64, reserve: u64) -> io::Result<()> {
    match crate::host::platform::volume_stats(file).and_then(available) {
        Some(available) if available < bytes.saturating_add(reserve) => Err(io::Error::new(
            ErrorKind::StorageFull,
            format!(
                "No space left on device: the last {} MiB are reserved for the WAL",
                reserve >> 20
            ),
        )),
        _ => Ok(()),
    }
}

/// Called when the disk is too full for a WAL write. Sleeps and returns `true` if the WAL should
/// retry. Returns `false` immediately if `retries` has reached the limit.
pub(super) fn wait(retries: u32) -> bool {
    if retries == 0 {
        warn!("no space for a WAL write; waiting up to 10 seconds for free space");
    }
    if retries >= RETRIES_MAX {
        return false;
    }
    std::thread::sleep(RETRY_DELAY);
    true
}

/// Returns the free space in bytes, or `None` if the file system does not report its size, as with
/// some FUSE file systems.
pub(super) fn available(stats: rustix::fs::StatVfs) -> Option<u64> {
    if stats.f_blocks == 0 {
        return None;
    }
    // The root user can also use the file system's reserved blocks, which only `f_bfree` counts.
    let is_root = rustix::process::geteuid().is_root();
    let blocks = if is_root {
        stats.f_bfree
    } else {
        stats.f_bavail
    };
    Some(blocks.saturating_mul(stats.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_would_use_the_reserve_is_rejected() {
        let file = tempfile::tempfile().unwrap();
        check(&file, 1, 1).unwrap();
        let error = check(&file, 1, u64::MAX / 2).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
    }
}
