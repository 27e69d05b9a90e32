//! Directory handles, through which a member reaches its files.
//!
//! Operators and tools move, delete and restore the directories of a running member. A path can
//! then lead to restored data, which the member must never change.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use rustix::fs::{self, AtFlags, Mode, OFlags, Stat};
use rustix::io::Errno;
use tracing::warn;

use super::directories;

/// The same file mode as etcd's, which keeps other users from reading the data.
const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);

/// The directories that a member has opened. Offline tools open none, and use paths.
#[derive(Debug, Default)]
pub(super) struct Handles(RwLock<BTreeMap<PathBuf, Arc<Handle>>>);

#[derive(Debug)]
struct Handle {
    path: PathBuf,
    /// The path without symbolic links, as it was when the directory was opened.
    resolved: PathBuf,
    directory: File,
    is_move_logged: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    AtPath,
    Moved,
    Deleted,
}

/// A file's name relative to an open directory, or else its path.
#[derive(Debug)]
pub(super) struct Location {
    handle: Option<Arc<Handle>>,
    name: PathBuf,
}

impl Handles {
    /// Makes `path` refer to the directory that is there now, wherever it is moved.
    pub(super) fn open(&self, path: PathBuf) -> io::Result<()> {
        let handle = Arc::new(Handle {
            directory: File::open(&path)?,
            resolved: path.canonicalize().unwrap_or_else(|_| path.clone()),
            path,
            is_move_logged: AtomicBool::new(false),
        });
        let mut handles = self.0.write().unwrap_or_else(PoisonError::into_inner);
        handles.insert(handle.path.clone(), handle);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    pub(super) fn locate(&self, path: PathBuf) -> Location {
        let relative = |handle: Arc<Handle>| {
            Some(Location {
                name: Path::new(".").join(path.strip_prefix(&handle.path).ok()?),
                handle: Some(handle),
            })
        };
        let candidates = self.all().into_iter().filter_map(relative);
        let nearest = candidates.min_by_key(|it| it.name.components().count());
        nearest.unwrap_or(Location {
            handle: None,
            name: path,
        })
    }

    /// Fails if a directory has been deleted, and its path no longer belongs to the member.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut is_any_moved = false;
        for handle in self.all() {
            let (status, path) = (handle.status(), handle.path.display());
            if status == Status::Deleted && (is_any_moved || handle.path.exists()) {
                return Err(format!("another program has replaced {path}"));
            }
            is_any_moved |= status == Status::Moved;
            if status == Status::Moved && !handle.is_move_logged.swap(true, Ordering::Relaxed) {
                warn!(
                    %path,
                    "a directory was moved while in use; writes go to the moved directory, but the \
                     next start uses this path"
                );
            }
        }
        Ok(())
    }

    /// Returns whether a directory is no longer at its path, but still exists.
    pub(super) fn is_any_moved(&self) -> bool {
        self.all().iter().any(|it| it.status() == Status::Moved)
    }

    /// Creates the directory at `path` and its parents again, if they were deleted.
    pub(super) fn recreate(&self, path: &Path, fsync: bool) -> io::Result<()> {
        for handle in self.all() {
            if !path.starts_with(&handle.path) || handle.status() != Status::Deleted {
                continue;
            }
            // Unlike at startup, the link's target is known to be deleted, and not just unmounted.
            let is_dangling = |it: &Path| it.is_symlink() && !it.exists();
            if handle
                .path
                .components()
                .as_path()
                .ancestors()
                .any(is_dangling)
            {
                directories::create_all(&handle.resolved, fsync)?;
            }
            directories::create_all(&handle.path, fsync)?;
            self.open(handle.path.clone())?;
        }
        Ok(())
    }

    /// Returns the handles, parents first. No lock stays held, because a disk can hang.
    fn all(&self) -> Vec<Arc<Handle>> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .cloned()
            .collect()
    }
}

impl Handle {
    fn status(&self) -> Status {
        let own = match self.directory.metadata() {
            Ok(own) => own,
            Err(error) if error.kind() == ErrorKind::StaleNetworkFileHandle => {
                return Status::Deleted;
            }
            // The next operation reports a failing disk.
            Err(_) => return Status::AtPath,
        };
        let is_own = |it: Metadata| (it.dev(), it.ino()) == (own.dev(), own.ino());
        match own.nlink() {
            _ if self.path.metadata().is_ok_and(is_own) => Status::AtPath,
            0 => Status::Deleted,
            _ => Status::Moved,
        }
    }
}

impl Location {
    pub(super) fn open(&self, flags: OFlags) -> io::Result<File> {
        let open = || fs::openat(self.base(), &self.name, flags | OFlags::CLOEXEC, FILE_MODE);
        Ok(rustix::io::retry_on_intr(open)?.into())
    }

    /// Opens a file in order to lock it. Tries read-write access first, because NFSv4 grants an
    /// exclusive lock only on a writable descriptor. Read-only access is enough elsewhere.
    pub(super) fn open_to_lock(&self) -> io::Result<File> {
        match self.open(OFlags::RDWR) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => self.open(OFlags::RDONLY),
            opened => opened,
        }
    }

    pub(super) fn stat(&self) -> io::Result<Stat> {
        Ok(fs::statat(self.base(), &self.name, AtFlags::empty())?)
    }

    /// Returns the sorted names in this directory. Quorate creates only names in UTF-8.
    pub(super) fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::Dir::new(self.open(OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            let entry = entry?;
            let name = entry.file_name().to_str().ok();
            names.extend(
                name.filter(|it| !matches!(*it, "." | ".."))
                    .map(str::to_owned),
            );
        }
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn rename(&self, to: &Self) -> io::Result<()> {
        Ok(fs::renameat(self.base(), &self.name, to.base(), &to.name)?)
    }

    pub(super) fn remove_file(&self) -> io::Result<()> {
        Ok(fs::unlinkat(self.base(), &self.name, AtFlags::empty())?)
    }

    /// Removes a file or an empty directory.
    pub(super) fn remove(&self) -> io::Result<()> {
        match fs::unlinkat(self.base(), &self.name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTDIR) => self.remove_file(),
            removed => Ok(removed?),
        }
    }

    fn base(&self) -> BorrowedFd<'_> {
        self.handle
            .as_ref()
            .map_or(fs::CWD, |it| it.directory.as_fd())
    }
}
