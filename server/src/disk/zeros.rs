//! The zeros at the end of a file, which the log is going to write over.
//!
//! They are really written, not just allocated: a write into allocated but unwritten blocks changes metadata, and its sync
//! then costs a journal commit. It also means that a full disk is found when a file is made.
//!
//! Neither holds where every write goes to a new place, as on btrfs. There the zeros are a hole, since a file that was
//! ever allocated is never compressed.

use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use crate::vitals::Activity;

/// How much is zeroed at once.
const ZEROS: &[u8] = &[0; 256 * 1024];

/// What the system reads of a file before it changes a part of it.
const BLOCK_BYTES: u64 = 4096;

/// Where the file system puts what is written over a file's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteMode {
    InPlace,
    CopyOnWrite,
}

impl WriteMode {
    /// In place, unless it is known to be otherwise.
    #[cfg(target_os = "linux")]
    pub(super) fn detect(file: &File) -> Self {
        use rustix::fs::{IFlags, fstatfs, ioctl_getflags};
        /// `BTRFS_SUPER_MAGIC`.
        const BTRFS: u32 = 0x9123_683e;
        let is_btrfs = fstatfs(file).is_ok_and(|system| system.f_type as u32 == BTRFS);
        if is_btrfs && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW)) {
            return Self::CopyOnWrite;
        }
        Self::InPlace
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn of(_: &File) -> Self {
        Self::InPlace
    }

    /// Makes a file longer by zeros, from its end on.
    pub(super) fn extend(
        self,
        file: &File,
        zeros: Range<u64>,
        activity: &Activity,
    ) -> io::Result<()> {
        if self == Self::CopyOnWrite {
            return file.set_len(zeros.end);
        }
        allocate(file, zeros.start, zeros.end - zeros.start)?;
        for offset in zeros.clone().step_by(ZEROS.len()) {
            let bytes = (zeros.end - offset).min(ZEROS.len() as u64);
            file.write_all_at(&ZEROS[..bytes as usize], offset)?;
            activity.record();
        }
        Ok(())
    }
}

/// Writes bytes, and with them the rest of their last block if that is known to be among the `zeros`. Where memory is
/// short the system has forgotten them, and would read them back while every put waits.
pub(super) fn write(file: &File, offset: u64, bytes: &[u8], zeros: Range<u64>) -> io::Result<()> {
    let padding = padding_bytes(offset + bytes.len() as u64, zeros);
    let mut written = 0;
    if padding > 0 {
        let parts = [IoSlice::new(bytes), IoSlice::new(&ZEROS[..padding])];
        written = match rustix::io::pwritev(file, &parts, offset) {
            Err(rustix::io::Errno::INTR) => 0,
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

/// Reserves blocks, so that a file is in few pieces and a full disk is found before anything is written.
#[cfg(target_os = "linux")]
fn allocate(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::{Errno, retry_on_intr};
    if bytes == 0 {
        return Ok(());
    }
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), offset, bytes)) {
        // Not every file system can; writing the zeros reserves them just as well.
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(not(target_os = "linux"))]
fn allocate(_: &File, _: u64, _: u64) -> io::Result<()> {
    Ok(())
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
        assert_eq!(padding_bytes(100, 101..8192), 0, "a byte would be lost");
        assert_eq!(padding_bytes(100, 0..4095), 0, "the file would grow");
    }

    #[test]
    fn copy_on_write_files_are_extended_sparsely() {
        let file = tempfile::tempfile().expect("there is room");
        let extended = WriteMode::CopyOnWrite.extend(&file, 0..1 << 20, &Activity::default());
        extended.expect("there is room");
        let metadata = file.metadata().expect("it is open");
        assert_eq!(metadata.len(), 1 << 20);
        assert!(metadata.blocks() * 512 < BLOCK_BYTES);
    }
}
