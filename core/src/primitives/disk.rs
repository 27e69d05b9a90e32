//! The file system abstraction, with its crash consistency model.
//!
//! The WAL and checkpoint code writes only through these traits, so the same code runs on real
//! files and on the simulator's faulty disk. The guarantees are those of a real file system:
//!
//! - Until [`DiskFile::sync`] returns, any subset of the 512-byte sectors written since the last
//!   sync may survive a power loss. Each sector is atomic, unless the disk tears it.
//! - A create, rename or remove is durable only after [`Disk::sync_directory`] on its directory.
//! - A failed sync is fatal: the file's content is unknown, and the caller must stop (`fsyncgate`).
//! - Unwritten bytes within a file's length read as zeros.
//!
//! Paths are relative to the data directory and use `/` as the separator.

use std::sync::Arc;

use bytes::Bytes;

/// A directory tree on one disk.
pub trait Disk {
    /// An open file of this disk.
    type File: DiskFile;

    /// Returns the sorted names (not paths) of the entries in `directory`. Returns an empty list if
    /// `directory` does not exist.
    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError>;

    /// Creates `directory` and its parents. Succeeds if it already exists.
    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError>;

    /// Creates a file filled with `length` zero bytes, replacing any existing file. The space is
    /// preallocated. On file systems that guarantee preallocated space, writes within `length`
    /// therefore cannot fail because the disk is full.
    fn create(&mut self, path: &str, length: u64) -> Result<Self::File, DiskError>;

    /// Like [`Self::create`], but only reserves the space instead of writing zeros to it. That is
    /// faster, but makes later syncs slower.
    fn allocate(&mut self, path: &str, length: u64) -> Result<Self::File, DiskError> {
        self.create(path, length)
    }

    /// Returns the free space on the volume of `directory`, if it is known.
    fn free_bytes(&self, _directory: &str) -> Option<u64> {
        None
    }

    /// Checks whether space has returned that [`Self::free_bytes`] cannot see. This can be slow.
    fn probe_free_space(&self) {}

    /// Returns whether two directories share their free space.
    fn is_one_volume(&self, _directory: &str, _other: &str) -> bool {
        true
    }

    /// Returns the size of a file, if it exists. A disk that reports its free space must implement
    /// this method too.
    fn file_bytes(&self, _path: &str) -> Option<u64> {
        None
    }

    /// Fails if another program has deleted or replaced the member's data, so that the next start
    /// would not find any further writes.
    fn check_ownership(&self) -> Result<(), DiskError> {
        Ok(())
    }

    /// Opens a file for reading and writing.
    fn open(&mut self, path: &str) -> Result<Self::File, DiskError>;

    /// Memory-maps a file. Other handles to the file can stay open, but nothing is allowed to write
    /// to the file again. The returned content stays valid after the file is replaced or removed.
    fn map(&mut self, path: &str) -> Result<Content, DiskError> {
        self.open(path)?.content()
    }

    /// Reads up to `length` bytes at `offset`, fewer at the end of the file. The bytes come from the
    /// device if possible, because the page cache would hide damage.
    fn read_uncached(
        &mut self,
        path: &str,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, DiskError> {
        let file = self.map(path)?;
        let start = offset.min(file.bytes().len() as u64) as usize;
        let rest = file.bytes().slice(start..);
        Ok(rest.slice(..length.min(rest.len())))
    }

    /// Renames `from` to `to`, atomically replacing any existing file.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file or an empty directory.
    fn remove(&mut self, path: &str) -> Result<(), DiskError>;

    /// Makes the entries of `directory` durable.
    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError>;

    /// Called when the WAL cannot continue because the disk is full. Returns whether the WAL should
    /// retry. `_retries` is the number of earlier calls for the same file. The default
    /// implementation never retries.
    ///
    /// An implementation whose disk is shared with other threads sleeps before it returns. That
    /// gives a checkpoint that is being written time to finish, or to fail and free its space.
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
    // If the removal also fails, ignore that and return the error from `write`. The next startup
    // deletes the file.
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
    /// Returns the file's length in bytes, including preallocated space.
    fn length(&self) -> u64;

    /// Returns the whole file, memory-mapped if the disk supports it. Later writes may or may not
    /// be visible in the returned bytes.
    fn read(&self) -> Result<Bytes, DiskError>;

    /// Returns the whole file for one sequential scan. Unlike [`Self::read`], it lets the caller
    /// release the memory of the pages that it has scanned.
    fn content(&self) -> Result<Content, DiskError>;

    /// Writes `bytes` at `offset`, extending the file if necessary.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Sets the file's length, either truncating it or extending it with preallocated zeros.
    fn truncate(&mut self, length: u64) -> Result<(), DiskError>;

    /// Makes the file's content and length durable. To make the file's directory entry durable too,
    /// call [`Disk::sync_directory`].
    fn sync(&mut self) -> Result<(), DiskError>;
}

/// A [`Content`] releases its memory-mapped pages each time that about this many bytes have been
/// read from it.
const UNRELEASED_BYTES_MAX: usize = 16 << 20;

/// The bytes of a file, which is usually memory-mapped. To limit resident memory, a callback
/// releases the mapped pages after they have been read.
#[derive(Clone)]
pub struct Content {
    bytes: Bytes,
    release: Option<Arc<dyn Fn() + Send + Sync>>,
    unreleased: usize,
    prefetch: Option<Arc<PrefetchHook>>,
    pager: Option<Arc<dyn Pager>>,
}

type PrefetchHook = dyn Fn(&[u8]) + Send + Sync;

/// Loads the pages of a memory-mapped file explicitly. A page fault would block the thread, and
/// would kill the process if the device failed. Each `part` is a slice of the file.
pub trait Pager: Send + Sync {
    /// Returns whether `part` is in the page cache.
    fn is_cached(&self, part: &[u8]) -> bool;

    /// Reads `part` into the page cache. Returns `false` if it is unreadable.
    fn load(&self, part: &[u8]) -> bool;

    /// Starts to load `part`, which is not cached. Returns `true` if the caller should retry later,
    /// and `false` if it must call [`Self::load`]. Retries must end even if `part` is unreadable.
    fn load_in_background(&self, part: &[u8]) -> bool;
}

impl Content {
    /// Wraps `bytes`, which are usually a memory-mapped file. The `release` callback must drop all
    /// resident pages of the mapping. A later access then reads the pages from disk again.
    pub fn new(bytes: Bytes, release: impl Fn() + Send + Sync + 'static) -> Self {
        let release: Arc<dyn Fn() + Send + Sync> = Arc::new(release);
        Self {
            release: Some(release),
            ..Self::from(bytes)
        }
    }

    /// Sets the hook that [`Self::prefetch`] calls.
    pub fn with_prefetch(self, prefetch: impl Fn(&[u8]) + Send + Sync + 'static) -> Self {
        let prefetch: Option<Arc<PrefetchHook>> = Some(Arc::new(prefetch));
        Self { prefetch, ..self }
    }

    /// Hints to the kernel that `part`, a slice of this file, is about to be read. The surrounding
    /// pages are not read ahead.
    pub fn prefetch(&self, part: &[u8]) {
        if let Some(prefetch) = &self.prefetch {
            prefetch(part);
        }
    }

    /// Sets the pager. Without one, all bytes count as cached.
    pub fn with_pager(self, pager: Arc<dyn Pager>) -> Self {
        let pager = Some(pager);
        Self { pager, ..self }
    }

    pub(crate) fn is_cached(&self, part: &[u8]) -> bool {
        self.pager.as_ref().is_none_or(|it| it.is_cached(part))
    }

    pub(crate) fn load(&self, part: &[u8]) -> bool {
        self.pager.as_ref().is_none_or(|it| it.load(part))
    }

    pub(crate) fn load_in_background(&self, part: &[u8]) -> bool {
        self.pager
            .as_ref()
            .is_some_and(|it| it.load_in_background(part))
    }

    /// Returns the whole file.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Records that another `bytes` bytes were read. After every `UNRELEASED_BYTES_MAX` bytes,
    /// releases the file's resident pages from memory.
    pub fn on_read(&mut self, bytes: usize) {
        self.unreleased += bytes;
        if self.unreleased >= UNRELEASED_BYTES_MAX {
            self.release();
        }
    }

    /// Drops the file's pages from memory. Later accesses read them from disk again.
    pub fn release(&mut self) {
        self.unreleased = 0;
        if let Some(release) = &self.release {
            release();
        }
    }
}

impl From<Bytes> for Content {
    /// Wraps bytes that stay in memory.
    fn from(bytes: Bytes) -> Self {
        Self {
            bytes,
            release: None,
            unreleased: 0,
            prefetch: None,
            pager: None,
        }
    }
}

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Content {{ {} bytes }}", self.bytes.len())
    }
}

/// A failed file system operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{operation} {path}: {message}")]
pub struct DiskError {
    /// The name of the operation, such as `open`, `write` or `sync`.
    pub operation: &'static str,
    /// The file or directory, relative to the data directory.
    pub path: String,
    /// The error category, for callers that handle specific failures.
    pub kind: DiskErrorKind,
    /// The underlying error message.
    pub message: String,
}

/// The categories of disk errors that callers handle differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// The file or directory does not exist.
    NotFound,
    /// No space is left.
    Full,
    /// The file system or file cannot be written.
    ReadOnly,
    /// Another process has locked the file.
    Locked,
    /// Any other IO error.
    Failed,
}
