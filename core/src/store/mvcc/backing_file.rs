//! Memory-mapped checkpoints and WAL segments from which the store reads values.
//!
//! A *file-backed* value is an offset into such a file, and keeps the file mapped.

use std::sync::Arc;

use crate::primitives::disk::Content;
use crate::primitives::types::Index;

#[derive(Debug)]
pub(crate) struct BackingFile {
    /// The file's path, for reports of damage.
    pub(super) name: String,
    pub(crate) content: Content,
    /// The lowest index of a checkpoint that makes this file obsolete.
    pub(crate) obsolete_at: Index,
}

impl BackingFile {
    pub(crate) fn new(name: &str, content: Content, obsolete_at: Index) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            content,
            obsolete_at,
        })
    }

    /// Returns the offset of `part`, if it is a non-empty slice of this file.
    pub(crate) fn offset_of(&self, part: &[u8]) -> Option<usize> {
        let bytes = self.content.bytes();
        let offset = bytes.element_offset(part.first()?)?;
        (part.len() <= bytes.len() - offset).then_some(offset)
    }

    /// Releases the file's resident pages. They are read again on the next access.
    pub(crate) fn release(&self) {
        self.content.clone().release();
    }
}
