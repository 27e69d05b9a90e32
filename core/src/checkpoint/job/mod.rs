//! One checkpoint on its way to the disk.
//!
//! ```text
//! remove stale files | write and sync db.tmp and the .snap | rename each in turn, sync directory
//! ```
//!
//! A power loss between any two steps leaves the old image or the new one, whole. The `.snap` comes after its image
//! and before the log's snapshot record (which the node writes when it hears that the job is done), so that every
//! record has its files; files without a record are ignored.

use super::bolt::Written;
use super::schema::{self, Contents};
use super::{snap, temporary};
use crate::disk::{Disk, DiskError, DiskFile, remove_if_exists, remove_on_error, write_synced};
use crate::museum::{self, Bug};
use crate::mvcc::{Pin, Row, View};
use crate::types::{Index, Revision};

/// Where the files of a checkpoint are.
pub const DIRECTORY: &str = "member/snap";

/// Where that directory has its name, which must be durable, too.
pub(super) const PARENT: &str = "member";

/// The image.
pub const DATABASE: &str = "member/snap/db";

const DATABASE_TEMPORARY: &str = "member/snap/db.tmp";

const SNAP_TEMPORARY: &str = "member/snap/db.tmp.membership";

/// How many `.snap` files stay: etcd's `--max-snapshots`.
const SNAPS_KEPT: usize = 5;

/// Rows taken from the store at a time: it is locked meanwhile.
const BATCH_ROWS: usize = 1024;

/// Everything that a checkpoint needs, pinned at one applied index.
#[derive(Debug)]
pub struct Job {
    contents: Contents,
    /// Keeps the rows of the index readable while writes go on. Until the job is dropped no compaction removes rows.
    pin: Pin,
}

/// A checkpoint that is on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointDone {
    /// Its applied index.
    pub index: Index,
    /// The image's length.
    pub bytes: u64,
    /// CRC-32C over the image's buckets, keys and values, as `etcdutl snapshot status` shows it: equal on all
    /// members at an index.
    pub hash: u32,
}

/// Why there is no new checkpoint. The old one is still there, and whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The disk refused.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The store was replaced while its rows were read; the next checkpoint will be of the new one.
    #[error("the store was replaced by a snapshot from the leader")]
    Superseded,
}

impl Job {
    /// A checkpoint of `contents` and of the rows that `view` shows now. For members to write equal images no
    /// compaction may be under way, since how far it has come is not the same on all of them.
    pub fn new(contents: Contents, view: &View) -> Self {
        Self {
            contents,
            pin: view.pin(),
        }
    }

    /// The applied index that it is a checkpoint of.
    pub fn index(&self) -> Index {
        self.contents.consistent_index
    }

    /// The store's revision in it.
    pub fn revision(&self) -> Revision {
        self.pin.revision
    }

    /// Writes it, durably, in place of the one before.
    pub fn write<D: Disk>(&self, disk: &mut D) -> Result<CheckpointDone, CheckpointError> {
        write_checkpoint(disk, &self.contents, self.rows())
    }

    /// Writes its image into an empty file, and hands that back, not yet synced.
    pub(super) fn write_database<F: DiskFile>(
        &self,
        file: F,
    ) -> Result<(F, Written), CheckpointError> {
        schema::write(file, &self.contents, self.rows())
    }

    /// Everything in it but the rows.
    pub(crate) fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Its rows, oldest first.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<Row, CheckpointError>> {
        rows(|from| self.pin.stored_history(from, BATCH_ROWS))
    }
}

/// Rows asked for in slices that begin at a revision, and opened one by one; `None` says that the store is no longer the
/// same.
fn rows<R: Into<Row>>(
    mut fetch_batch: impl FnMut((i64, i64)) -> Option<Vec<R>>,
) -> impl Iterator<Item = Result<Row, CheckpointError>> {
    let mut from = (0, 0);
    let mut batch = Vec::new().into_iter();
    std::iter::from_fn(move || {
        if batch.len() == 0 {
            let Some(next) = fetch_batch(from) else {
                return Some(Err(CheckpointError::Superseded));
            };
            batch = next.into_iter();
        }
        let row: Row = batch.next()?.into();
        from = (row.main, row.sub + 1);
        Some(Ok(row))
    })
}

/// The whole protocol, for any source of rows.
pub(crate) fn write_checkpoint<D: Disk, E: From<DiskError>>(
    disk: &mut D,
    contents: &Contents,
    rows: impl Iterator<Item = Result<Row, E>>,
) -> Result<CheckpointDone, E> {
    disk.make_directory(DIRECTORY)?;
    disk.sync_directory(PARENT)?;
    temporary::remove_matching(disk, temporary::is_unfinished_checkpoint)?;
    let next = if museum::strikes(Bug::ImageOverwritten) {
        DATABASE
    } else {
        DATABASE_TEMPORARY
    };
    remove_on_error(disk, DATABASE_TEMPORARY, |disk| {
        let file = disk.create(next, 0)?;
        let (mut file, Written { bytes, hash, .. }) = schema::write(file, contents, rows)?;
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

/// Durably renames `next` to `db`, adds its `.snap` file, and removes the oldest `.snap` files.
///
/// The `.snap` file is written first, so that a full disk is detected while the old `db` is still
/// in place: after a failure the node keeps offering the old checkpoint to followers.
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
    // Sorted by term, then index.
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
