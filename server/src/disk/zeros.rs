//! Preallocation: zero-fills the end of a file that the WAL will later overwrite.
//!
//! This module writes actual zeros instead of only allocating blocks, which has two benefits:
//!
//! - WAL syncs are cheaper. Writing to an allocated but unwritten block changes file system
//!   metadata, so the following sync would cost a journal commit.
//! - A full disk is detected when the file is created.
//!
//! Neither benefit applies on a copy-on-write file system such as btrfs. Preallocation also keeps
//! btrfs from ever compressing the file. On such a file system, the file is therefore extended with
//! a hole (a sparse region) instead.

use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use crate::host::platform;
use crate::vitals::Activity;

/// The buffer for zero-filling. Its length is the size of each write. Larger writes create large
/// folios in the page cache, and Linux then reports a whole folio as written for each WAL append.
const ZEROS: &[u8] = &[0; BLOCK_BYTES as usize];

/// The size of a file system block. If a write covers only part of a block, the kernel must first
/// read the whole block from disk.
const BLOCK_BYTES: u64 = 4096;

/// Whether the file system overwrites a file's blocks in place or copies them on write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteMode {
    InPlace,
    CopyOnWrite,
}

impl WriteMode {
    pub(super) fn detect(file: &File) -> Self {
        match platform::is_copy_on_write(file) {
            true => Self::CopyOnWrite,
            false => Self::InPlace,
        }
    }

    /// Allocates the first `length` bytes of an empty file without writing them. Returns `false` if
    /// the file system cannot do that, or should not.
    pub(super) fn reserve(self, file: &File, length: u64) -> io::Result<bool> {
        if self == Self::InPlace {
            platform::allocate(file, 0, length)?;
        }
        Ok(file.metadata()?.len() == length)
    }

    /// Extends the file with zeros over the range `zeros`, which must start at the end of the file.
    pub(super) fn extend(
        self,
        file: &File,
        zeros: Range<u64>,
        activity: &Activity,
    ) -> io::Result<()> {
        if self == Self::CopyOnWrite {
            return file.set_len(zeros.end);
        }
        platform::allocate(file, zeros.start, zeros.end - zeros.start)?;
        for offset in zeros.clone().step_by(ZEROS.len()) {
            let bytes = (zeros.end - offset).min(ZEROS.len() as u64);
            file.write_all_at(&ZEROS[..bytes as usize], offset)?;
            activity.record();
        }
        Ok(())
    }
}

/// Writes `bytes` at `offset`. `zeros` is a range of the file that is known to contain only zeros.
/// If the write ends inside a block, and the rest of that block lies within `zeros`, the write is
/// padded with zeros to the end of the block.
///
/// Padding avoids a read-modify-write of the block. Under memory pressure, the kernel may evict the
/// block from the page cache. Without padding, every WAL append would then wait for the kernel to
/// read the block back.
pub(super) fn write(file: &File, offset: u64, bytes: &[u8], zeros: Range<u64>) -> io::Result<()> {
    let padding = padding_bytes(offset + bytes.len() as u64, zeros);
    let mut written = 0;
    if padding > 0 && platform::has_vectored_writes() {
        let parts = [IoSlice::new(bytes), IoSlice::new(&ZEROS[..padding])];
        written = match rustix::io::pwritev(file, &parts, offset) {
            // Nothing was written. A seccomp filter can be the source of `EINVAL`.
            Err(rustix::io::Errno::INTR | rustix::io::Errno::INVAL) => 0,
            written => written?.min(bytes.len()),
        };
    }
    file.write_all_at(&bytes[written..], offset + written as u64)
}

fn padding_bytes(end: u64, zeros: Range<u64>) -> usize {
    let block_end = end.next_multiple_of(BLOCK_BYTES);
    if zeros.start <= end && block_end <= zeros.end {
        return (block_end - end) as usize;
    }
    0
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn padding_overwrites_only_existing_zeros() {
        assert_eq!(padding_bytes(100, 40..8192), 3996);
        assert_eq!(padding_bytes(4097, 4097..8192), 4095);
        assert_eq!(padding_bytes(4096, 0..8192), 0);
        assert_eq!(
            padding_bytes(100, 101..8192),
            0,
            "padding would overwrite a byte of data"
        );
        assert_eq!(
            padding_bytes(100, 0..4095),
            0,
            "padding would extend the file"
        );
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn an_append_dirties_only_its_own_page() {
        let written = || {
            let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            let bytes = io.lines().find_map(|it| it.strip_prefix("write_bytes: "));
            bytes.unwrap().parse::<u64>().unwrap()
        };
        let file = tempfile::tempfile().unwrap();
        let extended = WriteMode::InPlace.extend(&file, 0..1 << 20, &Activity::default());
        extended.and_then(|()| file.sync_all()).unwrap();
        let before = written();
        write(&file, 0, b"entry", 0..1 << 20).unwrap();
        // A page of data and one of metadata, at the largest page size.
        assert!(written() - before <= 2 * (64 << 10));
    }

    #[test]
    fn copy_on_write_files_are_extended_sparsely() {
        let file = tempfile::tempfile().unwrap();
        let extended = WriteMode::CopyOnWrite.extend(&file, 0..1 << 20, &Activity::default());
        extended.unwrap();
        let metadata = file.metadata().unwrap();
        assert_eq!(metadata.len(), 1 << 20);
        assert!(metadata.blocks() * 512 < BLOCK_BYTES);
    }
}
