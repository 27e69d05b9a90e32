//! Snapshot transfer files: stores a received snapshot next to the current checkpoint (the `db`
//! file), then installs it with an atomic rename. Also opens the checkpoint for sending.
//!
//! A received snapshot has these names in turn, where `<n>` is unique per transfer:
//!
//! ```text
//! member/snap/tmp.<n>               while the snapshot is being received
//! member/snap/<index>.<n>.snap.db   complete and durable
//! member/snap/db                    installed; the WAL's snapshot record is written afterward
//! ```
//!
//! A crash leaves either the old or the new `db` file intact, but the WAL may lack the snapshot
//! record for the new file. The member has not acknowledged that snapshot, so it restarts with its
//! old log, and skips the entries that the file already holds. The next leader may send an older
//! snapshot, which then resets only the log ([`Install::keep_database`]). Snapshots that were not
//! installed are removed at the next start.

use bytes::Bytes;

use super::job::{DIRECTORY, PARENT, replace_database};
use super::schema::Contents;
use super::temporary::{is_received_snapshot, remove_temporary_files};
use super::{DATABASE, DatabaseError, load_membership, load_with_progress, snap};
use crate::bugs::failpoint;
use crate::primitives::disk::{
    Content, Disk, DiskError, DiskErrorKind, DiskFile, remove_if_exists, remove_on_error,
    write_synced,
};
use crate::primitives::types::{Index, Term};

/// The file name prefix of a partially received snapshot, as in etcd.
const UNFINISHED_PREFIX: &str = "tmp";
/// The file name suffix of a snapshot that is received but not yet installed, as in etcd.
const RECEIVED_SUFFIX: &str = ".snap.db";

/// A received snapshot that is complete, durable and ready to install.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Install {
    index: Index,
    path: String,
    snap_name: String,
    snap: Bytes,
    replaces_database: bool,
}

impl Install {
    /// Prepares to install the snapshot file at `path`, whose decoded state is `contents`.
    pub(crate) fn new(path: String, contents: &Contents) -> Self {
        Self {
            index: contents.consistent_index,
            path,
            snap_name: snap::file_name(contents),
            snap: snap::encode(contents).into(),
            replaces_database: true,
        }
    }

    /// Returns the snapshot's applied index.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Makes [`Self::commit`] keep the current checkpoint, which is newer than this snapshot.
    pub(crate) fn keep_database(&mut self) {
        self.replaces_database = false;
    }

    /// Returns whether the snapshot becomes the member's checkpoint.
    pub fn replaces_database(&self) -> bool {
        self.replaces_database
    }

    /// Returns the free space that [`Self::commit`] needs.
    pub(crate) fn extra_bytes(&self) -> u64 {
        self.snap.len() as u64
    }

    /// Durably replaces the current checkpoint with this snapshot, unless that checkpoint is newer.
    pub fn commit<D: Disk>(&self, disk: &mut D) -> Result<(), DiskError> {
        if !self.replaces_database {
            self.discard(disk)?;
            // etcd ignores a snapshot record without its `.snap` file.
            write_synced(disk, &format!("{DIRECTORY}/{}", self.snap_name), &self.snap)?;
            return disk.sync_directory(DIRECTORY);
        }
        failpoint!(LogBeforeSnapshot => return disk.rename(&self.path, DATABASE));
        remove_on_error(disk, &self.path, |disk| {
            replace_database(disk, &self.path, &self.snap_name, &self.snap)
        })
    }

    /// Deletes the snapshot file without installing it.
    pub fn discard<D: Disk>(&self, disk: &mut D) -> Result<(), DiskError> {
        remove_if_exists(disk, &self.path)
    }
}

/// Writes an incoming snapshot to a temporary file.
#[derive(Debug)]
pub struct SnapshotFileWriter<D: Disk> {
    disk: D,
    file: D::File,
    temporary_path: String,
    /// The path that the file is renamed to once it is complete.
    final_path: String,
    length: u64,
}

impl<D: Disk> SnapshotFileWriter<D> {
    /// Creates the temporary file for a snapshot at `index`. `number` identifies the transfer in
    /// the file name, and must be unique within the process.
    pub fn begin(mut disk: D, index: Index, number: u64) -> Result<Self, DiskError> {
        let paths = transfer_paths(index, number);
        failpoint!(SnapshotsShareFile => let paths = transfer_paths(Index(0), 0));
        let (temporary_path, final_path) = paths;
        disk.make_directory(DIRECTORY)?;
        disk.sync_directory(PARENT)?;
        Ok(Self {
            file: disk.create(&temporary_path, 0)?,
            disk,
            temporary_path,
            final_path,
            length: 0,
        })
    }

    /// Appends received bytes to the file.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(self.length, bytes)?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Returns the number of bytes received so far.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Syncs the received snapshot file and renames it from its temporary path to its final path.
    /// Returns the final path and the file's content.
    pub fn finish(mut self) -> Result<(String, Content), DiskError> {
        let content = remove_on_error(&mut self.disk, &self.temporary_path, |disk| {
            self.file.sync()?;
            let content = self.file.content()?;
            drop(self.file);
            disk.rename(&self.temporary_path, &self.final_path)
                .map(|()| content)
        })?;
        remove_on_error(&mut self.disk, &self.final_path, |disk| {
            disk.sync_directory(DIRECTORY)
        })?;
        Ok((self.final_path, content))
    }

    /// Deletes the partially received file.
    pub fn abandon(mut self) -> Result<(), DiskError> {
        drop(self.file);
        remove_if_exists(&mut self.disk, &self.temporary_path)
    }
}

/// Returns the two paths of an incoming snapshot file: its temporary path during the transfer, and
/// its path once the transfer is complete.
fn transfer_paths(index: Index, number: u64) -> (String, String) {
    let partial = format!("{DIRECTORY}/{UNFINISHED_PREFIX}.{number}");
    let complete = format!("{DIRECTORY}/{:016x}.{number}{RECEIVED_SUFFIX}", index.0);
    (partial, complete)
}

/// Returns the two parts of a snapshot to send to a follower. The first is the content of the
/// current `db` file. The second is the membership, encoded in etcd's v2 store format, for the Raft
/// snapshot message.
pub fn open_snapshot<D: Disk>(
    disk: &mut D,
    index: Index,
    term: Term,
) -> Result<(Bytes, Bytes), DiskError> {
    let database = disk.open(DATABASE)?.read()?;
    if let Some(membership) = read_snap_membership(disk, index, term) {
        return Ok((database, membership));
    }
    // etcd, a crash or a copy can leave a `db` file without a `.snap` file. A follower on etcd 3.6
    // or older would store an empty membership, and then panic at every start.
    let contents = load_membership(database.clone()).map_err(|error| DiskError {
        operation: "read",
        path: DATABASE.to_owned(),
        kind: DiskErrorKind::Failed,
        message: error.to_string(),
    })?;
    Ok((database, snap::encode_membership(&contents)))
}

/// Returns the membership in a `.snap` file, unless that file is missing or damaged.
pub(crate) fn read_snap_membership(
    disk: &mut impl Disk,
    index: Index,
    term: Term,
) -> Option<Bytes> {
    let path = format!("{DIRECTORY}/{}", snap::name(term, index));
    snap::membership(&disk.open(&path).ok()?.read().ok()?)
}

/// Deletes the received snapshot file at `path`. Use this function if the snapshot never became
/// ready to install (an [`Install`]), for example because it failed to load.
pub fn remove_received<D: Disk>(disk: &mut D, path: &str) -> Result<(), DiskError> {
    remove_if_exists(disk, path)
}

/// Cleans up the snapshot directory at startup, before the checkpoint is loaded. `wal_start` is the
/// Raft index in the WAL's last snapshot record.
///
/// etcd installs a received snapshot in two steps: it records the snapshot in the WAL, and then
/// renames the snapshot's file to `db`. If etcd stopped between these steps, this function does the
/// rename. All other received snapshots and all temporary files are removed.
pub fn recover_snapshots<D: Disk>(
    disk: &mut D,
    wal_start: Index,
) -> Result<(), SnapshotRecoveryError> {
    remove_temporary_files(disk)?;
    let recorded_name = format!("{:016x}{RECEIVED_SUFFIX}", wal_start.0);
    for name in disk.list(DIRECTORY)? {
        let path = format!("{DIRECTORY}/{name}");
        if name == recorded_name && checkpoint_index(disk)? < wal_start {
            disk.rename(&path, DATABASE)?;
            disk.sync_directory(DIRECTORY)?;
        } else if is_received_snapshot(&name) {
            remove_if_exists(disk, &path)?;
        }
    }
    Ok(())
}

/// Returns `true` if no snapshot is pending. A pending snapshot is a received file in `member/snap`
/// that could still replace the current `db` file.
pub fn has_no_pending_snapshot<D: Disk>(disk: &D) -> Result<bool, DiskError> {
    let names = disk.list(DIRECTORY)?;
    Ok(!names.iter().any(|name| is_received_snapshot(name)))
}

/// An error from [`recover_snapshots`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotRecoveryError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The current `db` file cannot be loaded.
    #[error("snap/db: {0}")]
    Database(#[from] DatabaseError),
}

/// Returns the applied index of the current checkpoint, or 0 if there is none.
fn checkpoint_index<D: Disk>(disk: &mut D) -> Result<Index, SnapshotRecoveryError> {
    match disk.open(DATABASE) {
        Ok(file) => {
            let mut content = file.content()?;
            let loaded =
                load_with_progress(content.bytes().clone(), |bytes| content.on_read(bytes))?;
            Ok(loaded.contents.consistent_index)
        }
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(Index(0)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests;
