//! Files as commands find them: Go's words for what the system refuses, waiting for locks, a backup and its digest.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::checkpoint::DATABASE;
use quorate_core::disk::{DiskError, DiskErrorKind};
use quorate_core::wal;
use quorate_etcd_cli::cobra::Arguments;
use quorate_server::disk::{Mapped, MmapDisk};

use crate::failure::Failure;

/// How often a lock is tried, as bbolt does.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// `--timeout`; none for no limit.
pub(crate) fn timeout(arguments: &Arguments) -> Option<Duration> {
    Some(arguments.duration("timeout")).filter(|timeout| !timeout.is_zero())
}

/// What the system said, as Go says it.
pub(crate) fn go_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(letters).collect()
}

/// Fails as Go's `os.Stat` does if there is nothing of that name.
pub(crate) fn stat(path: &str) -> Result<(), Failure> {
    match std::fs::metadata(path) {
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::general(format!(
            "stat {path}: {}",
            go_error_text(&error)
        ))),
    }
}

/// All of a file, once no process changes it.
pub(crate) fn read_database(path: &str, timeout: Option<Duration>) -> Result<Bytes, Failure> {
    map_database(path, timeout).map(|(_, mapped)| mapped.bytes())
}

/// The same, to be read in pieces.
pub(crate) fn map_database(
    path: &str,
    timeout: Option<Duration>,
) -> Result<(File, Mapped), Failure> {
    let failed =
        |error: io::Error| Failure::general(format!("open {path}: {}", go_error_text(&error)));
    let file = File::open(path).map_err(failed)?;
    poll_until(timeout, || match file.try_lock_shared() {
        Ok(()) => Some(Ok(())),
        Err(TryLockError::WouldBlock) => None,
        Err(TryLockError::Error(error)) => Some(Err(failed(error))),
    })
    .unwrap_or_else(|| Err(timed_out(path)))?;
    // The lock goes with the file, as the map does: a backup has no writer, and a member replaces its file.
    let mapped = Mapped::new(&file).map_err(failed)?;
    Ok((file, mapped))
}

/// Takes a data directory that has an image, once no process works on it.
pub(crate) fn lock_data_dir(
    directory: &str,
    timeout: Option<Duration>,
) -> Result<MmapDisk, Failure> {
    stat(&database_path(directory))?;
    lock_directory(directory, timeout)
}

/// Takes a data directory, whatever is in it, once no process works on it.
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

/// Where the image of a data directory is, as etcdutl names it.
pub(crate) fn database_path(directory: &str) -> String {
    Path::new(directory).join(DATABASE).display().to_string()
}

/// Where `--wal-dir` says that the log lies.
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

/// The absolute path without symbolic links, `.`, `..` or a trailing slash. It need not exist.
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

/// The WAL segments in `directory`, oldest first; none if it does not exist.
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

/// Asks until there is an answer, or time is up.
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
