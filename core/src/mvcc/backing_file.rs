//! Memory-mapped checkpoints and WAL segments from which the store reads large values.
//!
//! A *file-backed* value is read from its file instead of being copied to the heap, and it keeps
//! that file mapped. At startup, large values are file-backed until a [`super::Compressor`]
//! processes them. If a value turns out to be incompressible, it later becomes file-backed
//! permanently ([`super::offload`]).

use std::sync::Arc;

use crate::disk::Content;

/// A memory-mapped checkpoint or WAL segment. The store reads some large values directly from this
/// file instead of keeping them on the heap.
#[derive(Debug)]
pub(crate) struct BackingFile {
    /// The file's name, for the error message if a value is corrupt.
    pub(super) name: String,
    content: Option<Content>,
    /// Whether the values are known to be incompressible, so that the compressor skips them.
    pub(super) is_offloaded: bool,
}

impl BackingFile {
    /// Creates a handle to a file whose values have not been compressed yet, and are read from the
    /// file until they are. `content` is the file's memory mapping. If it is `None`,
    /// [`Self::fetch`] and [`Self::release`] do nothing.
    pub(crate) fn new(name: &str, content: Option<Content>) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            content,
            is_offloaded: false,
        })
    }

    /// Creates a backing file whose values are known to be incompressible. The store keeps reading
    /// them from the file, and does not try to compress them into memory.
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

    /// Releases the file's resident pages. They are read again on the next access.
    pub(crate) fn release(&self) {
        if let Some(mut content) = self.content.clone() {
            content.release();
        }
    }
}
