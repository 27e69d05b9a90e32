//! Gives the WAL priority over other files when the disk is nearly full.
//!
//! A failed checkpoint or snapshot transfer is retried, but a failed WAL write stops the member.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::time::Duration;

use tracing::warn;

/// The disk space that must remain free when a checkpoint or a received snapshot is written. This
/// reserve is for directory entries, and for WAL appends on copy-on-write file systems.
///
/// The reserve is deliberately too small for a new WAL segment. A larger reserve could reject a
/// checkpoint that barely fits, and old segments can be purged only after a checkpoint. If the WAL
/// has no space for a new segment, it calls [`wait`] and retries.
pub(super) const CHECKPOINT_RESERVE_BYTES: u64 = 8 << 20;

/// The number of times that the WAL retries allocating a segment on a full disk. The retries take
/// ten seconds in total.
///
/// The disk might be full only because a checkpoint is being written. Ten seconds is enough to wait
/// for that checkpoint to complete or fail: the free space is smaller than one WAL segment, so the
/// checkpoint cannot write much more.
const RETRIES_MAX: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Fails if writing `bytes` would leave less than `reserve` free on the file system of `file`.
pub(crate) fn check(file: &File, bytes: u64, reserve: u64) -> io::Result<()> {
    match available(file) {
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

/// Called when the disk is too full for a new WAL segment. Sleeps and returns `true` if the WAL
/// should retry the allocation. Returns `false` immediately if `retries` has reached the limit.
pub(super) fn wait(retries: u32) -> bool {
    if retries == 0 {
        warn!("no space for the next WAL segment; writes wait up to 10 seconds for free space");
    }
    if retries >= RETRIES_MAX {
        return false;
    }
    std::thread::sleep(RETRY_DELAY);
    true
}

/// Returns the free space in bytes, or `None` if the file system does not report its size, as with
/// some FUSE file systems.
fn available(file: &File) -> Option<u64> {
    let stats = rustix::fs::fstatvfs(file)
        .ok()
        .filter(|it| it.f_blocks > 0)?;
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
