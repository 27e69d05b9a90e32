//! Incremental truncation of large unlinked files.
//!
//! A file system may send the device a discard for every freed block. Discarding a gigabyte at once
//! stalls the device for about 100 ms, which delays every WAL sync.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::Instant;

use tracing::debug;

use super::mappings::Claim;

/// The bytes freed per step. A device discards this much in about 2 ms.
const STEP_BYTES: u64 = if cfg!(test) { 4096 } else { 16 << 20 };

/// Truncates and closes an unlinked file on a new thread.
pub(super) fn close_gradually(file: File) {
    // Unlock first, so that a process waiting for the lock need not wait for the truncation to find
    // that the file was replaced. Closing the file also unlocks it, so errors are ignored.
    let _ = file.unlock();
    let builder = thread::Builder::new().name("closing".to_owned());
    // If the thread cannot start, the file is closed and freed all at once.
    if let Err(error) = builder.spawn(move || truncate_gradually(&file)) {
        debug!(
            %error,
            "cannot start a thread to truncate a replaced file gradually; freeing it at once"
        );
    }
}

/// Truncates the file in steps, pausing after each step for as long as it took. Does nothing if the
/// file still has a link, another descriptor or a mapping.
pub(super) fn truncate_gradually(file: &File) {
    let Ok(metadata) = file.metadata() else {
        return;
    };
    let Some(_claim) = Claim::exclusive(file) else {
        return;
    };
    if metadata.nlink() > 0 || !has_reliable_leases(file) || !is_only_user(file) {
        return;
    }
    let mut length = metadata.len();
    while length > STEP_BYTES {
        length -= STEP_BYTES;
        let started = Instant::now();
        if file.set_len(length).is_err() {
            return;
        }
        thread::sleep(started.elapsed());
    }
}

/// Whether a lease on this file system accounts for every user of a file. On a stacked or network
/// file system, such as overlayfs, FUSE or NFS, others can use the underlying file unnoticed.
#[cfg(target_os = "linux")]
pub(super) fn has_reliable_leases(file: &File) -> bool {
    const EXT4: u32 = 0xef53;
    const XFS: u32 = 0x5846_5342;
    const BTRFS: u32 = 0x9123_683e;
    const F2FS: u32 = 0xf2f5_2010;
    const TMPFS: u32 = 0x0102_1994;
    let kind = rustix::fs::fstatfs(file).map(|system| system.f_type as u32);
    matches!(kind, Ok(EXT4 | XFS | BTRFS | F2FS | TMPFS))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn has_reliable_leases(_: &File) -> bool {
    false
}

/// Returns whether no process has another descriptor or mapping of the file. The kernel grants a
/// write lease only in that case.
#[cfg(target_os = "linux")]
fn is_only_user(file: &File) -> bool {
    /// The libc crate lacks this constant on most targets. Its value is the same on all supported
    /// ones.
    const F_SETSIG: libc::c_int = 10;
    let set = |command: libc::c_int, value: libc::c_int| {
        // SAFETY: The descriptor is open as long as `file` is, and the call takes only integers.
        unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 }
    };
    // Opening the file while the lease is held signals this process. Use SIGURG, which is ignored
    // by default.
    set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(not(target_os = "linux"))]
fn is_only_user(_: &File) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use memmap2::Mmap;

    use super::*;

    const LENGTH: u64 = 10 * STEP_BYTES;

    /// Creates a file, passes its path to `keep`, then unlinks it and tries to truncate it. Returns
    /// the final length and the result of `keep`.
    fn length_after<T>(keep: impl FnOnce(&std::path::Path) -> T) -> (u64, T) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, vec![7; LENGTH as usize]).unwrap();
        let open = File::options().read(true).write(true).open(&path);
        let file = open.unwrap();
        let kept = keep(&path);
        std::fs::remove_file(&path).unwrap();
        truncate_gradually(&file);
        (file.metadata().unwrap().len(), kept)
    }

    #[test]
    fn unreferenced_file_is_truncated_in_steps() {
        let can_shrink = has_reliable_leases(&tempfile::tempfile().unwrap());
        let expected = if can_shrink { STEP_BYTES } else { LENGTH };
        assert_eq!(length_after(|_| ()).0, expected);
    }

    #[test]
    fn open_linked_or_mapped_file_is_not_truncated() {
        let opened = length_after(|path| File::open(path).unwrap());
        assert_eq!(opened.0, LENGTH);
        let linked = length_after(|path| {
            std::fs::hard_link(path, path.with_extension("link")).unwrap();
        });
        assert_eq!(linked.0, LENGTH);
        let mapped = length_after(|path| {
            let file = File::open(path).unwrap();
            // SAFETY: The file is not modified while it is mapped, which is the property under
            // test.
            unsafe { Mmap::map(&file) }.unwrap()
        });
        assert_eq!(mapped.0, LENGTH);
        assert!(mapped.1.iter().all(|byte| *byte == 7));
    }
}
