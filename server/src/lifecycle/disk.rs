//! Opens and locks the data and WAL directories before recovery.

use std::path::{Path, PathBuf};

use quorate_core::files::{checkpoint, wal};
use quorate_core::machine::replica;
use quorate_core::maintenance::space::migration::check_migration_space;
use quorate_core::primitives::disk::{Disk as _, DiskError, DiskErrorKind};
use tracing::warn;

use super::start_error::StartError;
use crate::config::Config;
use crate::disk::MmapDisk;
use crate::vitals::Activity;

/// Opens the data directory. Every disk operation is recorded in `activity`.
pub(crate) fn open_disk(config: &Config, activity: Activity) -> Result<MmapDisk, StartError> {
    let to_start_error = |error: DiskError| StartError::DataDirectory {
        path: config.data_dir.clone(),
        error: match error.kind {
            DiskErrorKind::Locked => format!("already in use by another process ({error})"),
            _ => error.to_string(),
        },
    };
    let disk = MmapDisk::open(&config.data_dir).map_err(to_start_error)?;
    let mut disk = disk.with_activity(activity);
    if config.unsafe_no_fsync {
        warn!(
            "fsync is disabled (--unsafe-no-fsync): a power loss can lose acknowledged writes or \
             all data"
        );
        disk = disk.without_syncs();
    }
    let options = wal_options(config)?;
    check_migration_space(&disk, &options).map_err(|error| StartError::DataDirectory {
        path: config.data_dir.clone(),
        error: error.to_string(),
    })?;
    // The next steps need free disk space, so first remove the temporary files that a crash has
    // left.
    checkpoint::remove_temporary_files(&mut disk).map_err(to_start_error)?;
    replica::prepare(&mut disk).map_err(to_start_error)?;
    if let Some(path) = &config.dedicated_wal_dir {
        open_wal_directory(&mut disk, &options, config.repair.auto_rejoin).map_err(|error| {
            StartError::DataDirectory {
                path: config.data_dir.clone(),
                error: format!("--wal-dir {}: {error}", path.display()),
            }
        })?;
    }
    disk.pin_directories(&options.directory)
        .map_err(to_start_error)?;
    Ok(disk)
}

/// Creates and locks the directory that `--wal-dir` names.
fn open_wal_directory(
    disk: &mut MmapDisk,
    options: &wal::Options,
    auto_rejoin: bool,
) -> Result<(), String> {
    let has_wal = |options| wal::exists(disk, options).map_err(|error| error.to_string());
    let default = wal::Options::default();
    // Check that the WAL is not simply somewhere else. Otherwise, a mistyped `--wal-dir` or an
    // unmounted volume could make an existing member start with no data.
    if !has_wal(options)? {
        if has_wal(&default)? {
            return Err(format!(
                "the directory holds no WAL, but {} does; move the *.wal files to the --wal-dir \
                 directory, or omit the flag",
                disk.root().join(&default.directory).display()
            ));
        }
        if !auto_rejoin && has_checkpoint(disk) {
            return Err(format!(
                "the directory holds no WAL, but {} exists; check that the path is correct and \
                 that its volume is mounted",
                checkpoint::DATABASE
            ));
        }
    }
    if is_freshly_restored(&disk.root().join(&default.directory), options) {
        return Err(format!(
            "the directory holds the WAL from before the data directory was restored, which would \
             undo the restore; replace its *.wal files with those in {}",
            disk.root().join(&default.directory).display()
        ));
    }
    let directory = &options.directory;
    let opened = disk
        .make_directory(directory)
        .and_then(|()| disk.lock_wal_directory(directory));
    opened.map_err(|error| match error.kind {
        DiskErrorKind::Locked => {
            "already in use by another process; each member needs its own WAL directory".into()
        }
        _ => error.message,
    })
}

fn has_checkpoint(disk: &mut MmapDisk) -> bool {
    match disk.map(checkpoint::DATABASE) {
        Ok(file) => !checkpoint::is_placeholder(file.bytes()),
        Err(error) => error.kind != DiskErrorKind::NotFound,
    }
}

/// Returns whether the `default` WAL directory holds a WAL that a restore has written, and that WAL
/// is newer than the one in `dedicated` (`--wal-dir`). This happens if the restore was run without
/// `--wal-dir`.
///
/// A segment that a restore has written is recognized by its size: it is smaller than a regular
/// segment until a member opens it.
fn is_freshly_restored(default: &Path, dedicated: &wal::Options) -> bool {
    let newest = |directory: &Path| {
        let entries = directory.read_dir().into_iter().flatten().flatten();
        let segments = entries.filter(|it| it.path().extension().is_some_and(|it| it == "wal"));
        let files = segments.filter_map(|segment| segment.metadata().ok());
        files
            .filter_map(|file| Some((file.modified().ok()?, file.len())))
            .max()
    };
    let both = newest(default).zip(newest(Path::new(&dedicated.directory)));
    both.is_some_and(|((restored_at, length), (used_at, _))| {
        restored_at > used_at && length < dedicated.segment_bytes
    })
}

/// Returns the WAL options. The WAL is in the data directory unless `--wal-dir` is set.
pub(super) fn wal_options(config: &Config) -> Result<wal::Options, StartError> {
    let Some(directory) = &config.dedicated_wal_dir else {
        return Ok(wal::Options {
            segment_bytes: config.tuning.segment_bytes,
            ..wal::Options::default()
        });
    };
    // Rebuild the path from its components to remove any trailing slash.
    let absolute: PathBuf = std::path::absolute(directory)?.components().collect();
    let directory = absolute.to_str().ok_or_else(|| StartError::DataDirectory {
        path: absolute.clone(),
        error: "the path is not valid UTF-8".to_owned(),
    })?;
    Ok(wal::Options {
        directory: directory.to_owned(),
        segment_bytes: config.tuning.segment_bytes,
    })
}
