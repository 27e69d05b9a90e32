//! Files that long values are borrowed from.
//!
//! A start does not copy long values out of the mapped image and log: it notes where they are. They are read from there
//! until a [`super::Packer`] has taken them into memory. Those that do not compress are then lent for good
//! ([`super::loans`]). Either kind keeps the map of its file.

use std::sync::Arc;

use crate::disk::Content;

/// Where borrowed values lie.
#[derive(Debug)]
pub(crate) struct BackingFile {
    /// For the operator, should a value be found damaged.
    pub(super) name: String,
    content: Option<Content>,
    /// Whether a packer has had its values, and gained nothing.
    pub(super) is_offloaded: bool,
}

impl BackingFile {
    /// One whose values are still to be packed; with the content if its memory is to be given back while it is read.
    pub(crate) fn new(name: &str, content: Option<Content>) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            content,
            is_offloaded: false,
        })
    }

    /// One whose values stay there.
    pub(crate) fn for_offloading(name: &str, content: Content) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            content: Some(content),
            is_offloaded: true,
        })
    }

    /// This value of it is read next, and not those around it.
    pub(super) fn fetch(&self, value: &[u8]) {
        if let Some(content) = &self.content {
            content.prefetch(value);
        }
    }

    /// Gives back the memory of what was read.
    pub(crate) fn release(&self) {
        if let Some(mut content) = self.content.clone() {
            content.release();
        }
    }
}
