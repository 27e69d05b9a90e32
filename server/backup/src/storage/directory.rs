//! A backup target in a local or network-mounted directory, with atomic writes by rename.
//!
//! An object is written to a temporary file in its final directory, fsynced, and renamed. A
//! temporary file that has not been modified for a day is treated as abandoned.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::BackupTargetError;
use crate::catalog::Timeline;
use crate::head::is_head;
use crate::marker::{self, Marker};
use crate::object::Object;

/// The file name suffix of uploads in progress.
const TEMP_SUFFIX: &str = ".part";

/// A temporary file that has not been modified for this long is treated as an abandoned upload, and
/// is deleted.
const STALE_UPLOAD_AGE: Duration = Duration::from_secs(24 * 3600);

/// The buffer size for streaming reads.
const READ_CHUNK_BYTES: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct DirectoryTarget {
    root: PathBuf,
}

/// An upload to a temporary file, which `finish` renames to the object's final path.
#[derive(Debug)]
pub(super) struct FileUpload {
    file: File,
    temp_path: PathBuf,
    path: PathBuf,
    is_finished: bool,
}

impl DirectoryTarget {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path and size of every file under `prefix`. Paths are relative to the root
    /// directory.
    pub(super) fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, BackupTargetError> {
        let mut files = Vec::new();
        self.walk(prefix, &mut |path, file| {
            files.push((path, file.len()));
            Ok(())
        })?;
        Ok(files)
    }

    fn walk(
        &self,
        prefix: &str,
        visit: &mut impl FnMut(String, std::fs::Metadata) -> Result<(), BackupTargetError>,
    ) -> Result<(), BackupTargetError> {
        let mut pending = vec![prefix.to_owned()];
        while let Some(directory) = pending.pop() {
            let path = self.root.join(&directory);
            let failed = |error: &io::Error| target_error("list", &path, error);
            let entries = match std::fs::read_dir(&path) {
                Ok(entries) => entries,
                // A cluster's directory is created only when its first object is stored, so skip a
                // missing subdirectory. If the root directory (the empty path) is missing, that is
                // an error.
                Err(error) if error.kind() == ErrorKind::NotFound && !directory.is_empty() => {
                    continue;
                }
                Err(_) if directory != prefix && is_foreign(&directory) => continue,
                Err(error) => return Err(failed(&error)),
            };
            for entry in entries {
                let entry = entry.map_err(|error| failed(&error))?;
                let name = entry.file_name();
                let Some(name) = name.to_str() else { continue };
                let path = match directory.as_str() {
                    "" => name.to_owned(),
                    directory => format!("{directory}/{name}"),
                };
                // `metadata` follows symlinks. A symlink cycle cannot cause an endless walk,
                // because `may_hold_objects` limits the depth.
                match std::fs::metadata(entry.path()) {
                    Ok(file) if !file.is_dir() => visit(path, file)?,
                    Ok(_) if may_hold_objects(&path) => pending.push(path),
                    Ok(_) => {}
                    // Another member may have deleted or renamed the file since it was listed.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(_) if is_foreign(&path) => {}
                    Err(error) => return Err(failed(&error)),
                }
            }
        }
        Ok(())
    }

    pub(super) fn contains(&self, path: &str) -> Result<bool, BackupTargetError> {
        let path = self.root.join(path);
        let exists = path.try_exists();
        exists.map_err(|error| target_error("read", &path, &error))
    }

    pub(super) fn start_upload(&self, path: &str) -> Result<FileUpload, BackupTargetError> {
        static UPLOADS: AtomicU64 = AtomicU64::new(0);
        let path = self.root.join(path);
        let directory = path
            .parent()
            .expect("an object path has a parent directory");
        create_durably(directory).map_err(|error| target_error("make", directory, &error))?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        // Retry if the temporary file's name is taken. Another member might be writing the same
        // object, and members in different containers can have the same process ID.
        loop {
            let (pid, number) = (std::process::id(), UPLOADS.fetch_add(1, Ordering::Relaxed));
            let mut temp_path = path.clone().into_os_string();
            temp_path.push(format!(".{pid}-{number}{TEMP_SUFFIX}"));
            let temp_path = PathBuf::from(temp_path);
            match options.open(&temp_path) {
                Ok(file) => {
                    return Ok(FileUpload {
                        file,
                        temp_path,
                        path,
                        is_finished: false,
                    });
                }
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(target_error("write", &path, &error)),
            }
        }
    }

    pub(super) fn read(&self, path: &str) -> Result<Bytes, BackupTargetError> {
        let path = self.root.join(path);
        let content = std::fs::read(&path);
        content
            .map(Bytes::from)
            .map_err(|error| target_error("read", &path, &error))
    }

    pub(super) fn fetch<E: From<BackupTargetError>>(
        &self,
        path: &str,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let path = self.root.join(path);
        let failed = |error: io::Error| target_error("read", &path, &error);
        let mut file = File::open(&path).map_err(failed)?;
        let mut chunk = vec![0; READ_CHUNK_BYTES];
        loop {
            match file.read(&mut chunk).map_err(failed)? {
                0 => return Ok(()),
                read => on_chunk(&chunk[..read])?,
            }
        }
    }

    pub(super) fn remove(&self, path: &str) -> Result<(), BackupTargetError> {
        let path = self.root.join(path);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(target_error("remove", &path, &error));
            }
            _ => {}
        }
        // Remove the parent directory if this was its last object. The call fails harmlessly
        // otherwise.
        if let Some(directory) = path.parent() {
            let _ = std::fs::remove_dir(directory);
        }
        Ok(())
    }

    pub(super) fn remove_stale_uploads(&self, prefix: &str) -> Result<(), BackupTargetError> {
        self.walk(prefix, &mut |path, file| {
            let age = file.modified().ok().and_then(|at| at.elapsed().ok());
            if is_temp_file(&path) && age.is_some_and(|age| age > STALE_UPLOAD_AGE) {
                self.remove(&path)?;
            }
            Ok(())
        })
    }
}

impl FileUpload {
    /// Writes and fsyncs one chunk. Flushing a whole snapshot at once would stall other users of
    /// the disk, such as the WAL.
    pub(super) fn write(&mut self, content: &[u8]) -> Result<(), BackupTargetError> {
        let written = self.file.write_all(content);
        let synced = written.and_then(|()| self.file.sync_data());
        synced.map_err(|error| target_error("write", &self.path, &error))
    }

    pub(super) fn finish(mut self) -> Result<(), BackupTargetError> {
        let directory = self
            .path
            .parent()
            .expect("an object path has a parent directory");
        let finished = self
            .file
            .sync_all()
            .and_then(|()| std::fs::rename(&self.temp_path, &self.path))
            .and_then(|()| File::open(directory)?.sync_all());
        finished.map_err(|error| target_error("write", &self.path, &error))?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for FileUpload {
    fn drop(&mut self) {
        if !self.is_finished {
            // The deletion can fail, for example on a broken disk. Ignore the error, because a
            // later call to `remove_stale_uploads` deletes the file.
            let _ = std::fs::remove_file(&self.temp_path);
        }
    }
}

/// Creates a directory and any missing ancestors. Syncs the parent of each new directory, so that
/// the new directories survive a power loss.
fn create_durably(directory: &Path) -> io::Result<()> {
    let ancestors = directory.ancestors();
    let missing = ancestors.take_while(|it| !it.as_os_str().is_empty() && !it.exists());
    let missing: Vec<_> = missing.collect();
    std::fs::create_dir_all(directory)?;
    for created in missing {
        File::open(created.join(".."))?.sync_all()?;
    }
    Ok(())
}

/// Returns whether `directory` has the form `<cluster ID>` or `<cluster ID>/<name>`. Other
/// directories, such as `lost+found`, are never opened.
fn may_hold_objects(directory: &str) -> bool {
    let mut names = directory.split('/');
    let cluster = names.next().unwrap_or_default();
    u64::from_str_radix(cluster, 16).is_ok() && names.count() <= 1
}

/// Returns whether `path` is unrelated to backups, so that errors on it can be ignored.
fn is_foreign(path: &str) -> bool {
    match path.split('/').collect::<Vec<_>>()[..] {
        [cluster] => cluster.len() != 16 || !may_hold_objects(path),
        [_, name] => {
            ![crate::head::DIRECTORY, marker::DIRECTORY].contains(&name)
                && Timeline::start_time(path).is_none()
        }
        _ => !is_object(path),
    }
}

fn is_object(path: &str) -> bool {
    is_head(path) || Object::parse(path, 0).is_some() || Marker::parse(path).is_some()
}

/// Returns whether `path` names the temporary file of an object upload.
fn is_temp_file(path: &str) -> bool {
    let name = path.strip_suffix(TEMP_SUFFIX);
    name.and_then(|name| name.rsplit_once('.'))
        .is_some_and(|(object, suffix)| {
            is_object(object) && suffix.chars().all(|it| it.is_ascii_digit() || it == '-')
        })
}

fn target_error(operation: &'static str, path: &Path, error: &io::Error) -> BackupTargetError {
    BackupTargetError {
        operation,
        path: path.display().to_string(),
        problem: error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_is_visible_only_after_its_upload_finishes() {
        let directory = tempfile::tempdir().unwrap();
        let target = DirectoryTarget::new(directory.path().join("new"));
        assert!(
            target.list("").is_err(),
            "listing a missing root directory must fail"
        );
        let mut upload = target.start_upload("7/a/object").unwrap();
        upload.write(b"half").unwrap();
        let names = |target: &DirectoryTarget| -> Vec<String> {
            let listed = target.list("7").unwrap();
            listed.into_iter().map(|(path, _)| path).collect()
        };
        assert!(
            names(&target)
                .iter()
                .all(|name| name.ends_with(TEMP_SUFFIX))
        );
        drop(upload);
        assert_eq!(names(&target), [""; 0]);
        let mut upload = target.start_upload("7/a/object").unwrap();
        upload.write(b"all").unwrap();
        upload.finish().unwrap();
        assert_eq!(names(&target), ["7/a/object"]);
        assert_eq!(&target.read("7/a/object").unwrap()[..], b"all");
        target.remove_stale_uploads("7").unwrap();
        target.remove("7/a/object").unwrap();
        target.remove("7/a/object").unwrap();
        assert!(!directory.path().join("new/7/a").exists());
    }

    const SEGMENT: &str =
        "0000000000000007/20260101T000000.000Z-1/log-1-2-r3-20260101T000000.000Z.pb";

    fn put(target: &DirectoryTarget, path: &str) -> Result<(), BackupTargetError> {
        let mut upload = target.start_upload(path)?;
        upload.write(b"content")?;
        upload.finish()
    }

    #[test]
    fn foreign_files_are_neither_an_error_nor_removed() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("real");
        let foreign = [
            "lost+found/file",
            "0000000000000007/download.part",
            "0000000000000007/20260101T000000.000Z-1/notes.1.part",
        ];
        let abandoned = format!("{SEGMENT}.12.part");
        for path in foreign.into_iter().chain([abandoned.as_str()]) {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            let file = File::create(path).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        let link = |to: &str, at: PathBuf| std::os::unix::fs::symlink(to, at).unwrap();
        link("loop", root.join("loop"));
        link(".", root.join("0000000000000007/cycle"));
        link("real", directory.path().join("link"));

        let target = DirectoryTarget::new(directory.path().join("link/"));
        put(&target, SEGMENT).unwrap();
        let listed = target.list("").unwrap();
        assert!(listed.contains(&(SEGMENT.to_owned(), 7)), "{listed:?}");
        assert!(!listed.iter().any(|(path, _)| path.starts_with("lost")));
        target.remove_stale_uploads("0000000000000007").unwrap();
        target.remove(SEGMENT).unwrap();
        assert!(foreign.iter().all(|path| root.join(path).exists()));
        assert!(!root.join(abandoned).exists());
    }

    #[test]
    fn a_failed_rename_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let object = directory.path().join(SEGMENT);
        std::fs::create_dir_all(&object).unwrap();
        put(&DirectoryTarget::new(directory.path().into()), SEGMENT).unwrap_err();
        let files = std::fs::read_dir(object.parent().unwrap());
        assert_eq!(files.unwrap().count(), 1);
    }

    #[test]
    fn two_writers_of_one_object_do_not_share_a_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let target = DirectoryTarget::new(directory.path().into());
        let mut slow = target.start_upload(SEGMENT).unwrap();
        put(&target, SEGMENT).unwrap();
        slow.write(b"half").unwrap();
        drop(slow);
        assert_eq!(&target.read(SEGMENT).unwrap()[..], b"content");
    }
}
