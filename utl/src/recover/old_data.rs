//! The old data of a member that becomes a new cluster: kept, and put back if the recovery did not end.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quorate_core::checkpoint::{DATABASE, DIRECTORY, snap};

use crate::failure::Failure;
use crate::files::segments;

/// What the directory is called that holds the old data.
const DIRECTORY_PREFIX: &str = "before-recovery";

/// A file in that directory that exists until the recovery has finished, and names the WAL
/// directory. Without it, a later run with the wrong `--wal-dir` would see no WAL, and put the old
/// database back over the new one.
const UNFINISHED_MARKER: &str = "unfinished";

/// Where old data go.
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
            wal: data.join(wal_dir), // An absolute path stays as it is.
            archive: data.join(format!("{DIRECTORY_PREFIX}-{now}")),
            data,
        }
    }

    pub(super) fn archive(&self) -> &Path {
        &self.archive
    }

    /// When the log was last written to, for people.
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

    /// How long the old image is.
    pub(super) fn checkpoint_bytes(&self) -> u64 {
        let checkpoint = self.archive.join(DATABASE);
        std::fs::metadata(checkpoint).map_or(0, |checkpoint| checkpoint.len())
    }

    /// Keeps the old data, and leaves an image without a log.
    pub(super) fn preserve(&self) -> Result<(), Failure> {
        let failed = |error: io::Error| {
            Failure::general(format!(
                "cannot move the old data to {}: {error}",
                self.archive.display()
            ))
        };
        self.move_to_archive().map_err(failed)
    }

    /// Links every file into its new directory before it removes any.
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
        // Oldest first, so that an interruption never leaves a WAL that lacks its newest entries.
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

    /// Records that the new data is complete, so that the old data is never put back.
    pub(super) fn finish(&self) -> Result<(), Failure> {
        let marker = self.archive.join(UNFINISHED_MARKER);
        let removed = std::fs::remove_file(&marker).and_then(|()| sync(&self.archive));
        removed.map_err(|error| Failure::general(format!("remove {}: {error}", marker.display())))
    }

    /// Puts back what a recovery that did not end has left aside. Says whether there was one.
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
            return Ok(false); // The new WAL is in place, so that recovery finished.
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

    /// Where the old segments go: with the old data or, since a hard link cannot cross mounts,
    /// into a subdirectory of the WAL directory.
    fn archived_wal_dirs(&self) -> [PathBuf; 2] {
        let name = self.archive.file_name().unwrap_or_default();
        [self.archive.join("member/wal"), self.wal.join(name)]
    }
}

/// The database and snapshot files in `directory`. Other files belong to the operator.
fn database_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = directory.read_dir()?.map(|entry| Ok(entry?.path()));
    let mut files = paths.collect::<io::Result<Vec<PathBuf>>>()?;
    files.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name == "db" || snap::is_file_name(&name)
    });
    Ok(files)
}

/// Durably hard-links `files` into `directory`, which is created.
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
