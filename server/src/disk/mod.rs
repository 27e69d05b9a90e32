//! The real [`Disk`]: files are written with positional writes and read through memory maps.
//!
//! This module implements the guarantees of [`Disk`]. It never interprets file contents.
//! These file locks give one process exclusive use of a data directory:
//!
//! - [`MmapDisk`] holds an `flock` on the data directory and on `--wal-dir`, which excludes a
//!   second Quorate process.
//! - [`MmapDisk`] holds an `flock` on `member/snap/db`, and takes it again when that file is
//!   replaced. This excludes etcd, which waits for this lock before it reads anything else.
//! - Each open WAL segment holds an open file description (OFD) lock, or an `flock` if the kernel
//!   has no OFD locks. etcd makes the same choice, and fails if it finds a segment locked.
//!
//! Locks do not stop `mv`, `rm` or `cp`. A member therefore writes only to the directories that it
//! opened (`handles`), and changes nothing once its data has been replaced (`ownership`).

mod directories;
mod handles;
mod mapped;
mod mappings;
mod ownership;
mod pager;
mod quota;
pub(crate) mod reserve;
pub(crate) mod sigbus;
mod truncation;
mod uncached;
mod zeros;

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_core::primitives::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile};
use rustix::fs::OFlags;

use self::handles::{Handles, Location};
pub use self::mapped::Mapped;
use self::mappings::Mapping;
use self::ownership::{Database, LastWalWrite, OwnFiles};
use self::quota::Quota;
pub(crate) use self::truncation::truncate_gradually;
use self::zeros::WriteMode;
use crate::host::{lock, platform};
use crate::vitals::Activity;

/// A data directory that this process has locked. Clones share the directory and its locks.
#[derive(Clone, Debug)]
pub struct MmapDisk {
    locks: Arc<DirectoryLocks>,
    /// Whether files and directories are fsynced. False with `--unsafe-no-fsync`.
    fsync_enabled: bool,
    activity: Activity,
}

#[derive(Debug)]
struct DirectoryLocks {
    root: PathBuf,
    /// The lock on the data directory, held until the last clone of the disk is dropped.
    directory: File,
    /// The lock on the WAL directory. Set only if `--wal-dir` names a directory other than the data
    /// directory.
    wal_directory: OnceLock<File>,
    /// The member's files, with the lock on `member/snap/db`. Changing one of their names or a
    /// directory holds this mutex, so that no other thread mistakes that for a restore.
    files: Mutex<OwnFiles>,
    last_wal_write: Arc<LastWalWrite>,
    handles: Arc<Handles>,
    /// One for each of the member's volumes.
    quotas: OnceLock<Vec<Arc<Quota>>>,
}

impl Drop for DirectoryLocks {
    /// Closing is not enough: a child process shares the locks from its `fork` until its `exec`, so
    /// an embedded member could fail to restart while its host runs a command.
    fn drop(&mut self) {
        let database = &lock(&self.files).database;
        let files = database
            .iter()
            .map(|it| &it.file)
            .chain(self.wal_directory.get());
        for file in files.chain([&self.directory]) {
            let _ = file.unlock();
        }
    }
}

impl MmapDisk {
    /// Opens and locks a data directory, creating it if necessary. Fails with
    /// [`DiskErrorKind::Locked`] if another quorate or etcd process is using it.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, DiskError> {
        let root = root.into();
        directories::create_all(&root, true)
            .map_err(|error| failed("make directory", &root.to_string_lossy(), &error))?;
        let directory = File::open(&root).map_err(|error| failed("open", "", &error))?;
        flock_exclusive(&directory, root.to_string_lossy().as_ref())?;
        let handles = Handles::default();
        let mut files = OwnFiles::default();
        files.database = match handles.locate(root.join(DATABASE)).open_to_lock() {
            Ok(file) => {
                flock_exclusive(&file, DATABASE)?;
                Some(Database::new(file))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(failed("open", DATABASE, &error)),
        };
        let locks = DirectoryLocks {
            root,
            directory,
            wal_directory: OnceLock::new(),
            files: Mutex::new(files),
            last_wal_write: Arc::default(),
            handles: Arc::new(handles),
            quotas: OnceLock::new(),
        };
        Ok(Self {
            locks: Arc::new(locks),
            fsync_enabled: true,
            activity: Activity::default(),
        })
    }

    /// Disables fsync for files and directories. A power loss can then lose any file or directory.
    pub(crate) fn without_syncs(self) -> Self {
        Self {
            fsync_enabled: false,
            ..self
        }
    }

    /// Makes this disk increment the counter `activity` whenever it makes progress. The counter
    /// shows whether a slow startup is still advancing or is stuck.
    pub(crate) fn with_activity(self, activity: Activity) -> Self {
        Self { activity, ..self }
    }

    /// Returns the path of the data directory.
    pub fn root(&self) -> &Path {
        &self.locks.root
    }

    /// Locks the directory that `--wal-dir` names, so that two members cannot share it.
    pub(crate) fn lock_wal_directory(&self, path: &str) -> Result<(), DiskError> {
        let failed = |error: io::Error| failed("open", path, &error);
        let directory = File::open(self.full_path(path)).map_err(failed)?;
        let id = |file: &File| {
            file.metadata()
                .map(|it| (it.dev(), it.ino()))
                .map_err(failed)
        };
        if id(&directory)? != id(&self.locks.directory)? {
            flock_exclusive(&directory, path)?;
            self.locks.wal_directory.get_or_init(|| directory);
        }
        Ok(())
    }

    /// Confines all further operations to the directories that are at the member's paths now.
    pub(crate) fn pin_directories(&mut self, wal_directory: &str) -> Result<(), DiskError> {
        self.make_directory(wal_directory)?;
        for path in ["", "member", checkpoint::DIRECTORY, wal_directory] {
            let opened = self.locks.handles.open(self.full_path(path));
            opened.map_err(|error| failed("open", path, &error))?;
        }
        let paths = [checkpoint::DIRECTORY, wal_directory].map(|it| self.full_path(it));
        let is_shared = self.is_one_volume(checkpoint::DIRECTORY, wal_directory);
        let volumes = paths.chunks(if is_shared { 2 } else { 1 });
        let quotas = volumes.map(|it| Arc::new(Quota::new(&self.locks.handles, it.to_vec())));
        self.locks.quotas.get_or_init(|| quotas.collect());
        Ok(())
    }

    fn quota(&self, directory: &str) -> Option<&Arc<Quota>> {
        let (path, quotas) = (self.full_path(directory), self.locks.quotas.get()?);
        quotas.iter().find(|it| it.directories.contains(&path))
    }

    fn quota_of_file(&self, path: &str) -> Option<Arc<Quota>> {
        let (directory, _) = path.rsplit_once('/')?;
        self.quota(directory).cloned()
    }

    fn locate(&self, path: &str) -> Location {
        self.locks.handles.locate(self.full_path(path))
    }

    fn full_path(&self, path: &str) -> PathBuf {
        debug_assert!(
            path.starts_with('/') || path.split('/').all(|part| part != ".."),
            "{path} escapes the data directory"
        );
        if path.is_empty() {
            self.locks.root.clone()
        } else {
            self.locks.root.join(path)
        }
    }

    /// Creates or replaces a file, and calls `extend` to give it its length.
    fn create_with(
        &self,
        path: &str,
        extend: impl FnOnce(&mut MmapFile) -> io::Result<()>,
    ) -> Result<MmapFile, DiskError> {
        let failed = |error: io::Error| failed("create", path, &error);
        self.check_ownership()?;
        let location = self.locate(path);
        // Unlink any existing file instead of truncating it, because it may still be mapped.
        match location.remove_file() {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        let quota = self.quota_of_file(path);
        let file = Quota::observe(quota.as_deref(), || location.open(flags)).map_err(failed)?;
        let mut file = self.wrap(file, path).map_err(failed)?;
        if let Err(error) = file.lock().and_then(|()| extend(&mut file).map_err(failed)) {
            // Try to remove the new file. If the disk ran out of space, the partly allocated file
            // would otherwise keep the disk full.
            let _ = location.remove_file();
            return Err(error);
        }
        Ok(file)
    }

    fn wrap(&self, file: File, path: &str) -> io::Result<MmapFile> {
        let metadata = file.metadata()?;
        // A new segment has a temporary name, and stays open when it is renamed.
        let is_segment = [".wal", "/0.tmp", "/1.tmp"]
            .iter()
            .any(|it| path.ends_with(it));
        lock(&self.locks.files).update(path, &self.locate(path));
        Ok(MmapFile {
            write_mode: WriteMode::detect(&file),
            file,
            path: path.to_owned(),
            quota: self.quota_of_file(path),
            length: metadata.len(),
            zeros_from: metadata.len(),
            segment: is_segment.then(|| (metadata.ino(), Arc::clone(&self.locks.last_wal_write))),
            fsync_enabled: self.fsync_enabled,
            activity: self.activity.clone(),
        })
    }

    /// Takes an exclusive `flock` on the file at path `from`, which is about to be renamed over the
    /// database file. etcd locks its database file in the same way. After the rename, the caller
    /// releases the lock on the old database file.
    fn lock_new_database(&self, from: &str) -> Result<Database, DiskError> {
        let file = self
            .locate(from)
            .open_to_lock()
            .map_err(|error| failed("open", from, &error))?;
        flock_exclusive(&file, from)?;
        Ok(Database::new(file))
    }
}

impl Disk for MmapDisk {
    type File = MmapFile;

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        match self.locate(directory).list() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            names => names.map_err(|error| failed("list", directory, &error)),
        }
    }

    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        self.check_ownership()?;
        let (handles, path) = (&self.locks.handles, self.full_path(directory));
        let _files = lock(&self.locks.files);
        let made = match handles.is_empty() {
            true => directories::create_all(&path, self.fsync_enabled),
            false => handles.recreate(&path, self.fsync_enabled),
        };
        made.map_err(|error| failed("make directory", directory, &error))
    }

    fn create(&mut self, path: &str, length: u64) -> Result<MmapFile, DiskError> {
        self.create_with(path, |file| file.extend(length))
    }

    fn allocate(&mut self, path: &str, length: u64) -> Result<MmapFile, DiskError> {
        self.create_with(path, |file| {
            let reserve = || file.write_mode.reserve(&file.file, length);
            if !Quota::observe(file.quota.as_deref(), reserve)? {
                return file.extend(length);
            }
            file.length = length;
            Ok(())
        })
    }

    fn free_bytes(&self, directory: &str) -> Option<u64> {
        let hidden = self.quota(directory).and_then(|it| it.free_bytes());
        let directory = self.locate(directory).open(OFlags::RDONLY).ok()?;
        let reported = reserve::available(platform::volume_stats(directory)?)?;
        Some(reported.min(hidden.unwrap_or(u64::MAX)))
    }

    fn probe_free_space(&self) {
        let quotas = self.locks.quotas.get().into_iter().flatten();
        quotas.for_each(|it| it.refresh());
    }

    fn is_one_volume(&self, directory: &str, other: &str) -> bool {
        let device = |path| self.locate(path).stat().map(|it| it.st_dev).ok();
        device(directory) == device(other)
    }

    fn file_bytes(&self, path: &str) -> Option<u64> {
        self.locate(path).stat().ok()?.st_size.try_into().ok()
    }

    fn check_ownership(&self) -> Result<(), DiskError> {
        let locks = &self.locks;
        if locks.handles.is_empty() {
            return Ok(());
        }
        let mut files = lock(&locks.files);
        let check_files = |()| {
            files.check(
                |path| self.locate(path),
                || locks.handles.is_any_moved(),
                &locks.last_wal_write,
                Instant::now(),
            )
        };
        let checked = locks.handles.check().and_then(check_files);
        checked.map_err(|reason| failed("write", "member", &io::Error::other(reason)))
    }

    fn open(&mut self, path: &str) -> Result<MmapFile, DiskError> {
        let failed = |error: io::Error| failed("open", path, &error);
        let file = self.locate(path).open(OFlags::RDWR).map_err(failed)?;
        let file = self.wrap(file, path).map_err(failed)?;
        self.activity.record();
        file.lock()?;
        Ok(file)
    }

    fn map(&mut self, path: &str) -> Result<Content, DiskError> {
        // Do not call `Self::open` here. If `path` is a WAL segment, `Self::open` would try to lock
        // the file, and the WAL already holds that lock.
        let mapped = self
            .locate(path)
            .open_to_lock()
            .and_then(Mapped::with_gradual_close);
        let mapped = mapped.map_err(|error| failed("map", path, &error))?;
        Ok(mapped.into_content(|| {}))
    }

    fn read_uncached(
        &mut self,
        path: &str,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, DiskError> {
        let file = platform::open_uncached(|flags| self.locate(path).open(flags))
            .map_err(|error| failed("open", path, &error))?;
        uncached::read(&file, offset, length).map_err(|error| failed("read", path, &error))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.check_ownership()?;
        let database = (to == DATABASE)
            .then(|| self.lock_new_database(from))
            .transpose()?;
        let (source, target) = (self.locate(from), self.locate(to));
        let mut files = lock(&self.locks.files);
        source
            .rename(&target)
            .map_err(|error| failed("rename", from, &error))?;
        files.update(from, &source);
        files.update(to, &target);
        // A file that is set aside must not stay open, or deleting it would free no space.
        if (database.is_some() || from == DATABASE)
            && let Some(replaced) = std::mem::replace(&mut files.database, database)
        {
            truncation::close_gradually(replaced.file);
        }
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        self.check_ownership()?;
        let location = self.locate(path);
        let removed = location.remove();
        lock(&self.locks.files).update(path, &location);
        removed.map_err(|error| failed("remove", path, &error))
    }

    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        if !self.fsync_enabled {
            return Ok(());
        }
        let synced = self
            .locate(directory)
            .open(OFlags::RDONLY)
            .and_then(|file| file.sync_all());
        synced.map_err(|error| failed("sync", directory, &error))
    }

    fn wait_for_space(&mut self, retries: u32) -> bool {
        reserve::wait(retries)
    }
}

/// An open file of an [`MmapDisk`].
#[derive(Debug)]
pub struct MmapFile {
    file: File,
    /// The path that the file was opened with, relative to the data directory. Used in error
    /// messages.
    path: String,
    /// The file's length in bytes, cached to avoid system calls.
    length: u64,
    /// The offset from which the file contains only zeros, up to its end. This field stays accurate
    /// because each file is written through only one handle.
    zeros_from: u64,
    write_mode: WriteMode,
    quota: Option<Arc<Quota>>,
    /// For a WAL segment, its inode number and the record of its writes.
    segment: Option<(u64, Arc<LastWalWrite>)>,
    /// Whether `sync` calls fsync. Copied from the [`MmapDisk`].
    fsync_enabled: bool,
    activity: Activity,
}

impl DiskFile for MmapFile {
    fn length(&self) -> u64 {
        self.length
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        if self.length == 0 {
            return Ok(Bytes::new()); // An empty file cannot be mapped.
        }
        let map = Mapping::new(&self.file).map_err(|error| failed("map", &self.path, &error))?;
        Ok(Bytes::from_owner(map))
    }

    fn content(&self) -> Result<Content, DiskError> {
        let mapped = Mapped::new(&self.file).map_err(|error| failed("map", &self.path, &error))?;
        let activity = self.activity.clone();
        Ok(mapped.into_content(move || activity.record()))
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let (end, zeros) = (offset + bytes.len() as u64, self.zeros_from..self.length);
        self.zeros_from = self.zeros_from.max(end);
        let write = || zeros::write(&self.file, offset, bytes, zeros.clone());
        self.check_reserve(end)
            .and_then(|()| Quota::observe(self.quota.as_deref(), write))
            .map_err(|error| failed("write", &self.path, &error))?;
        self.length = self.length.max(end);
        if let Some((inode, last_write)) = &self.segment {
            last_write.record(*inode, offset, bytes);
        }
        Ok(())
    }

    fn truncate(&mut self, length: u64) -> Result<(), DiskError> {
        let changed = if length > self.length {
            self.extend(length)
        } else {
            self.file.set_len(length)
        };
        changed.map_err(|error| failed("truncate", &self.path, &error))?;
        self.length = length;
        self.zeros_from = self.zeros_from.min(length);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        if !self.fsync_enabled {
            return Ok(());
        }
        self.file
            .sync_data()
            .map_err(|error| failed("sync", &self.path, &error))
    }
}

impl Drop for MmapFile {
    /// A mapping or a child process would otherwise keep the lock.
    fn drop(&mut self) {
        let _ = platform::unlock_segment(&self.file);
    }
}

impl MmapFile {
    /// Extends the file to `length` with zeros.
    fn extend(&mut self, length: u64) -> io::Result<()> {
        let zeros = self.length..length;
        let mode = self.write_mode;
        if let Some(quota) = &self.quota
            && mode == WriteMode::CopyOnWrite
            && !zeros.is_empty()
        {
            quota.probe_for_segment();
        }
        let extend = || mode.extend(&self.file, zeros.clone(), &self.activity);
        Quota::observe(self.quota.as_deref(), extend)?;
        self.length = length;
        Ok(())
    }

    /// Fails if growing a checkpoint or snapshot file to `end` bytes would use the free space that
    /// is reserved for the WAL. A small file is allowed to use that space. It needs little, and
    /// finishing a checkpoint can free space, because old WAL segments can then be deleted.
    fn check_reserve(&self, end: u64) -> io::Result<()> {
        let reserve = reserve::CHECKPOINT_RESERVE_BYTES;
        if end > self.length.max(reserve / 4) && self.path.starts_with(checkpoint::DIRECTORY) {
            return reserve::check(&self.file, end - self.length, reserve);
        }
        Ok(())
    }

    /// If the file is a WAL segment, takes the same lock on it that etcd does. Closing the file
    /// releases the lock.
    fn lock(&self) -> Result<(), DiskError> {
        if self.segment.is_none() {
            return Ok(());
        }
        match platform::lock_segment(&self.file) {
            Ok(()) => Ok(()),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::PermissionDenied
                ) =>
            {
                Err(locked_error(&self.path))
            }
            Err(error) => Err(failed("lock", &self.path, &error)),
        }
    }
}

/// Takes an exclusive `flock` without blocking. etcd uses the same kind of lock on the database.
fn flock_exclusive(file: &File, path: &str) -> Result<(), DiskError> {
    match file.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(locked_error(path)),
        Err(TryLockError::Error(error)) => Err(failed("lock", path, &error)),
    }
}

fn locked_error(path: &str) -> DiskError {
    DiskError {
        operation: "lock",
        path: path.to_owned(),
        kind: DiskErrorKind::Locked,
        message:
            "another process holds the lock; check whether etcd or quorate is already running \
                  on this data directory"
                .to_owned(),
    }
}

fn failed(operation: &'static str, path: &str, error: &io::Error) -> DiskError {
    let kind = match error.kind() {
        ErrorKind::NotFound => DiskErrorKind::NotFound,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DiskErrorKind::Full,
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => DiskErrorKind::ReadOnly,
        _ => DiskErrorKind::Failed,
    };
    DiskError {
        operation,
        path: path.to_owned(),
        kind,
        message: error.to_string(),
    }
}

#[cfg(test)]
mod tests;
