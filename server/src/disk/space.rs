//! Gives the WAL priority over other files when the disk is nearly full.
//!
//! A failed checkpoint or snapshot transfer is retried, but a failed WAL write stops the member.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::time::Duration;

use tracing::warn;

/// Free space that checkpoints and received snapshots leave for directory entries, and for WAL
/// appends on copy-on-write file systems. It is less than a segment, because the checkpoint that
/// just fits is what lets old segments be purged. The WAL gets a whole segment by [`wait`]ing.
pub(super) const CHECKPOINT_RESERVE_BYTES: u64 = 8 << 20;

/// A checkpoint that leaves less than a segment free has at most a segment left to write before it
/// ends or fails. These retries allow ten seconds for that.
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

/// Pauses before the WAL retries an allocation. Returns `false` when it is time to give up.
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
    let system = rustix::fs::fstatvfs(file)
        .ok()
        .filter(|it| it.f_blocks > 0)?;
    // Root may use the blocks that the file system reserves.
    let is_root = rustix::process::geteuid().is_root();
    let blocks = if is_root {
        system.f_bfree
    } else {
        system.f_bavail
    };
    Some(blocks.saturating_mul(system.f_frsize))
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
