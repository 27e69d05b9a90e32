//! An image that goes to another member, or came from one: stored beside the present one, then put in its place.
//!
//! ```text
//! member/snap/tmp.<n>                       while it comes in
//! member/snap/<index>.<n>.snap.db           whole and durable; each arrival has a name of its own
//! member/snap/db                            installed; the log's snapshot record comes after it
//! ```
//!
//! A crash leaves the old image or the new one, whole, and the log in front of the record: an image that is ahead of
//! its log is a state that recovery knows, since every checkpoint passes through it. Files that were not installed by
//! then are removed at the next start.

use bytes::Bytes;

use super::job::{DIRECTORY, PARENT, replace_database};
use super::schema::Contents;
use super::temporary::{is_received_snapshot, remove_temporary_files};
use super::{DATABASE, DatabaseError, load_with_progress, snap};
use crate::disk::{
    Content, Disk, DiskError, DiskErrorKind, DiskFile, remove_if_exists, remove_on_error,
};
use crate::museum::{self, Bug};
use crate::types::{Index, Term};

/// What unfinished arrivals begin with; etcd's begin so, too.
const UNFINISHED_PREFIX: &str = "tmp";
/// What arrivals that were not installed end with; etcd's as well.
const RECEIVED_SUFFIX: &str = ".snap.db";

/// A received image, whole and durable, under a name of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Install {
    index: Index,
    path: String,
    snap_name: String,
    snap: Bytes,
}

impl Install {
    /// The image at `path`, which holds `contents`.
    pub(crate) fn new(path: String, contents: &Contents) -> Self {
        Self {
            index: contents.consistent_index,
            path,
            snap_name: snap::file_name(contents),
            snap: snap::encode(contents).into(),
        }
    }

    /// The applied index of the image.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Puts it in the place of the present image, durably.
    pub fn commit<D: Disk>(&self, disk: &mut D) -> Result<(), DiskError> {
        if museum::strikes(Bug::LogBeforeImage) {
            return disk.rename(&self.path, DATABASE);
        }
        remove_on_error(disk, &self.path, |disk| {
            replace_database(disk, &self.path, &self.snap_name, &self.snap)
        })
    }

    /// Removes it.
    pub fn discard<D: Disk>(&self, disk: &mut D) -> Result<(), DiskError> {
        remove_if_exists(disk, &self.path)
    }
}

/// An image that is coming in.
#[derive(Debug)]
pub struct SnapshotFileWriter<D: Disk> {
    disk: D,
    file: D::File,
    /// Where it is written.
    temporary_path: String,
    /// Where it goes when it is whole.
    final_path: String,
    length: u64,
}

impl<D: Disk> SnapshotFileWriter<D> {
    /// Begins to store an image for this index. No two arrivals of a process have the same number.
    pub fn begin(mut disk: D, index: Index, number: u64) -> Result<Self, DiskError> {
        let is_shared = museum::strikes(Bug::SnapshotsShareFile);
        let (index, number) = if is_shared {
            (Index(0), 0)
        } else {
            (index, number)
        };
        disk.make_directory(DIRECTORY)?;
        disk.sync_directory(PARENT)?;
        let path = format!("{DIRECTORY}/{UNFINISHED_PREFIX}.{number}");
        let file = disk.create(&path, 0)?;
        let final_path = format!("{DIRECTORY}/{:016x}.{number}{RECEIVED_SUFFIX}", index.0);
        Ok(Self {
            disk,
            file,
            temporary_path: path,
            final_path,
            length: 0,
        })
    }

    /// Adds what came.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(self.length, bytes)?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// How much has come.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Makes it durable. Answers where it lies, and its content.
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

    /// Removes what came.
    pub fn abandon(mut self) -> Result<(), DiskError> {
        drop(self.file);
        remove_if_exists(&mut self.disk, &self.temporary_path)
    }
}

/// What is sent to a follower: the present image, and the membership in etcd's old form, which belongs into the message.
pub fn open_snapshot<D: Disk>(
    disk: &mut D,
    index: Index,
    term: Term,
) -> Result<(Bytes, Bytes), DiskError> {
    let database = disk.open(DATABASE)?.read()?;
    let snap = format!("{DIRECTORY}/{:016x}-{:016x}.snap", term.0, index.0);
    // Without it only an etcd that is older than 3.7 could not go on.
    let membership = disk.open(&snap).and_then(|file| file.read());
    let membership = membership.ok().and_then(|file| snap::membership(&file));
    Ok((database, membership.unwrap_or_default()))
}

/// Removes a received image of which nothing else is known than where it lies.
pub fn remove_received<D: Disk>(disk: &mut D, path: &str) -> Result<(), DiskError> {
    remove_if_exists(disk, path)
}

/// What a member does with its directory before it reads the image: the log begins after `begin`. Installs what etcd
/// had received and noted in its log, but not yet put in place; removes what is left of other arrivals.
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

/// Whether nothing has arrived that could still take the place of the present image.
pub fn has_no_pending_snapshot<D: Disk>(disk: &D) -> Result<bool, DiskError> {
    let names = disk.list(DIRECTORY)?;
    Ok(!names.iter().any(|name| is_received_snapshot(name)))
}

/// Why the directory cannot be settled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotRecoveryError {
    /// The disk refused.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The present image is damaged.
    #[error("snap/db: {0}")]
    Image(#[from] DatabaseError),
}

/// The applied index of the present image; 0 if there is none.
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
