//! Memory-mapped checkpoints and WAL segments from which the store reads large values.
//!
//! A *file-backed* value is read from its file instead of being copied to the heap. The file stays
//! mapped for as long as such a value refers to it.
//!
//! At startup, large values are file-backed. A [`super::Compressor`] then moves them into memory.
//! The values that it cannot compress are later made file-backed again, this time permanently (see
//! [`super::offload`]).

use std::sync::Arc;

use crate::disk::Content;

/// A memory-mapped checkpoint or WAL segment. The store reads some large values directly from this
/// file instead of keeping them on the heap.
#[derive(Debug)]
pub(crate) struct BackingFile {
    /// The file's name, for the error message if a value is corrupt.
    pub(super) name: String,
    content: Option<Content>,
    /// Whether the values that the store reads from this file are known to be incompressible. If
    /// so, the background compressor skips them.
    pub(super) is_offloaded: bool,
}

impl BackingFile {
    /// Creates a handle to a file that holds uncompressed values. The store reads each value from
    /// the file until the compressor moves it into memory. `content` is the file's memory mapping.
    /// If it is `None`, [`Self::fetch`] and [`Self::release`] do nothing.
    pub(crate) fn new(name: &str, content: Option<Content>) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            content,
            is_offloaded: false,
        })
    }

    /// Wraps a file that holds values which are known to be incompressible. The store keeps reading
    /// those values from the file, instead of trying to keep compressed copies in memory.
    pub(crate) fn for_offloading(name: &str, content: Content) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            content: Some(content),
            is_offloaded: true,
        })
    }

    /// Hints to the kernel that `value`, a slice of this file, is about to be read, so that it
    /// loads only those pages and does not read ahead.
    pub(super) fn fetch(&self, value: &[u8]) {
        if let Some(content) = &self.content {
            content.prefetch(value);
        }
    }

    /// Returns the offset of `value`, a slice of this file, if the mapping is known.
    pub(super) fn offset_of(&self, value: &[u8]) -> Option<u64> {
        let offset = self
            .content
            .as_ref()?
            .bytes()
            .element_offset(value.first()?)?;
        Some(offset as u64)
    }

    /// Releases the file's resident pages. They are read again on the next access.
    pub(crate) fn release(&self) {
        if let Some(mut content) = self.content.clone() {
            content.release();
        }
    }
}
