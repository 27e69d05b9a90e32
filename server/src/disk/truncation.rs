//! A large file that nobody needs any more goes a little at a time.
//!
//! A file system may tell the device of each block that is free. Told of a gigabyte at once, a device does nothing else for a
//! tenth of a second, and every sync of the log waits for it.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::Instant;

use tracing::debug;

use super::mappings::Claim;

/// A device has done with so much in some two milliseconds.
const STEP_BYTES: u64 = if cfg!(test) { 4096 } else { 16 << 20 };

/// Closes a file that has lost its name, on a thread of its own.
pub(super) fn close_gradually(file: File) {
    // Who waits for its lock hears at once that there is another file. Closing it would do as well.
    let _ = file.unlock();
    let builder = thread::Builder::new().name("closing".to_owned());
    // Without the thread it goes at once.
    if let Err(error) = builder.spawn(move || truncate_gradually(&file)) {
        debug!(
            %error,
            "cannot start a thread to truncate a replaced file gradually; freeing it at once"
        );
    }
}

/// Makes it short, with rests that are as long as the work, unless anybody else can still see it.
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

/// Whether no other descriptor and no map of it exists, in any process: the system gives a lease on nothing else.
#[cfg(target_os = "linux")]
fn is_only_user(file: &File) -> bool {
    /// Missing in libc for most targets, and the same for all that this program is made for.
    const F_SETSIG: libc::c_int = 10;
    let set = |command: libc::c_int, value: libc::c_int| {
        // SAFETY: The descriptor is open as long as `file` is; the call takes numbers only.
        unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 }
    };
    // Who opens it just now has a signal sent here: one that does nothing.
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

    /// A file that `keep` does something with before it loses its name, and how long it is after that.
    fn length_after<T>(keep: impl FnOnce(&std::path::Path) -> T) -> (u64, T) {
        let directory = tempfile::tempdir().expect("there is room");
        let path = directory.path().join("file");
        std::fs::write(&path, vec![7; LENGTH as usize]).expect("there is room");
        let open = File::options().read(true).write(true).open(&path);
        let file = open.expect("it is there");
        let kept = keep(&path);
        std::fs::remove_file(&path).expect("it is there");
        truncate_gradually(&file);
        (file.metadata().expect("it is open").len(), kept)
    }

    #[test]
    fn unreferenced_file_is_truncated_in_steps() {
        let can_shrink = has_reliable_leases(&tempfile::tempfile().expect("there is room"));
        let expected = if can_shrink { STEP_BYTES } else { LENGTH };
        assert_eq!(length_after(|_| ()).0, expected);
    }

    #[test]
    fn open_linked_or_mapped_file_is_not_truncated() {
        let opened = length_after(|path| File::open(path).expect("it is there"));
        assert_eq!(opened.0, LENGTH);
        let linked = length_after(|path| {
            std::fs::hard_link(path, path.with_extension("link")).expect("it can be linked");
        });
        assert_eq!(linked.0, LENGTH);
        let mapped = length_after(|path| {
            let file = File::open(path).expect("it is there");
            // SAFETY: nobody changes the file: that is what is tested.
            unsafe { Mmap::map(&file) }.expect("it can be mapped")
        });
        assert_eq!(mapped.0, LENGTH);
        assert!(mapped.1.iter().all(|byte| *byte == 7));
    }
}
