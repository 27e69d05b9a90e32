//! Keeps hard links to a member's old data files while `recover` runs. If the recovery is
//! interrupted, the old data can be restored from these links.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quorate_core::files::checkpoint::{DATABASE, DIRECTORY, snap};

use crate::failure::Failure;
use crate::files::segments;

/// The name prefix of the archive, a subdirectory of the data directory that holds the old data.
const DIRECTORY_PREFIX: &str = "before-recovery";

/// The name of the marker file for an unfinished recovery. The marker is stored in the directory
/// that archives the old data. It contains the WAL directory's path, and is removed when the
/// recovery finishes.
///
/// The `recover` command rolls back an interrupted recovery by overwriting the new database with
/// the old one. A missing WAL alone must not trigger that rollback, because a run with the wrong
/// `--wal-dir` also finds no WAL.
const UNFINISHED_MARKER: &str = "unfinished";

/// The paths of a member's data directory, its WAL directory, and the archive directory in which
/// `recover` keeps the old contents of both.
#[derive(Debug)]
pub(super) struct OldData {
    data: PathBuf,
    wal: PathBuf,
    archive: PathBuf,
}

impl OldData {
    pub(super) fn new(data: PathBuf, wal_dir: &str) -> Self {
        let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        Self {
            wal: data.join(wal_dir), // `join` keeps an absolute `--wal-dir` as it is.
            archive: data.join(format!("{DIRECTORY_PREFIX}-{now}")),
            data,
        }
    }

    pub(super) fn archive(&self) -> &Path {
        &self.archive
    }

    /// Formats the WAL's last modification time for the operator.
    pub(super) fn wal_written_at(&self) -> String {
        let files = segments(&self.wal).unwrap_or_default();
        let times = files.iter().filter_map(|file| {
            let modified = file.metadata().ok()?.modified().ok()?;
            jiff::Timestamp::try_from(modified).ok()
        });
        let latest = times.max();
        latest.map_or_else(
            || "at an unknown time".to_owned(),
            |time| format!("at {}", time.strftime("%Y-%m-%d %H:%M:%S UTC")),
        )
    }

    /// Returns the size of the old checkpoint (`db` file) in the archive directory, or 0 if that
    /// file is missing.
    pub(super) fn checkpoint_bytes(&self) -> u64 {
        let checkpoint = self.archive.join(DATABASE);
        std::fs::metadata(checkpoint).map_or(0, |checkpoint| checkpoint.len())
    }

    /// Moves the member's existing data to the archive directory. `member/snap/db` is archived too,
    /// but is not removed from the data directory. Afterward, the data directory has no WAL.
    pub(super) fn preserve(&self) -> Result<(), Failure> {
        let failed = |error: io::Error| {
            Failure::general(format!(
                "cannot move the old data to {}: {error}",
                self.archive.display()
            ))
        };
        self.move_to_archive().map_err(failed)
    }

    /// Hard-links every file into the archive directory before removing any original, so that a
    /// crash loses nothing.
    fn move_to_archive(&self) -> io::Result<()> {
        let snap = self.data.join(DIRECTORY);
        let (mut snap_files, segments) = (database_files(&snap)?, segments(&self.wal)?);
        let [in_data, in_wal] = self.archived_wal_dirs();
        let linked = link_into(&snap_files, &self.archive.join(DIRECTORY))
            .and_then(|()| self.mark_unfinished())
            .and_then(|()| {
                link_into(&segments, &in_data).or_else(|_| link_into(&segments, &in_wal))
            })
            .and_then(|()| {
                [&self.archive, &self.data, &self.wal]
                    .into_iter()
                    .try_for_each(|it| sync(it))
            });
        linked.inspect_err(|_| drop(self.remove()))?;
        // Remove the segments from oldest to newest. If the removal is interrupted, any remaining
        // part of the WAL still has the newest entries.
        for segment in &segments {
            std::fs::remove_file(segment)?;
            sync(&self.wal)?;
        }
        snap_files.retain(|file| *file != self.data.join(DATABASE));
        snap_files.iter().try_for_each(std::fs::remove_file)
    }

    fn mark_unfinished(&self) -> io::Result<()> {
        let marker = self.archive.join(UNFINISHED_MARKER);
        std::fs::write(&marker, self.wal.as_os_str().as_encoded_bytes())?;
        sync(&marker)
    }

    fn is_unfinished(&self) -> bool {
        let recorded = std::fs::read(self.archive.join(UNFINISHED_MARKER));
        recorded.is_ok_and(|recorded| recorded == self.wal.as_os_str().as_encoded_bytes())
    }

    /// Marks the recovery as finished by removing [`UNFINISHED_MARKER`], so that later runs never
    /// roll it back.
    pub(super) fn finish(&self) -> Result<(), Failure> {
        let marker = self.archive.join(UNFINISHED_MARKER);
        let removed = std::fs::remove_file(&marker).and_then(|()| sync(&self.archive));
        removed.map_err(|error| Failure::general(format!("remove {}: {error}", marker.display())))
    }

    /// Restores the old data if the latest recovery was interrupted. Returns whether it did so.
    pub(super) fn roll_back(&self) -> Result<bool, Failure> {
        let entries = std::fs::read_dir(&self.data).map_err(Failure::general)?;
        let names = entries.flatten().map(|entry| entry.file_name());
        let latest = names
            .filter(|name| name.to_string_lossy().starts_with(DIRECTORY_PREFIX))
            .max();
        let Some(latest) = latest else {
            return Ok(false);
        };
        let interrupted = Self {
            archive: self.data.join(latest),
            data: self.data.clone(),
            wal: self.wal.clone(),
        };
        if !interrupted.is_unfinished() {
            return Ok(false);
        }
        interrupted.restore().map_err(|error| {
            let archive = interrupted.archive.display();
            Failure::general(format!(
                "cannot restore the old data from {archive}: {error}"
            ))
        })
    }

    fn restore(&self) -> io::Result<bool> {
        let [in_data, in_wal] = self.archived_wal_dirs();
        let kept = [segments(&in_data)?, segments(&in_wal)?].concat();
        let Some(newest) = kept.last() else {
            return Ok(false);
        };
        let present = segments(&self.wal)?;
        if present.is_empty() {
            let snap = self.data.join(DIRECTORY);
            for file in database_files(&self.archive.join(DIRECTORY))? {
                link_back(&file, &snap)?;
            }
        } else if !present.iter().any(|file| is_same_file(file, newest)) {
            return Ok(false); // A new WAL exists, so the recovery finished.
        }
        for segment in kept.iter().rev() {
            link_back(segment, &self.wal)?;
        }
        self.remove()?;
        Ok(true)
    }

    fn remove(&self) -> io::Result<()> {
        let [_, in_wal] = self.archived_wal_dirs();
        if in_wal.exists() {
            std::fs::remove_dir_all(in_wal)?;
        }
        if self.archive.exists() {
            std::fs::remove_dir_all(&self.archive)?;
        }
        sync(&self.data)
    }

    /// Returns the two directories that can hold the archived WAL segments. The first is inside the
    /// archive directory. The second is inside the WAL directory, and is used if the WAL is on a
    /// separate mount, because hard links cannot cross mounts.
    fn archived_wal_dirs(&self) -> [PathBuf; 2] {
        let name = self.archive.file_name().unwrap_or_default();
        [self.archive.join("member/wal"), self.wal.join(name)]
    }
}

/// Returns the `db` and `.snap` files in `directory`. Any other file in that directory does not
/// belong to the member, so recovery leaves it alone.
fn database_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = directory.read_dir()?.map(|entry| Ok(entry?.path()));
    let mut files = paths.collect::<io::Result<Vec<PathBuf>>>()?;
    files.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name == "db" || snap::is_file_name(&name)
    });
    Ok(files)
}

/// Creates `directory`, hard-links `files` into it, and fsyncs it and its parent.
fn link_into(files: &[PathBuf], directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    for file in files {
        std::fs::hard_link(file, directory.join(file.file_name().unwrap_or_default()))?;
    }
    sync(directory)?;
    sync(directory.parent().unwrap_or(directory))
}

/// Durably hard-links `file` into `directory`, replacing another file of that name.
fn link_back(file: &Path, directory: &Path) -> io::Result<()> {
    let target = directory.join(file.file_name().unwrap_or_default());
    if !is_same_file(file, &target) {
        if target.exists() {
            std::fs::remove_file(&target)?;
        }
        std::fs::hard_link(file, target)?;
    }
    sync(directory)
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
    inode(one).is_some_and(|one| inode(other) == Some(one))
}

fn sync(path: &Path) -> io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}
