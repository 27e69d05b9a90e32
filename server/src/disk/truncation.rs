//! Incremental truncation of large unlinked files.
//!
//! A file system may send the device a discard for every freed block. Discarding a gigabyte at once
//! stalls the device for about 100 ms, which delays every WAL sync.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::Instant;

use tracing::debug;

use super::mappings::Claim;
use crate::host::{self, platform};

/// The number of bytes that each truncation step removes from the file. A storage device needs
/// about 2 ms to discard (TRIM) this much data.
const STEP_BYTES: u64 = if cfg!(test) { 4096 } else { 16 << 20 };

/// The facts that determine whether and how a file is truncated.
#[derive(Clone, Copy, Debug)]
struct FileState {
    length: u64,
    links: u64,
    /// `true` only if the file is known to have no other open descriptor in any process, and no
    /// other memory mapping. `false` if another descriptor or mapping might exist.
    is_only_user: bool,
}

impl FileState {
    /// Returns the successive lengths to truncate the file to, so that its space is freed in small
    /// steps. Closing the file frees whatever remains after the last step. Returns no lengths if
    /// the file still has a hard link, or if it might be open or mapped elsewhere.
    fn truncation_steps(self) -> impl Iterator<Item = u64> {
        let steps = match self.links == 0 && self.is_only_user {
            true => self.length.saturating_sub(1) / STEP_BYTES,
            false => 0,
        };
        (1..=steps).map(move |step| self.length - step * STEP_BYTES)
    }
}

/// Truncates and closes an unlinked file on a new thread.
pub(super) fn close_gradually(file: File) {
    // Unlock the file before the slow truncation. Another process might be waiting for the lock,
    // and only after acquiring it can that process see that the path now names a new file. Ignore
    // errors, because closing the file also releases the lock.
    let _ = file.unlock();
    // If the thread cannot start, the file is simply closed. Its disk space is then freed all at
    // once instead of gradually.
    if let Err(error) = host::start_thread("closing", move || truncate_gradually(&file)) {
        debug!(
            %error,
            "cannot start a thread to truncate a replaced file gradually; freeing it at once"
        );
    }
}

/// Truncates a deleted file in steps. After each step, sleeps for as long as the step took. Does
/// nothing if the file still has a hard link, another open descriptor or a memory mapping.
pub(crate) fn truncate_gradually(file: &File) {
    let Ok(metadata) = file.metadata() else {
        return;
    };
    let Some(_claim) = Claim::exclusive(file) else {
        return;
    };
    let file_state = FileState {
        length: metadata.len(),
        links: metadata.nlink(),
        is_only_user: metadata.nlink() == 0 && platform::is_only_user(file),
    };
    for length in file_state.truncation_steps() {
        let started = Instant::now();
        if file.set_len(length).is_err() {
            return;
        }
        thread::sleep(started.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: u64 = 10 * STEP_BYTES;

    /// Creates a file, unlinks it and tries to truncate it. Before the unlink, `keep` is called
    /// with the file's path, and can open, map or hard-link the file. Returns the file's final
    /// length and the result of `keep`.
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
    fn steps_stop_short_of_zero_and_need_an_unreferenced_file() {
        let steps = |length, links, is_only_user| -> Vec<u64> {
            let state = FileState {
                length,
                links,
                is_only_user,
            };
            state.truncation_steps().collect()
        };
        assert_eq!(steps(2 * STEP_BYTES + 1, 0, true), [STEP_BYTES + 1, 1]);
        for none in [
            steps(0, 0, true),
            steps(STEP_BYTES, 0, true),
            steps(LENGTH, 1, true),
            steps(LENGTH, 0, false),
        ] {
            assert!(none.is_empty());
        }
    }

    #[test]
    fn unreferenced_file_is_truncated_in_steps() {
        let can_shrink = platform::has_reliable_leases(&tempfile::tempfile().unwrap());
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
        let mapped = length_after(|path| host::sys::map(&File::open(path).unwrap()).unwrap());
        assert_eq!(mapped.0, LENGTH);
        assert!(mapped.1.iter().all(|byte| *byte == 7));
    }
}
