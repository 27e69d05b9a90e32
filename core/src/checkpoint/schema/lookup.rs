//! Single rows of an image, by their revision.

use bytes::Bytes;

use super::encode::revision_bytes;
use super::{bucket, read};
use crate::checkpoint::ImageError;
use crate::checkpoint::bolt::{Bucket, Image};
use crate::types::Index;

/// An image that is not read as a whole, and so not checked: what is found is to be compared with something.
#[derive(Debug)]
pub(crate) struct Lookup {
    /// The applied index that it is an image of.
    pub(crate) index: Index,
    rows: Option<Bucket>,
}

impl Lookup {
    pub(crate) fn open(bytes: Bytes) -> Result<Self, ImageError> {
        let image = Image::open(bytes)?;
        Ok(Self {
            index: read(&image)?.0.consistent_index,
            rows: image.bucket(bucket::KEY.as_bytes())?,
        })
    }

    /// The encoded `KeyValue` that was put at this revision, unless it is compacted or the way to it is damaged.
    pub(crate) fn put_at(&self, main: i64, sub: i64) -> Option<Bytes> {
        let found = self.rows.as_ref()?.get(&revision_bytes(main, sub));
        found.ok().flatten()
    }
}
