//! Checkpoints: the complete state at one applied index, stored as etcd's bbolt `db` file. A
//! checkpoint is replaced atomically. Only its stamp ([`Freshness`]) is modified in place.
//!
//! This module owns the file format ([`bolt`]), etcd's buckets and keys ([`schema`]), and the order
//! of writes, syncs and renames ([`Job`]). A backup streams the same bytes without using the disk
//! ([`Job::stream`]). The caller decides when to take a checkpoint and what it contains. The
//! encoding is deterministic: members at the same applied index write identical bytes, apart from
//! that stamp.
//!
//! ```text
//! member/snap/db                    the current checkpoint, or an empty placeholder
//! member/snap/db.tmp                the next checkpoint, in progress; removed after a failure
//! member/snap/<term>-<index>.snap   the membership at that index, for etcd's tools and etcd 3.6
//! member/snap/tmp.<n>, *.snap.db    a snapshot received from the leader
//! ```

pub mod bolt;
mod error;
mod install;
mod job;
mod json;
mod placeholder;
pub mod schema;
pub mod snap;
mod stream;
mod temporary;
mod version;

use bytes::Bytes;

pub use bolt::{Freshness, freshness, stamp_complete, stamp_in_use};
pub use error::DatabaseError;
pub(crate) use install::read_snap_membership;
pub use install::{
    Install, SnapshotFileWriter, SnapshotRecoveryError, has_no_pending_snapshot, open_snapshot,
    recover_snapshots, remove_received,
};
pub(crate) use job::write_checkpoint;
pub use job::{CheckpointDone, CheckpointError, DATABASE, DIRECTORY, Job};
pub use json::to_go_json;
pub use placeholder::{create_placeholder, is_placeholder};
pub use schema::{AuthContents, Contents, Downgrade, MemberRecord, Rows};
pub(crate) use schema::{Lookup, row};
pub use stream::{SharedJob, StreamHeader};
pub use temporary::remove_temporary_files;
pub(crate) use temporary::{is_received_snapshot, is_unfinished};
pub use version::STORAGE_VERSION;

use crate::primitives::disk::{DiskError, DiskFile};
use crate::primitives::repair::{DamagedData, FileDamage};
use crate::store::mvcc::Row;

/// A decoded `db` file: a local checkpoint, or a snapshot from another member or from a backup.
#[derive(Debug)]
pub struct Loaded {
    /// All state except the MVCC history.
    pub contents: Contents,
    /// The MVCC history, oldest first, with one row per version of a key. Rows are decoded and
    /// validated lazily.
    pub rows: Rows,
}

/// Decodes a `db` file written by Quorate or etcd 3.5 to 3.7, and verifies the file's checksum if
/// there is one. The returned MVCC rows are zero-copy slices of `bytes`.
pub fn load(bytes: Bytes) -> Result<Loaded, DatabaseError> {
    load_with_progress(bytes, |_| {})
}

/// Like [`load`], but calls `on_read` with the size of each chunk that it checksums.
pub(crate) fn load_with_progress(
    bytes: Bytes,
    on_read: impl FnMut(usize),
) -> Result<Loaded, DatabaseError> {
    verify_checksum(bytes.clone(), on_read)?;
    load_unchecked(bytes)
}

/// Verifies the checksum of a `db` file, and fails if the file is corrupt.
pub(crate) fn verify_checksum(
    bytes: Bytes,
    on_read: impl FnMut(usize),
) -> Result<(), DatabaseError> {
    bolt::Database::open(bytes)?.verify_checksum_with_progress(on_read)
}

/// Returns whether a `db` file has a checksum, which means that Quorate was the last to write it.
pub(crate) fn has_checksum(bytes: Bytes) -> bool {
    bolt::Database::open(bytes).is_ok_and(|it| it.stored_sum().is_some())
}

/// Describes an error in the member's own checkpoint as damage to repair.
pub(crate) fn file_damage(error: DatabaseError) -> FileDamage {
    let (offset, problem) = match error {
        DatabaseError::Damaged {
            offset, problem, ..
        } => (Some(offset), problem),
        other => (None, other.to_string()),
    };
    FileDamage {
        path: DATABASE.to_owned(),
        offset,
        problem,
        data: DamagedData::Checkpoint,
    }
}

/// Describes a failure to read the member's own checkpoint as damage to repair.
pub(crate) fn unreadable(error: &DiskError) -> FileDamage {
    FileDamage {
        path: DATABASE.to_owned(),
        offset: None,
        problem: error.message.clone(),
        data: DamagedData::Checkpoint,
    }
}

/// Decodes a `db` file without verifying its checksum. Do not trust the result until
/// [`verify_checksum`] has succeeded on the same bytes.
pub(crate) fn load_unchecked(bytes: Bytes) -> Result<Loaded, DatabaseError> {
    let (contents, rows) = schema::read(&bolt::Database::open(bytes)?)?;
    Ok(Loaded { contents, rows })
}

/// Reads only the following from a `db` file: the members, the cluster version, the storage
/// version, and the applied index and term. Does not verify the file's checksum.
pub fn load_membership(bytes: Bytes) -> Result<Contents, DatabaseError> {
    schema::read_membership(&bolt::Database::open(bytes)?)
}

/// Writes `contents` and `rows` as a bbolt database into an empty file, and returns the file
/// without syncing it. The rows must be in ascending revision order.
pub fn write_database<F: DiskFile>(
    file: F,
    contents: &Contents,
    rows: impl Iterator<Item = Row>,
) -> Result<(F, bolt::Written), DiskError> {
    write_packed(file, contents, rows, bolt::Packing::Tight)
}

/// Like [`write_database`], with a choice of page layout.
pub(crate) fn write_packed<F: DiskFile>(
    file: F,
    contents: &Contents,
    rows: impl Iterator<Item = Row>,
    packing: bolt::Packing,
) -> Result<(F, bolt::Written), DiskError> {
    schema::write(file, contents, rows.map(Ok), packing)
}
