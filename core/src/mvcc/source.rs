//! Files that long values are borrowed from.
//!
//! A start does not copy long values out of the mapped image and log: it notes where they are. They are read from there
//! until a [`super::Packer`] has taken them into memory, and keep the map of their file for as long.

use std::sync::Arc;

use crate::disk::Content;

/// Where borrowed values lie.
#[derive(Debug)]
pub(crate) struct Source {
    /// For the operator, should a value be found damaged.
    pub(super) name: &'static str,
    content: Option<Content>,
}

impl Source {
    /// With the content if its memory is to be given back while it is read.
    pub(crate) fn new(name: &'static str, content: Option<Content>) -> Arc<Self> {
        Arc::new(Self { name, content })
    }

    /// Gives back the memory of what was read.
    pub(super) fn release(&self) {
        if let Some(mut content) = self.content.clone() {
            content.release();
        }
    }
}
