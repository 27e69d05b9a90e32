//! Writes a checkpoint crash-safely: write to a temporary file, fsync, then rename atomically.
//!
//! The steps are:
//!
//! - Remove the temporary files of earlier attempts.
//! - Write and sync the new `db` file and its `.snap` file (the membership) under temporary names.
//! - Rename the `db` file and then the `.snap` file, and sync the directory after each rename.
//!
//! A power loss at any point leaves either the old or the new checkpoint intact. The node appends a
//! snapshot record to the WAL only after all steps are complete, so the files that a snapshot
//! record refers to always exist. A `.snap` file that has no snapshot record is ignored.

use super::bolt::{Packing, Written};
use super::schema::{self, Contents};
use super::{snap, temporary};
use crate::bugs::failpoint;
use crate::primitives::disk::{
    Disk, DiskError, DiskErrorKind, DiskFile, remove_if_exists, remove_on_error, write_synced,
};
use crate::primitives::repair::{FileDamage, ValueCopy, ValueId};
use crate::primitives::sizes::Size;
use crate::primitives::sync::SMALL_SIZES;
use crate::primitives::types::{Index, Revision};
use crate::store::mvcc::{Pin, Row, StoredRow, View};

/// The directory of the checkpoint files, relative to the data directory.
pub const DIRECTORY: &str = "member/snap";

/// The parent of [`DIRECTORY`], which must be synced to make that directory durable.
pub(super) const PARENT: &str = "member";

/// The path of the current checkpoint.
pub const DATABASE: &str = "member/snap/db";

pub(super) const DATABASE_TEMPORARY: &str = "member/snap/db.tmp";

const SNAP_TEMPORARY: &str = "member/snap/db.tmp.membership";

/// The number of `.snap` files to retain, like etcd's `--max-snapshots`.
const SNAPS_KEPT: usize = 5;

/// The number of MVCC rows (versions of keys) that a checkpoint job fetches from the store at a
/// time.
const BATCH_ROWS: Size = Size::new("job batch rows", if SMALL_SIZES { 5 } else { 1024 });

/// The number of damaged values that a checkpoint job fetches at a time.
const COPIES_MAX: Size = Size::new("job copies", 16);

/// A checkpoint to be written: a consistent view of all state at one applied index.
#[derive(Clone, Debug)]
pub struct Job {
    contents: Contents,
    /// A guard that keeps the checkpoint's MVCC rows readable while writes continue: later
    /// compactions wait until the job is dropped.
    pub(super) pin: Pin,
    /// The estimated size of the file.
    bytes: u64,
}

/// A summary of a durably written checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointDone {
    /// The checkpoint's applied index.
    pub index: Index,
    /// The file size in bytes.
    pub bytes: u64,
    /// The CRC-32C of all buckets, keys and values, as shown by `etcdutl snapshot status`. It is
    /// the same on all members at the same index.
    pub hash: u32,
}

/// The reason why a checkpoint failed. The `db` file is still intact: it is the previous
/// checkpoint, or the new one if the failure came after the rename.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A snapshot from the leader replaced the MVCC store while the checkpoint was reading from it.
    /// The next checkpoint covers the new store.
    #[error("the store was replaced by a snapshot from the leader")]
    Superseded,
}

impl Job {
    /// Creates a job that writes a checkpoint. The checkpoint holds `contents` and the key versions
    /// that are currently in `view`.
    ///
    /// A compaction advances at a different pace on each member. The checkpoint omits the versions
    /// that a running compaction has yet to remove, so all members write identical files.
    pub fn new(contents: Contents, view: &View) -> Self {
        Self {
            contents,
            pin: view.pin(),
            bytes: view.size_bytes(),
        }
    }

    /// Returns the checkpoint's applied index.
    pub fn index(&self) -> Index {
        self.contents.consistent_index
    }

    /// Returns the store revision of the checkpoint.
    pub fn revision(&self) -> Revision {
        self.pin.revision
    }

    /// Writes the checkpoint and durably replaces the previous one.
    pub fn write<D: Disk>(&self, disk: &mut D) -> Result<CheckpointDone, CheckpointError> {
        write_checkpoint(disk, &self.contents, self.rows())
    }

    /// Returns whether a snapshot, which will replace this checkpoint, has taken its space.
    pub(crate) fn is_displaced<D: Disk>(&self, disk: &D) -> bool {
        // The margin covers the error of the estimate.
        let is_short = |free: u64| free < self.bytes + self.bytes / 4;
        let has_snapshot =
            |names: Vec<String>| names.iter().any(|it| temporary::is_received_snapshot(it));
        disk.free_bytes(DIRECTORY).is_some_and(is_short)
            && disk.list(DIRECTORY).is_ok_and(has_snapshot)
    }

    /// Writes the checkpoint into an empty file, and returns the file without syncing it.
    pub(super) fn write_database<F: DiskFile>(
        &self,
        file: F,
    ) -> Result<(F, Written), CheckpointError> {
        schema::write(file, &self.contents, self.rows(), Packing::Tight)
    }

    /// Returns all state except the MVCC rows.
    pub(crate) fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Returns the MVCC rows that the store held when this job was created, oldest first.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<Row, CheckpointError>> {
        self.repaired_rows(|_| Vec::new())
    }

    /// Like [`Self::rows`], but replaces damaged values with the copies that `fetch` returns. Only
    /// a few copies are in memory at a time, however wide the damage is.
    pub(crate) fn repaired_rows(
        &self,
        mut fetch: impl FnMut(&[ValueId]) -> Vec<ValueCopy>,
    ) -> impl Iterator<Item = Result<Row, CheckpointError>> {
        let (mut from, mut copies) = ((0, 0), Vec::new());
        let mut batch = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if batch.len() == 0 {
                let Some(next) = self.pin.stored_history(from, BATCH_ROWS.get()) else {
                    return Some(Err(CheckpointError::Superseded));
                };
                batch = next.into_iter();
            }
            let row = batch.next()?;
            from = (row.main, row.sub + 1);
            let find_copy = |id: ValueId| {
                if !copies.iter().any(|it| id.is_repaired_by(it)) {
                    let next = batch.as_slice().iter().filter_map(StoredRow::find_damage);
                    let ids = std::iter::once(id).chain(next).take(COPIES_MAX.get());
                    copies = fetch(&ids.collect::<Vec<_>>());
                }
                let at = copies.iter().position(|it| id.is_repaired_by(it))?;
                match copies.remove(at) {
                    ValueCopy::Found(record) => Some(record),
                    ValueCopy::Gone | ValueCopy::Unavailable => None,
                }
            };
            Some(self.pin.load(row, find_copy).map_err(damaged_value))
        })
    }
}

pub(super) fn damaged_value(damage: FileDamage) -> CheckpointError {
    CheckpointError::Disk(DiskError {
        operation: "read",
        kind: DiskErrorKind::Failed,
        message: damage.to_string(),
        path: damage.path,
    })
}

/// Writes a checkpoint of `contents` and `rows`, and durably replaces the previous one.
pub(crate) fn write_checkpoint<D: Disk, E: From<DiskError>>(
    disk: &mut D,
    contents: &Contents,
    rows: impl Iterator<Item = Result<Row, E>>,
) -> Result<CheckpointDone, E> {
    disk.make_directory(DIRECTORY)?;
    disk.sync_directory(PARENT)?;
    temporary::remove_matching(disk, temporary::is_unfinished_checkpoint)?;
    let next = DATABASE_TEMPORARY;
    failpoint!(CheckpointOverwritten => let next = DATABASE);
    remove_on_error(disk, DATABASE_TEMPORARY, |disk| {
        let file = disk.create(next, 0)?;
        let (mut file, Written { bytes, hash, .. }) =
            schema::write(file, contents, rows, Packing::Tight)?;
        file.sync()?;
        drop(file);
        let (name, snap) = (snap::file_name(contents), snap::encode(contents));
        replace_database(disk, next, &name, &snap)?;
        Ok(CheckpointDone {
            index: contents.consistent_index,
            bytes,
            hash,
        })
    })
}

/// Durably renames the file at path `next` to `db`, adds the matching `.snap` file, and removes the
/// oldest `.snap` files.
///
/// The `.snap` file is written under a temporary name before `db` is replaced. If the disk is full,
/// this write fails while the old `db` is still in place. The old `db` must survive such a failure,
/// because the Raft node keeps offering it to followers as a snapshot.
pub(super) fn replace_database<D: Disk>(
    disk: &mut D,
    next: &str,
    snap_name: &str,
    snap: &[u8],
) -> Result<(), DiskError> {
    remove_on_error(disk, SNAP_TEMPORARY, |disk| {
        write_synced(disk, SNAP_TEMPORARY, snap)?;
        disk.rename(next, DATABASE)?;
        disk.sync_directory(DIRECTORY)?;
        disk.rename(SNAP_TEMPORARY, &format!("{DIRECTORY}/{snap_name}"))?;
        disk.sync_directory(DIRECTORY)
    })?;
    remove_old_snaps(disk)
}

fn remove_old_snaps<D: Disk>(disk: &mut D) -> Result<(), DiskError> {
    let names = disk.list(DIRECTORY)?;
    // The listing is sorted by name, which orders `.snap` files by term and then by index.
    let snaps: Vec<_> = names
        .iter()
        .filter(|name| snap::is_file_name(name))
        .collect();
    let old = snaps.len().saturating_sub(SNAPS_KEPT);
    let mut old = snaps.into_iter().take(old);
    old.try_for_each(|name| remove_if_exists(disk, &format!("{DIRECTORY}/{name}")))
}

#[cfg(test)]
mod tests;
