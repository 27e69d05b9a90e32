//! Size-based log rotation, with the same file names as lumberjack, the library that etcd uses.
//!
//! A background thread deletes and compresses rotated files. A line is never split between two
//! files. If rotation fails, the current file keeps growing, so no line is lost.
//!
//! ```text
//! etcd.log                               the current file
//! etcd-2026-11-23T22-43-05.978.log       rotated at that time (UTC unless `localtime` is set)
//! etcd-2026-11-23T20-01-44.120.log.gz    rotated and compressed
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, ToSpan, ZonedDateTime};

use super::Rotation;
use super::whole_lines::WholeLines;

/// The permissions of a newly created log file, unless a rotation creates it. A rotation copies the
/// permissions of the previous file.
const FILE_MODE: u32 = 0o600;
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const GZIP_SUFFIX: &str = ".gz";

/// A log file that is rotated when it reaches its size limit.
pub(super) struct RotatingFile {
    files: LogFileSet,
    file: WholeLines<File>,
    /// The size of the current file, in bytes.
    bytes: u64,
    /// Wakes the thread that deletes and compresses rotated files. The thread exits when this
    /// sender is dropped.
    cleanup_trigger: SyncSender<()>,
}

/// The log file's path and rotation policy, which together identify its rotated files. The writer
/// and the cleanup thread each hold a copy.
#[derive(Clone)]
struct LogFileSet {
    path: PathBuf,
    rotation: Rotation,
}

impl RotatingFile {
    /// Opens the file at `path` for appending, creating it if necessary, and starts the cleanup
    /// thread.
    pub(super) fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let files = LogFileSet {
            path: path.to_owned(),
            rotation,
        };
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(FILE_MODE)
            .open(path)?;
        let bytes = file.metadata()?.len();
        // One pending wakeup is enough, because each cleanup scans all files.
        let (cleanup_trigger, triggers) = sync_channel(1);
        let cleanup_files = files.clone();
        std::thread::Builder::new()
            .name("log-files".to_owned())
            .spawn(move || {
                while triggers.recv().is_ok() {
                    // Ignore errors, because the logger has nowhere to report its own failures. The
                    // next cleanup retries.
                    let _ = cleanup_files.clean_up(&cleanup_files.now());
                }
            })?;
        let _initial_cleanup = cleanup_trigger.try_send(());
        Ok(Self {
            files,
            file: WholeLines::new(file),
            bytes,
            cleanup_trigger,
        })
    }

    /// Appends a line, first rotating the file if the line would exceed the size limit.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes = line.len() as u64;
        if self.bytes > 0 && self.bytes + bytes > self.files.rotation.bytes_max {
            // If rotation fails, keep appending to the current file.
            let _ = self.rotate();
        }
        self.file.write(line)?;
        self.bytes += bytes;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let old = self.file.writer.metadata()?;
        let rotated = self.files.unused_rotated_path(self.files.now())?;
        match fs::rename(&self.files.path, &rotated) {
            // Another process has already moved or deleted the file.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        match create_like(&self.files.path, &old) {
            Ok(file) => self.file = WholeLines::new(file),
            Err(error) => {
                let _ = fs::rename(&rotated, &self.files.path);
                return Err(error);
            }
        }
        self.bytes = 0;
        // Wake the cleanup thread. If the channel is full, a cleanup is already pending, and it
        // will see the newly rotated file.
        let _ = self.cleanup_trigger.try_send(());
        Ok(())
    }
}

/// Creates an empty file with the same permissions as `other`. Also gives it the same owner, if the
/// process is allowed to change ownership.
fn create_like(path: &Path, other: &Metadata) -> io::Result<File> {
    let file = OpenOptions::new()
        .create(true)
        // Append mode keeps writes at the end of the file even if another process truncates it.
        .append(true)
        .mode(other.permissions().mode() & 0o777)
        .open(path)?;
    file.set_len(0)?;
    // Avoid a needless `fchown`, which is fatal under `SystemCallFilter=~@privileged`.
    let created = file.metadata()?;
    if (created.uid(), created.gid()) != (other.uid(), other.gid()) {
        let _ = std::os::unix::fs::fchown(&file, Some(other.uid()), Some(other.gid()));
    }
    Ok(file)
}

/// A log file that has been rotated, with the time parsed from its name.
#[derive(Debug)]
struct RotatedFile {
    time: DateTime,
    path: PathBuf,
    is_compressed: bool,
}

impl LogFileSet {
    fn now(&self) -> ZonedDateTime {
        let now = ZonedDateTime::now();
        if self.rotation.local_time {
            now
        } else {
            now.with_time_zone(TimeZone::UTC)
        }
    }

    fn directory(&self) -> &Path {
        match self.path.parent() {
            Some(directory) if !directory.as_os_str().is_empty() => directory,
            _ => Path::new("."),
        }
    }

    /// Returns the prefix and suffix around the timestamp in a rotated file's name.
    fn name_affixes(&self) -> (String, String) {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let dot = name.rfind('.').unwrap_or(name.len());
        (format!("{}-", &name[..dot]), name[dot..].to_owned())
    }

    /// Returns the path to rename the current log file to. The file name contains `time`. If that
    /// name is taken, `time` is advanced by one millisecond until the name is free.
    fn unused_rotated_path(&self, mut time: ZonedDateTime) -> io::Result<PathBuf> {
        let (prefix, suffix) = self.name_affixes();
        loop {
            let name = format!("{prefix}{}{suffix}", time.strftime(TIME_FORMAT));
            let path = self.directory().join(name);
            if !path.try_exists()? {
                return Ok(path);
            }
            time = time
                .checked_add(1.millisecond())
                .map_err(io::Error::other)?;
        }
    }

    /// Lists the rotated files, newest first.
    fn rotated_files(&self) -> io::Result<Vec<RotatedFile>> {
        let (prefix, suffix) = self.name_affixes();
        let mut rotated = Vec::new();
        for entry in fs::read_dir(self.directory())? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(rest) = name.to_str().and_then(|name| name.strip_prefix(&prefix)) else {
                continue;
            };
            let (rest, is_compressed) = match rest.strip_suffix(GZIP_SUFFIX) {
                Some(rest) => (rest, true),
                None => (rest, false),
            };
            let time = rest
                .strip_suffix(suffix.as_str())
                .and_then(|time| DateTime::strptime(TIME_FORMAT, time).ok());
            if let Some(time) = time
                && entry.file_type()?.is_file()
            {
                rotated.push(RotatedFile {
                    time,
                    path: entry.path(),
                    is_compressed,
                });
            }
        }
        rotated.sort_by_key(|rotated| std::cmp::Reverse(rotated.time));
        Ok(rotated)
    }

    /// Deletes rotated files that exceed the age or count limit, and compresses the rest if
    /// configured. Continues after a failure, and returns the first error.
    fn clean_up(&self, now: &ZonedDateTime) -> io::Result<()> {
        let Rotation {
            age_days_max,
            backups_max,
            compress,
            ..
        } = self.rotation;
        if age_days_max == 0 && backups_max == 0 && !compress {
            return Ok(());
        }
        let hours = i64::try_from(age_days_max.saturating_mul(24)).unwrap_or(i64::MAX);
        let oldest = (age_days_max > 0)
            .then(|| {
                now.datetime()
                    .checked_sub(SignedDuration::from_hours(hours.min(i64::from(u32::MAX))))
            })
            .and_then(Result::ok);
        let mut result = Ok(());
        let mut times = BTreeSet::new();
        for rotated in self.rotated_files()? {
            // Count the rotated files by their distinct timestamps. If a file's compression did not
            // finish, the file exists twice, with and without `.gz`, but must count only once.
            times.insert(rotated.time);
            let is_over_limit = backups_max > 0 && times.len() > backups_max;
            let is_too_old = oldest.is_some_and(|oldest| rotated.time < oldest);
            let done = if is_over_limit || is_too_old {
                fs::remove_file(&rotated.path)
            } else if compress && !rotated.is_compressed {
                compress_file(&rotated.path)
            } else {
                Ok(())
            };
            result = result.and(done);
        }
        result
    }
}

/// Replaces the file at `path` with a gzip-compressed copy, overwriting any partial output from an
/// earlier attempt.
fn compress_file(path: &Path) -> io::Result<()> {
    let mut target = path.as_os_str().to_owned();
    target.push(GZIP_SUFFIX);
    let mut source = File::open(path)?;
    let compressed = create_like(Path::new(&target), &source.metadata()?).and_then(|file| {
        let mut encoder = GzEncoder::new(file, Compression::default());
        io::copy(&mut source, &mut encoder)?;
        encoder.finish()?;
        Ok(())
    });
    match compressed {
        Ok(()) => fs::remove_file(path),
        Err(error) => {
            let _ = fs::remove_file(&target);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    const ROTATION: Rotation = Rotation {
        bytes_max: 10,
        age_days_max: 0,
        backups_max: 0,
        local_time: false,
        compress: false,
    };

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort_unstable();
        names
    }

    fn text(path: &Path) -> String {
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn every_line_is_in_one_file_and_no_file_grows_beyond_its_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("made/here/etcd.log");
        let mut file = RotatingFile::open(&path, ROTATION).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        let lines = ["12345\n", "123\n", "a\n", "longer than a file\n", "b\n"];
        for line in lines {
            file.write(line.as_bytes()).unwrap();
        }
        let files = file.files.clone();
        let mut rotated = files.rotated_files().unwrap();
        rotated.reverse();
        let mut texts: Vec<_> = rotated.iter().map(|rotated| text(&rotated.path)).collect();
        texts.push(text(&path));
        assert_eq!(
            texts,
            ["12345\n123\n", "a\n", "longer than a file\n", "b\n"]
        );
        // After another process truncates the file, as logrotate's `copytruncate` does, writes
        // continue at the new end.
        fs::write(&path, "").unwrap();
        file.write(b"c\n").unwrap();
        assert_eq!(text(&path), "c\n");
        drop(file);
        fs::write(&path, "b\n").unwrap();
        // Bytes written by a previous process count toward the size limit.
        let mut file = RotatingFile::open(&path, ROTATION).unwrap();
        file.write(b"12345678\n").unwrap();
        assert_eq!(files.rotated_files().unwrap().len(), 4);
        assert_eq!(text(&path), "12345678\n");
    }

    #[test]
    fn failed_rotation_keeps_appending_to_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("gone/log");
        let mut file = RotatingFile::open(&path, ROTATION).unwrap();
        file.write(b"12345678\n").unwrap();
        let moved = directory.path().join("aside");
        fs::rename(directory.path().join("gone"), &moved).unwrap();
        file.write(b"12345678\n").unwrap();
        assert_eq!(text(&moved.join("log")), "12345678\n12345678\n");
        fs::rename(&moved, directory.path().join("gone")).unwrap();
        file.write(b"1\n").unwrap();
        assert_eq!(text(&path), "1\n");
        // Rotation also works after an external tool such as logrotate has removed the file.
        fs::remove_file(&path).unwrap();
        file.write(b"12345678\n").unwrap();
        assert_eq!(text(&path), "12345678\n");
    }

    /// Creates a directory with a current file, three rotated files, and two unrelated files with
    /// similar names.
    fn directory_with_rotated_files(rotation: Rotation) -> (tempfile::TempDir, LogFileSet) {
        let directory = tempfile::tempdir().unwrap();
        for name in [
            "etcd.log",
            "etcd-2026-11-20T01-02-03.004.log.gz",
            "etcd-2026-11-21T01-02-03.004.log",
            "etcd-2026-11-22T01-02-03.004.log",
            "etcd-2026-11-22.log",
            "other-2026-11-20T01-02-03.004.log",
        ] {
            fs::write(directory.path().join(name), name).unwrap();
        }
        let files = LogFileSet {
            path: directory.path().join("etcd.log"),
            rotation,
        };
        (directory, files)
    }

    fn noon() -> ZonedDateTime {
        "2026-11-22T12:00:00+00:00[UTC]".parse().unwrap()
    }

    #[test]
    fn rotated_names_are_timestamped_and_unique() {
        let (directory, files) = directory_with_rotated_files(ROTATION);
        let taken: ZonedDateTime = "2026-11-21T01:02:03.0045+00:00[UTC]".parse().unwrap();
        assert_eq!(
            files.unused_rotated_path(taken).unwrap(),
            directory.path().join("etcd-2026-11-21T01-02-03.005.log")
        );
        for (path, want) in [("a/etcd", ("etcd-", "")), ("a/.log", ("-", ".log"))] {
            let files = LogFileSet {
                path: path.into(),
                ..files.clone()
            };
            assert_eq!(files.name_affixes(), (want.0.to_owned(), want.1.to_owned()));
        }
    }

    #[test]
    fn cleanup_without_limits_removes_nothing() {
        let (directory, files) = directory_with_rotated_files(ROTATION);
        let initial = names(directory.path());
        files.clean_up(&noon()).unwrap();
        assert_eq!(names(directory.path()), initial);
    }

    #[test]
    fn cleanup_removes_the_oldest_files_by_count_or_age() {
        let by_number = Rotation {
            backups_max: 2,
            ..ROTATION
        };
        let by_age = Rotation {
            age_days_max: 2,
            ..ROTATION
        };
        for rotation in [by_number, by_age] {
            let (directory, files) = directory_with_rotated_files(rotation);
            let mut want = names(directory.path());
            want.retain(|name| name != "etcd-2026-11-20T01-02-03.004.log.gz");
            files.clean_up(&noon()).unwrap();
            assert_eq!(names(directory.path()), want, "{rotation:?}");
        }
    }

    #[test]
    fn cleanup_compresses_files_and_overwrites_partial_archives() {
        let (directory, files) = directory_with_rotated_files(Rotation {
            compress: true,
            backups_max: 3,
            ..ROTATION
        });
        let name = "etcd-2026-11-22T01-02-03.004.log";
        let compressed = directory.path().join(format!("{name}.gz"));
        fs::write(&compressed, "half").unwrap();
        files.clean_up(&noon()).unwrap();
        let rotated = files.rotated_files().unwrap();
        assert!(
            rotated.len() == 3 && rotated.iter().all(|rotated| rotated.is_compressed),
            "{rotated:?}"
        );
        let mut decoded = String::new();
        flate2::read::GzDecoder::new(File::open(compressed).unwrap())
            .read_to_string(&mut decoded)
            .unwrap();
        assert_eq!(decoded, name);
    }
}
