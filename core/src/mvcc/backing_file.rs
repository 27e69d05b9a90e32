//! Memory-mapped checkpoints and WAL segments from which the store reads large values.
//!
//! At startup, large values are not copied to the heap. They are *file-backed*, that is, read from
//! their files, until a [`super::Compressor`] processes them. Values that turn out to be
//! incompressible are later made file-backed for good ([`super::offload`]). Each file-backed value
//! keeps its file mapped.

use std::sync::Arc;

use crate::disk::Content;

/// A checkpoint or WAL segment that holds file-backed values.
#[derive(Debug)]
pub(crate) struct BackingFile {
    /// The file's name, for the error message if a value is corrupt.
    pub(super) name: String,
    content: Option<Content>,
    /// Whether the values are known to be incompressible, so that the compressor skips them.
    pub(super) is_offloaded: bool,
}

impl BackingFile {
    /// Creates a backing file whose values still await compression. `content` is the file's
    /// mapping; without it, [`Self::fetch`] and [`Self::release`] do nothing.
    pub(crate) fn new(name: &str, content: Option<Content>) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            content,
            is_offloaded: false,
        })
    }

    /// Creates a backing file for incompressible values, which stay in the file.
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
