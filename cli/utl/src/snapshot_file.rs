//! Loads a file from `snapshot save`, for the commands that also read automatic backups.

use std::path::Path;
use std::sync::Arc;

use quorate_core::disk::Content;
use quorate_core::lease;
use quorate_core::offline::Replay;
use quorate_etcd_cli::cobra::Arguments;

use crate::changes::note;
use crate::failure::Failure;
use crate::files;
use crate::restore::{DIGEST_BYTES, SECTOR_BYTES, check_digest};

/// Returns whether the first argument names a file, which no backup target is.
pub(crate) fn is_given(arguments: &Arguments) -> bool {
    Path::new(&arguments.positional[0]).is_file()
}

/// Fails for a file without a checksum. Such a file is a copy of `member/snap/db`, and restoring it
/// without its WAL would lose writes.
pub(crate) fn require_checksum(arguments: &Arguments) -> Result<(), Failure> {
    let path = &arguments.positional[0];
    let metadata = std::fs::metadata(path).map_err(Failure::general)?;
    if has_digest(metadata.len() as usize) {
        return Ok(());
    }
    Err(Failure::general(format!(
        "{path} has no checksum, so it is truncated or not from `snapshot save`; for a copy of \
         member/snap/db, run `quorateutl snapshot restore --skip-hash-check`"
    )))
}

fn has_digest(file_bytes: usize) -> bool {
    file_bytes % SECTOR_BYTES == DIGEST_BYTES
}

/// Verifies and loads the file that the first argument names.
pub(crate) fn load(arguments: &Arguments) -> Result<Replay, Failure> {
    let path = &arguments.positional[0];
    let (file, mapped) = files::map_database(path, files::timeout(arguments))?;
    let mut database = mapped.bytes();
    let has_digest = has_digest(database.len());
    if has_digest {
        let digest = database.split_off(database.len() - DIGEST_BYTES);
        check_digest(&file, database.len(), &digest).map_err(|_| {
            Failure::general(format!(
                "{path} is damaged: its SHA-256 checksum does not match its content"
            ))
        })?;
    }
    let mapped = Arc::new(mapped);
    let content = Content::new(database, move || mapped.release());
    let replay = Replay::begin(Some(content), lease::Config::default(), usize::MAX);
    let replay = replay.map_err(|error| {
        Failure::general(format!(
            "{path} is not a complete, uncompressed file from `snapshot save`: {error}"
        ))
    })?;
    if !has_digest {
        note(&format!(
            "Warning: {path} has no checksum, so it cannot be verified"
        ));
    }
    Ok(replay)
}
