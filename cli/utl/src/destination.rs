//! The data and WAL directories that a restore writes.
//!
//! Either may exist already, as a mount point or a symbolic link, so a restore neither renames nor
//! removes a directory that it did not create.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use quorate_core::files::checkpoint::DIRECTORY;
use quorate_core::files::wal;
use quorate_core::maintenance::offline::WAL_STAGING;
use quorate_etcd_cli::cobra::Arguments;

use crate::failure::Failure;
use crate::{files, log};

/// The size of the WAL segment that a restore writes. It is small because it holds only a few
/// records. The member extends the segment when it starts.
const SEGMENT_BYTES: u64 = 64 << 10;

/// The directory that `mkfs` creates at the root of a volume. A restore ignores it when checking
/// that the destination is empty.
const LOST_AND_FOUND: &str = "lost+found";

/// The data and WAL directories that a restore writes to. Both were empty or missing at the start.
pub(crate) struct Destination {
    pub(crate) data: PathBuf,
    wal: PathBuf,
    options: wal::Options,
    /// The directories that did not exist before the restore, including parent directories. They
    /// are removed again if the restore fails.
    missing: Vec<PathBuf>,
}

impl Destination {
    /// Resolves `--data-dir` and `--wal-dir`. Fails if either directory already holds data.
    pub(crate) fn from_arguments(arguments: &Arguments) -> Result<Self, Failure> {
        let given_data = match arguments.text("data-dir") {
            "" => format!("{}.etcd", arguments.text("name")),
            given => given.to_owned(),
        };
        let given_wal = arguments.text("wal-dir");
        let options = for_new_wal(files::wal_options(given_wal)?);
        let data = files::resolve(&given_data)?;
        let (snap, wal) = (data.join(DIRECTORY), data.join(&options.directory));
        if !is_vacant(&data, &[&snap, &wal]) {
            return Err(Failure::general(format!(
                "data-dir {given_data:?} not empty or could not be read"
            )));
        }
        if !is_vacant(&wal, &[&snap]) {
            return Err(Failure::general(format!("wal-dir {given_wal:?} exists")));
        }
        let missing = snap.ancestors().chain(wal.ancestors());
        let missing = missing.filter(|path| path.symlink_metadata().is_err());
        let mut missing: Vec<PathBuf> = missing.map(Path::to_owned).collect();
        missing.sort_unstable_by(|one, other| other.cmp(one)); // Children before parents.
        Ok(Self {
            data,
            wal,
            options,
            missing,
        })
    }

    pub(crate) fn wal_options(&self) -> wal::Options {
        self.options.clone()
    }

    /// Returns the log fields that etcdutl prints when it restores the snapshot `file`: the paths
    /// of that file and of the destination directories.
    pub(crate) fn log_fields(&self, file: &str) -> Vec<(&'static str, String)> {
        let path = |path: &Path| log::json_string(path.display().to_string());
        vec![
            ("path", log::json_string(file)),
            ("wal-dir", path(&self.wal)),
            ("data-dir", path(&self.data)),
            ("snap-dir", path(&self.data.join(DIRECTORY))),
        ]
    }

    /// Removes the files and directories that a failed restore created. Errors are ignored, so that
    /// the caller can report the original failure.
    pub(crate) fn clean_up(&self) {
        let _ = std::fs::remove_dir_all(self.wal.join(WAL_STAGING));
        let segments = files::segments(&self.wal).into_iter().flatten();
        let snap = self.data.join(DIRECTORY).read_dir().into_iter().flatten();
        for file in segments.chain(snap.flatten().map(|entry| entry.path())) {
            let _ = std::fs::remove_file(file);
        }
        for directory in &self.missing {
            let _ = std::fs::remove_dir(directory);
        }
    }
}

/// Returns `options` with a small WAL segment size. The WAL of a newly restored or recovered member
/// holds only a few records.
pub(crate) fn for_new_wal(options: wal::Options) -> wal::Options {
    wal::Options {
        segment_bytes: SEGMENT_BYTES,
        ..options
    }
}

/// Returns whether a restore is allowed to write to `directory`. The directory must either not
/// exist, or contain nothing except:
///
/// - `lost+found`.
/// - Subdirectories that are listed in `expected`, or are ancestors of a path in `expected`. These
///   subdirectories must themselves pass this check.
fn is_vacant(directory: &Path, expected: &[&Path]) -> bool {
    if directory.symlink_metadata().is_err() {
        return true;
    }
    directory.read_dir().is_ok_and(|mut entries| {
        entries.all(|entry| {
            let Ok(path) = entry.map(|entry| entry.path()) else {
                return false;
            };
            let is_expected = expected.iter().any(|target| target.starts_with(&path));
            path.file_name() == Some(OsStr::new(LOST_AND_FOUND))
                || (is_expected && is_vacant(&path, expected))
        })
    })
}
