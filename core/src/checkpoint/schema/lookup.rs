//! Single rows of an image, by their revision.

use bytes::Bytes;

use super::encode::revision_bytes;
use super::{bucket, read};
use crate::checkpoint::DatabaseError;
use crate::checkpoint::bolt::{Bucket, Database};
use crate::types::Index;

/// An image that is not read as a whole, and so not checked: what is found is to be compared with something.
#[derive(Debug)]
pub(crate) struct Lookup {
    /// The applied index that it is an image of.
    pub(crate) index: Index,
    rows: Option<Bucket>,
}

impl Lookup {
    pub(crate) fn open(bytes: Bytes) -> Result<Self, DatabaseError> {
        let database = Database::open(bytes)?;
        Ok(Self {
            index: read(&database)?.0.consistent_index,
            rows: database.bucket(bucket::KEY.as_bytes())?,
        })
    }

    /// The encoded `KeyValue` that was put at this revision, unless it is compacted or the way to it is damaged.
    pub(crate) fn get_put(&self, main: i64, sub: i64) -> Option<Bytes> {
        let found = self.rows.as_ref()?.get(&revision_bytes(main, sub));
        found.ok().flatten()
    }
}
