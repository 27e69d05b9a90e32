//! Reads that bypass the page cache, for the scrubber. They see what the device holds, and evict
//! nothing that the member needs.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;

use crate::host::platform::disable_direct;

/// The alignment of direct I/O, which suffices for every common sector size.
const ALIGNMENT: usize = 4096;

/// Reads up to `length` bytes at `offset`, fewer at the end of the file.
pub(super) fn read(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let length = file
        .metadata()?
        .len()
        .saturating_sub(offset)
        .min(length as u64) as usize;
    let head = (offset % ALIGNMENT as u64) as usize;
    let aligned_length = (head + length).next_multiple_of(ALIGNMENT);
    let mut buffer = vec![0; aligned_length + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let mut filled = 0;
    while filled < head + length {
        let unfilled = &mut buffer[start + filled..start + aligned_length];
        match file.read_at(unfilled, offset - head as u64 + filled as u64) {
            Ok(0) => break,
            Ok(bytes) => filled += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Some file systems accept the flag, but need a larger alignment.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) && disable_direct(file)? => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Bytes::from(buffer).slice(start + head..start + filled.clamp(head, head + length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unaligned_reads_return_exactly_the_requested_bytes() {
        let content: Vec<u8> = (0..10_001_u32).map(|it| (it % 251) as u8).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &content).unwrap();
        let location = crate::disk::Handles::default().locate(file.path().to_owned());
        let file = crate::host::platform::open_uncached(|flags| location.open(flags)).unwrap();
        for offset in [0, 1, 4095, 4096, 10_000, 10_001, 20_000] {
            for length in [0, 1, 4096, 5000, usize::MAX] {
                let rest = content.get(offset..).unwrap_or_default();
                let found = read(&file, offset as u64, length).unwrap();
                assert_eq!(found, rest[..length.min(rest.len())], "{offset} {length}");
            }
        }
    }
}
