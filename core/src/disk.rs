//! What the core may ask of a disk, and what it may believe.
//!
//! The log's and the checkpoint's code writes through this interface only, so that the same code runs on
//! memory-mapped files and on the simulator's hostile disk. The promises are those of a real file system:
//!
//! - before [`DiskFile::sync`] returns, each 512-byte sector written since the last sync may or may not survive
//!   a power loss, in any combination; a sector is never half old and half new unless the disk tears it;
//! - a file's name (create, rename, remove) survives a power loss only after [`Disk::sync_directory`] of its
//!   directory;
//! - a failed sync is final: nothing is known of what was written, and the caller must stop (`fsyncgate`);
//! - bytes never written inside a file's length read as zeros.
//!
//! Paths are relative to the data directory, with `/` between parts. Nothing here knows of time.

use std::sync::Arc;

use bytes::Bytes;

/// A directory tree on one disk.
pub trait Disk {
    /// An open file of this disk.
    type File: DiskFile;

    /// The names (not paths) of the files and directories in `directory`, sorted; empty when it does not exist.
    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError>;

    /// Makes `directory` and its parents; one that exists is fine.
    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError>;

    /// Makes an empty-looking file of `length` zero bytes whose space is allocated, so that writing inside it
    /// cannot run out of space, where the file system can promise that. Replaces what had the name.
    fn create(&mut self, path: &str, length: u64) -> Result<Self::File, DiskError>;

    /// Opens a file for reading and writing.
    fn open(&mut self, path: &str) -> Result<Self::File, DiskError>;

    /// The content of a file that is written no more, though another handle may have it open. It stays what it is when the
    /// file is replaced or removed.
    fn map(&mut self, path: &str) -> Result<Content, DiskError> {
        self.open(path)?.content()
    }

    /// Gives `from` the name `to`, atomically replacing what had it.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file or an empty directory.
    fn remove(&mut self, path: &str) -> Result<(), DiskError>;

    /// Makes the names in `directory` durable.
    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError>;

    /// Called when the WAL cannot continue because the disk is full, with the number of earlier
    /// calls for the same file. Returns whether to retry. A disk that is shared with other threads
    /// pauses first, so that a checkpoint in progress can finish, or fail and free its space.
    fn wait_for_space(&mut self, _retries: u32) -> bool {
        false
    }
}

/// Removes a file. A file that is already gone is not an error.
pub(crate) fn remove_if_exists(disk: &mut impl Disk, path: &str) -> Result<(), DiskError> {
    match disk.remove(path) {
        Err(error) if error.kind != DiskErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Runs `write`, which fills the temporary file `path`, and removes that file if `write` fails.
pub(crate) fn remove_on_error<D: Disk, T, E>(
    disk: &mut D,
    path: &str,
    write: impl FnOnce(&mut D) -> Result<T, E>,
) -> Result<T, E> {
    // The first error is the one to report. If the removal fails too, the next start repeats it.
    write(disk).inspect_err(|_| drop(disk.remove(path)))
}

/// Creates or replaces a file with the given content, and syncs it.
pub(crate) fn write_synced(
    disk: &mut impl Disk,
    path: &str,
    bytes: &[u8],
) -> Result<(), DiskError> {
    let mut file = disk.create(path, bytes.len() as u64)?;
    file.write_at(0, bytes)?;
    file.sync()
}

/// One open file.
pub trait DiskFile {
    /// The file's length in bytes, allocated zeros included.
    fn length(&self) -> u64;

    /// The whole content as it is now, without a copy where the disk can map it. Later writes to the same range
    /// may or may not show in the answer.
    fn read(&self) -> Result<Bytes, DiskError>;

    /// The same, for a large file that is looked at from front to back and then no more.
    fn content(&self) -> Result<Content, DiskError>;

    /// Writes at a position, extending the file when it ends before.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Sets the length: cuts the tail or adds allocated zeros.
    fn truncate(&mut self, length: u64) -> Result<(), DiskError>;

    /// Makes everything written so far durable (content and length; the name needs [`Disk::sync_directory`]).
    fn sync(&mut self) -> Result<(), DiskError>;
}

/// How much of a content may be in memory at a time, if the disk can give memory back.
const UNRELEASED_BYTES_MAX: usize = 16 << 20;

/// The whole content of a file, of which memory is given back where it was read.
#[derive(Clone)]
pub struct Content {
    bytes: Bytes,
    release: Option<Arc<dyn Fn() + Send + Sync>>,
    unreleased: usize,
    prefetch: Option<Arc<PrefetchHook>>,
}

type PrefetchHook = dyn Fn(&[u8]) + Send + Sync;

impl Content {
    /// `release` gives back the memory of all of it; what is looked at again is read again.
    pub fn new(bytes: Bytes, release: impl Fn() + Send + Sync + 'static) -> Self {
        let release: Arc<dyn Fn() + Send + Sync> = Arc::new(release);
        Self {
            release: Some(release),
            ..Self::from(bytes)
        }
    }

    /// The same, of a disk that wants to hear of [`Self::fetch`].
    pub fn with_prefetch(self, prefetch: impl Fn(&[u8]) + Send + Sync + 'static) -> Self {
        let prefetch: Option<Arc<PrefetchHook>> = Some(Arc::new(prefetch));
        Self { prefetch, ..self }
    }

    /// This part of it is read next, and not what lies around it. That is only advice.
    pub fn prefetch(&self, part: &[u8]) {
        if let Some(prefetch) = &self.prefetch {
            prefetch(part);
        }
    }

    /// All of it.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// So much more of it was read.
    pub fn on_read(&mut self, bytes: usize) {
        self.unreleased += bytes;
        if self.unreleased >= UNRELEASED_BYTES_MAX {
            self.release();
        }
    }

    /// Gives back the memory of what was read.
    pub fn release(&mut self) {
        self.unreleased = 0;
        if let Some(release) = &self.release {
            release();
        }
    }
}

impl From<Bytes> for Content {
    /// Content that stays in memory.
    fn from(bytes: Bytes) -> Self {
        Self {
            bytes,
            release: None,
            unreleased: 0,
            prefetch: None,
        }
    }
}

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Content {{ {} bytes }}", self.bytes.len())
    }
}

/// What a disk refused, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{operation} {path}: {message}")]
pub struct DiskError {
    /// What was tried: `open`, `write`, `sync`, ...
    pub operation: &'static str,
    /// The file or directory, relative to the data directory.
    pub path: String,
    /// The kind, for callers that act on it.
    pub kind: DiskErrorKind,
    /// The disk's own words.
    pub message: String,
}

/// The failures that a caller treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// The file or directory does not exist.
    NotFound,
    /// No space is left.
    Full,
    /// The file system or file cannot be written.
    ReadOnly,
    /// Another process holds the file.
    Locked,
    /// Anything else: an IO error.
    Failed,
}
