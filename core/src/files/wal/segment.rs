//! WAL segment files and their names.
//!
//! A segment is named `<sequence number>-<first entry index>.wal`, with both numbers in
//! hexadecimal, for example `0000000000000003-0000000000001a2b.wal`.

use bytes::Bytes;

use crate::primitives::disk::{Content, DiskError, DiskErrorKind, DiskFile};
use crate::primitives::types::Index;

/// One WAL file. It stays open, and therefore locked, until it is purged or the WAL is closed.
#[derive(Debug)]
pub(crate) struct Segment<F> {
    /// The segment's sequence number, starting at 0.
    pub(crate) sequence: u64,
    /// The first entry index, according to the file name.
    pub(super) first: Index,
    pub(super) path: String,
    pub(crate) file: F,
    /// The total size of the written frames in bytes. The rest of the file is zeros.
    pub(crate) length: u64,
    /// The file content (usually a memory map) from the last read, and the segment's `length` at
    /// that time. `None` before the first read and after [`Segment::release`].
    pub(super) cached: Option<(Content, usize)>,
}

impl<F: DiskFile> Segment<F> {
    pub(super) fn new(sequence: u64, first: Index, path: String, file: F, length: u64) -> Self {
        Self {
            sequence,
            first,
            path,
            file,
            length,
            cached: None,
        }
    }

    /// Returns the written part of the segment, zero-copy if the disk supports memory maps.
    pub(super) fn content(&mut self) -> Result<Bytes, DiskError> {
        let length = usize::try_from(self.length).expect("a segment fits the address space");
        let content = match self.cached.take() {
            Some((content, written)) if written == length => content,
            _ => self.file.content()?,
        };
        let found = content.bytes().len();
        if found < length {
            return Err(self.truncation_error(found));
        }
        // Expose only the written part: the mapped bytes after it change as the writer appends.
        let bytes = content.bytes().slice(..length);
        self.cached = Some((content, length));
        Ok(bytes)
    }

    /// Releases the memory that caches this segment's content. Slices of that content stay valid:
    /// the kernel reads their pages from the file again when they are accessed.
    pub(super) fn release(&mut self) {
        if let Some((mut content, _)) = self.cached.take() {
            content.release();
        }
    }

    fn truncation_error(&self, found: usize) -> DiskError {
        DiskError {
            operation: "read",
            path: self.path.clone(),
            kind: DiskErrorKind::Failed,
            message: format!(
                "the file was truncated: {} bytes were written, but only {found} remain",
                self.length
            ),
        }
    }
}

/// Returns the file name of a segment.
pub(super) fn name(sequence: u64, first: Index) -> String {
    format!("{sequence:016x}-{:016x}.wal", first.0)
}

/// Parses a segment's file name into its sequence number and first index. Returns `None` for other
/// files.
pub(super) fn parse_name(name: &str) -> Option<(u64, Index)> {
    let (sequence, first) = name.strip_suffix(".wal")?.split_once('-')?;
    Some((parse_number(sequence)?, Index(parse_number(first)?)))
}

/// Returns whether `name` is a segment.
pub fn is_live_segment(name: &str) -> bool {
    parse_name(name).is_some()
}

/// Returns whether `name` is a segment, or the copy of one whose torn tail was repaired.
pub(crate) fn is_segment_file(name: &str) -> bool {
    parse_name(name.strip_suffix(".broken").unwrap_or(name)).is_some()
}

fn parse_number(text: &str) -> Option<u64> {
    let plain = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    plain.then(|| u64::from_str_radix(text, 16).expect("16 hex digits fit in a u64"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_etcd() {
        assert_eq!(name(0, Index(0)), "0000000000000000-0000000000000000.wal");
        assert_eq!(
            name(10, Index(0x1a2b)),
            "000000000000000a-0000000000001a2b.wal"
        );
        assert_eq!(
            parse_name("000000000000000a-0000000000001a2b.wal"),
            Some((10, Index(0x1a2b)))
        );
    }

    #[test]
    fn other_files_are_not_segments() {
        for other in [
            "0.tmp",
            "a-b.wal",
            "0000000000000000-0000000000000000.wal.broken",
            "x.wal",
            ".wal",
            "-.wal",
        ] {
            assert_eq!(parse_name(other), None, "{other}");
        }
        assert_eq!(parse_name("+000000000000000-0000000000000000.wal"), None);
    }
}
