//! Point lookups of MVCC rows in a checkpoint, by revision.

use bytes::Bytes;

use super::encode::revision_bytes;
use super::{bucket, read};
use crate::files::checkpoint::DatabaseError;
use crate::files::checkpoint::bolt::{Database, Items};
use crate::primitives::types::Index;

/// A checkpoint (`db` file) opened for point lookups of MVCC rows. The file's checksum is not
/// verified, so the caller must validate each result.
#[derive(Debug)]
pub(crate) struct Lookup {
    /// The checkpoint's applied index.
    pub(crate) index: Index,
    rows: Option<Items>,
}

impl Lookup {
    pub(crate) fn open(bytes: Bytes) -> Result<Self, DatabaseError> {
        let database = Database::open(bytes)?;
        let rows = database.bucket(bucket::KEY.as_bytes())?;
        Ok(Self {
            index: read(&database)?.0.consistent_index,
            rows: rows.map(|it| it.items()).transpose()?,
        })
    }

    /// Returns the encoded `KeyValue` that was put at revision `(main, sub)`. Returns `None` if the
    /// file has no such put, for example after a compaction, or if a B+tree page that the lookup
    /// reads is corrupt or rejected by `load`. Lookups of nearby revisions are fastest.
    pub(crate) fn get_put(
        &mut self,
        (main, sub): (i64, i64),
        load: impl Fn(&[u8]) -> bool,
    ) -> Option<Bytes> {
        self.rows.as_mut()?.seek(&revision_bytes(main, sub), load)
    }
}
