//! File helpers for all commands: locking with a timeout, memory mapping, path resolution, and
//! error messages in Go's wording.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::files::checkpoint::DATABASE;
use quorate_core::files::wal;
use quorate_core::maintenance::repair::rejoin::{JOURNAL, Journal};
use quorate_core::primitives::disk::{DiskError, DiskErrorKind};
use quorate_core::primitives::repair::Cause;
use quorate_etcd_cli::cobra::Arguments;
use quorate_etcd_cli::go::os_error;
use quorate_server::disk::{Mapped, MmapDisk};

use crate::failure::Failure;

/// The interval between attempts to take a file lock, the same as in bbolt.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the `--timeout` for file locks, or `None` to wait indefinitely.
pub(crate) fn timeout(arguments: &Arguments) -> Option<Duration> {
    Some(arguments.duration("timeout")).filter(|timeout| !timeout.is_zero())
}

/// Checks that `path` exists, and otherwise fails with the message of Go's `os.Stat`.
pub(crate) fn stat(path: &str) -> Result<(), Failure> {
    let failed = |error| Failure::general(format!("stat {path}: {}", os_error(&error)));
    std::fs::metadata(path).map(drop).map_err(failed)
}

/// Waits for a shared lock on a database file, and returns its memory-mapped contents.
pub(crate) fn read_database(path: &str, timeout: Option<Duration>) -> Result<Bytes, Failure> {
    map_database(path, timeout).map(|(_, mapped)| mapped.bytes())
}

/// Waits for a shared lock on a database file, and returns both the open file and its memory map.
pub(crate) fn map_database(
    path: &str,
    timeout: Option<Duration>,
) -> Result<(File, Mapped), Failure> {
    let failed = |error: io::Error| Failure::general(format!("open {path}: {}", os_error(&error)));
    let file = File::open(path).map_err(failed)?;
    poll_until(timeout, || match file.try_lock_shared() {
        Ok(()) => Some(Ok(())),
        Err(TryLockError::WouldBlock) => None,
        Err(TryLockError::Error(error)) => Some(Err(failed(error))),
    })
    .unwrap_or_else(|| Err(timed_out(path)))?;
    // Closing `file` releases the lock, but the memory map stays safe to read: nothing writes to a
    // saved snapshot, and a member changes only the stamp of its database file in place.
    let mapped = Mapped::new(&file).map_err(failed)?;
    Ok((file, mapped))
}

/// Locks a data directory, waiting for other processes to release it. Fails if the directory has no
/// `member/snap/db`.
pub(crate) fn lock_data_dir(
    directory: &str,
    timeout: Option<Duration>,
) -> Result<MmapDisk, Failure> {
    stat(&database_path(directory))?;
    lock_directory(directory, timeout)
}

/// Locks a directory regardless of its contents, waiting for other processes to release it.
pub(crate) fn lock_directory(
    directory: &str,
    timeout: Option<Duration>,
) -> Result<MmapDisk, Failure> {
    let root = if directory.is_empty() { "." } else { directory };
    poll_until(timeout, || match MmapDisk::open(root) {
        Err(DiskError {
            kind: DiskErrorKind::Locked,
            ..
        }) => None,
        opened => Some(opened.map_err(Failure::general)),
    })
    .unwrap_or_else(|| Err(timed_out(directory)))
}

/// Returns the reason why the member in `directory` has stopped using its data, if it has.
pub(crate) fn abandonment(directory: &Path) -> Option<Cause> {
    let bytes = std::fs::read(directory.join(JOURNAL)).ok()?;
    Some(Journal::from_bytes(&bytes).cause().clone())
}

/// Returns a warning if the data in `directory` is known to differ from its cluster's. No checksum
/// shows that.
pub(crate) fn divergence(directory: &Path) -> Option<String> {
    let cause = abandonment(directory)?;
    matches!(cause, Cause::Diverged(_) | Cause::Conflict(_))
        .then(|| format!("all data in {}: {cause}", directory.display()))
}

/// Returns the path of a data directory's `member/snap/db`, as etcdutl prints it.
pub(crate) fn database_path(directory: &str) -> String {
    Path::new(directory).join(DATABASE).display().to_string()
}

/// Returns the WAL options for a `--wal-dir` value. An empty value selects the default directory.
pub(crate) fn wal_options(given: &str) -> Result<wal::Options, Failure> {
    if given.is_empty() {
        return Ok(wal::Options::default());
    }
    let absolute = resolve(given)?;
    let directory = absolute.to_str().ok_or_else(|| {
        Failure::general(format!("wal-dir {absolute:?}: the path is not valid UTF-8"))
    })?;
    Ok(wal::Options {
        directory: directory.to_owned(),
        ..wal::Options::default()
    })
}

/// Returns the absolute path without symbolic links, `.`, `..` or a trailing slash. The path need
/// not exist.
pub(crate) fn resolve(given: &str) -> Result<PathBuf, Failure> {
    let absolute = std::path::absolute(given);
    let absolute = absolute.map_err(|error| Failure::general(format!("{given:?}: {error}")))?;
    let mut resolved = PathBuf::new();
    for component in absolute.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    Ok(resolved)
}

/// Returns the WAL segments in `directory`, oldest first. A missing directory has none.
pub(crate) fn segments(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match directory.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut segments = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<PathBuf>>>()?;
    segments.retain(|path| is_segment(path));
    segments.sort_unstable();
    Ok(segments)
}

/// Whether the file is named like a WAL segment: `<sequence>-<index>.wal`, in 16 hex digits each.
fn is_segment(path: &Path) -> bool {
    let is_number = |text: &str| text.len() == 16 && u64::from_str_radix(text, 16).is_ok();
    let name = path.file_name().and_then(|name| name.to_str());
    let numbers = name.and_then(|name| name.strip_suffix(".wal")?.split_once('-'));
    numbers.is_some_and(|(sequence, index)| is_number(sequence) && is_number(index))
}

fn timed_out(path: &str) -> Failure {
    Failure::general(format!(
        "failed to open database: timeout: another process, probably a running member, holds the \
         lock on {path:?}"
    ))
}

/// Calls `attempt` repeatedly until it returns a value or `timeout` expires.
fn poll_until<T>(timeout: Option<Duration>, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let started = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return Some(value);
        }
        if timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
            return None;
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
}
