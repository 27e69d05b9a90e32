//! The real disk: files that are written with positional writes and read through memory maps.
//!
//! This module owns how [`Disk`]'s promises are kept on Linux, and that one process has a data directory to itself.
//! It never knows what is in a file.
//!
//! ```text
//! <data directory>      flock by MmapDisk            excludes a second quorate
//!   member/snap/db      flock by MmapDisk, moved     excludes etcd, which waits for this lock before it looks at
//!                       along when it is replaced    anything else
//!   --wal-dir           flock by MmapDisk            excludes a second quorate
//!   member/wal/*.wal    OFD lock by each open file   excludes etcd, which fails on this lock
//! ```

mod directories;
mod mapped;
mod mappings;
pub(crate) mod sigbus;
pub(crate) mod space;
mod truncation;
mod zeros;

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use quorate_core::checkpoint;
use quorate_core::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile};

pub use self::mapped::Mapped;
use self::mappings::Mapping;
use self::zeros::WriteMode;
use crate::vitals::Activity;

/// The file that etcd locks first.
const DATABASE: &str = "member/snap/db";

/// etcd's mode: no other user reads a key.
const FILE_MODE: u32 = 0o600;

/// A data directory, held by this process. Clones are handles to the same one.
#[derive(Clone, Debug)]
pub struct MmapDisk {
    locks: Arc<DirectoryLocks>,
    /// Whether what is to survive a power cut is made to.
    fsync_enabled: bool,
    activity: Activity,
}

#[derive(Debug)]
struct DirectoryLocks {
    root: PathBuf,
    /// The lock on the directory itself; held until the last handle goes.
    directory: File,
    /// The lock on the WAL directory, if that is a separate one.
    wal_directory: OnceLock<File>,
    /// The lock on the database file, if there is one.
    database: Mutex<Option<File>>,
}

impl MmapDisk {
    /// Takes possession of a data directory, which is made if it is not there. Fails with [`DiskErrorKind::Locked`]
    /// while another quorate or an etcd has it.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, DiskError> {
        let root = root.into();
        directories::create_all(&root, true)
            .map_err(|error| failed("make directory", &root.to_string_lossy(), &error))?;
        let directory = File::open(&root).map_err(|error| failed("open", "", &error))?;
        flock_exclusive(&directory, root.to_string_lossy().as_ref())?;
        let database = match open_to_lock(&root.join(DATABASE)) {
            Ok(file) => {
                flock_exclusive(&file, DATABASE)?;
                Some(file)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(failed("open", DATABASE, &error)),
        };
        let locks = DirectoryLocks {
            root,
            directory,
            wal_directory: OnceLock::new(),
            database: Mutex::new(database),
        };
        Ok(Self {
            locks: Arc::new(locks),
            fsync_enabled: true,
            activity: Activity::default(),
        })
    }

    /// The same directory, whose files and names are left to the operating system: a power cut may take all of them.
    pub fn without_syncs(self) -> Self {
        Self {
            fsync_enabled: false,
            ..self
        }
    }

    /// The same directory, which notes there whenever it has done something.
    pub fn with_activity(self, activity: Activity) -> Self {
        Self { activity, ..self }
    }

    /// The directory.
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

    fn full_path(&self, path: &str) -> PathBuf {
        debug_assert!(
            path.starts_with('/') || path.split('/').all(|part| part != ".."),
            "{path} leads out of the data directory"
        );
        if path.is_empty() {
            self.locks.root.clone()
        } else {
            self.locks.root.join(path)
        }
    }

    /// Before a file becomes the database, takes etcd's lock on it; the old one's is given up afterwards.
    fn lock_new_database(&self, from: &str) -> Result<File, DiskError> {
        let file =
            open_to_lock(&self.full_path(from)).map_err(|error| failed("open", from, &error))?;
        flock_exclusive(&file, from)?;
        Ok(file)
    }
}

impl Disk for MmapDisk {
    type File = MmapFile;

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        let failed = |error: io::Error| failed("list", directory, &error);
        let entries = match self.full_path(directory).read_dir() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed)?,
        };
        let mut names = Vec::new();
        for entry in entries {
            // A name that is not UTF-8 is not one of ours.
            names.extend(entry.map_err(failed)?.file_name().into_string().ok());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        directories::create_all(&self.full_path(directory), self.fsync_enabled)
            .map_err(|error| failed("make directory", directory, &error))
    }

    fn create(&mut self, path: &str, length: u64) -> Result<MmapFile, DiskError> {
        let failed = |error: io::Error| failed("create", path, &error);
        let full_path = self.full_path(path);
        // A new file in the old one's place, since the old one may be mapped.
        match std::fs::remove_file(&full_path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(FILE_MODE)
            .open(&full_path)
            .map_err(failed)?;
        let mut file = MmapFile {
            write_mode: WriteMode::detect(&file),
            file,
            path: path.to_owned(),
            length: 0,
            zeros_from: 0,
            fsync_enabled: self.fsync_enabled,
            activity: self.activity.clone(),
        };
        if let Err(error) = file
            .lock()
            .and_then(|()| file.extend(length).map_err(failed))
        {
            // Not half a file in the way, least of all on a full disk. It matters little if this fails too.
            let _ = std::fs::remove_file(&full_path);
            return Err(error);
        }
        Ok(file)
    }

    fn open(&mut self, path: &str) -> Result<MmapFile, DiskError> {
        let failed = |error: io::Error| failed("open", path, &error);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.full_path(path))
            .map_err(failed)?;
        let length = file.metadata().map_err(failed)?.len();
        let file = MmapFile {
            write_mode: WriteMode::detect(&file),
            file,
            path: path.to_owned(),
            length,
            zeros_from: length,
            fsync_enabled: self.fsync_enabled,
            activity: self.activity.clone(),
        };
        self.activity.record();
        file.lock()?;
        Ok(file)
    }

    fn map(&mut self, path: &str) -> Result<Content, DiskError> {
        // Without the lock of a segment, which the log has.
        let mapped = open_to_lock(&self.full_path(path)).and_then(Mapped::with_gradual_close);
        let mapped = mapped.map_err(|error| failed("map", path, &error))?;
        Ok(mapped.into_content(|| {}))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let database = (to == DATABASE)
            .then(|| self.lock_new_database(from))
            .transpose()?;
        std::fs::rename(self.full_path(from), self.full_path(to))
            .map_err(|error| failed("rename", from, &error))?;
        if database.is_some() {
            let locks = self.locks.database.lock();
            let mut locks = locks.unwrap_or_else(PoisonError::into_inner);
            if let Some(replaced) = std::mem::replace(&mut *locks, database) {
                truncation::close_gradually(replaced);
            }
        }
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        let full_path = self.full_path(path);
        let removed = match std::fs::symlink_metadata(&full_path) {
            Ok(metadata) if metadata.is_dir() => std::fs::remove_dir(&full_path),
            Ok(_) => std::fs::remove_file(&full_path),
            Err(error) => Err(error),
        };
        removed.map_err(|error| failed("remove", path, &error))
    }

    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        if !self.fsync_enabled {
            return Ok(());
        }
        let synced = File::open(self.full_path(directory)).and_then(|file| file.sync_all());
        synced.map_err(|error| failed("sync", directory, &error))
    }

    fn wait_for_space(&mut self, retries: u32) -> bool {
        space::wait(retries)
    }
}

/// An open file of an [`MmapDisk`].
#[derive(Debug)]
pub struct MmapFile {
    file: File,
    /// Relative to the data directory, as it was opened; for messages.
    path: String,
    /// What the file system says, kept so that asking is free.
    length: u64,
    /// From here to the end nothing was written but zeros. No file has two handles that write.
    zeros_from: u64,
    write_mode: WriteMode,
    /// As those of the disk.
    fsync_enabled: bool,
    activity: Activity,
}

impl DiskFile for MmapFile {
    fn length(&self) -> u64 {
        self.length
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        if self.length == 0 {
            return Ok(Bytes::new()); // There is no map of nothing.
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
        self.check_reserve(end)
            .and_then(|()| zeros::write(&self.file, offset, bytes, zeros))
            .map_err(|error| failed("write", &self.path, &error))?;
        self.length = self.length.max(end);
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

impl MmapFile {
    /// Makes the file longer with zeros.
    fn extend(&mut self, length: u64) -> io::Result<()> {
        let zeros = self.length..length;
        self.write_mode.extend(&self.file, zeros, &self.activity)?;
        self.length = length;
        Ok(())
    }

    /// Keeps a checkpoint or snapshot that grows to `end` from filling the disk. Small ones are
    /// exempt: they take little, and writing one may free whole segments.
    fn check_reserve(&self, end: u64) -> io::Result<()> {
        let reserve = space::CHECKPOINT_RESERVE_BYTES;
        if end > self.length.max(reserve / 8) && self.path.starts_with(checkpoint::DIRECTORY) {
            return space::check(&self.file, end - self.length, reserve);
        }
        Ok(())
    }

    /// Takes etcd's lock on a segment of the log, which ends with the file.
    fn lock(&self) -> Result<(), DiskError> {
        // A new segment is created under a temporary name, and keeps its lock when it is renamed.
        if ![".wal", "/0.tmp", "/1.tmp"]
            .iter()
            .any(|end| self.path.ends_with(end))
        {
            return Ok(());
        }
        match lock_segment(&self.file) {
            Ok(()) => Ok(()),
            Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) => {
                Err(locked_error(&self.path))
            }
            Err(error) => Err(failed("lock", &self.path, &error)),
        }
    }
}

/// Opens a file for the sake of its lock. NFSv4 gives an exclusive one only with the right to write; a file that no
/// user may write is locked as it is, since every other file system does that.
fn open_to_lock(path: &Path) -> io::Result<File> {
    match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => File::open(path),
        opened => opened,
    }
}

/// `flock`, as etcd takes it on the database.
fn flock_exclusive(file: &File, path: &str) -> Result<(), DiskError> {
    match file.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(locked_error(path)),
        Err(TryLockError::Error(error)) => Err(failed("lock", path, &error)),
    }
}

/// An open-file-description lock, as etcd takes it on segments. It is independent of `flock`.
#[cfg(target_os = "linux")]
fn lock_segment(file: &File) -> io::Result<()> {
    // SAFETY: All zeros is a valid `flock`: it holds nothing but numbers.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    // SAFETY: The descriptor is open as long as `file` is, and `lock` outlives the call, which only reads it.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(not(target_os = "linux"))]
fn lock_segment(file: &File) -> io::Result<()> {
    file.try_lock().map_err(io::Error::from)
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
