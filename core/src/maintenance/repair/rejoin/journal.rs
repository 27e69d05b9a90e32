//! The files of a rejoin: the journal, which lets it resume after a crash, and the old data.

use serde::{Deserialize, Serialize};

use crate::files::checkpoint::{self, DATABASE};
use crate::files::wal;
use crate::primitives::disk::{
    Disk, DiskError, DiskErrorKind, DiskFile as _, remove_if_exists, write_synced,
};
use crate::primitives::repair::Cause;

/// The path of the journal. While the file exists, the member's WAL and checkpoint must not be used.
pub const JOURNAL: &str = "member/rejoin";
const JOURNAL_TEMPORARY: &str = "member/rejoin.tmp";
const JOURNAL_DIRECTORY: &str = "member";

/// The suffix of the WAL and checkpoint files that a rejoin has set aside. They stay in their
/// directories, which can be on different file systems.
pub const OLD_SUFFIX: &str = ".before-rejoin";

/// This empty file exists if the files that were set aside may be deleted to free space.
const DISPOSABLE_MARKER: &str = "member/disposable.before-rejoin";

/// The durable record that a member has stopped using its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    pub(super) cause: Cause,
    /// The ID that the member will start under, once it has begun to set its files aside.
    pub(super) new_id: Option<u64>,
    /// The ID that the member has given up.
    pub(super) replaces: Option<u64>,
}

impl Journal {
    /// Reads the journal, if there is one. A damaged journal still forbids using the data, because
    /// only some of the files may have been set aside.
    pub fn load(disk: &mut impl Disk) -> Result<Option<Self>, DiskError> {
        let bytes = match disk.open(JOURNAL) {
            Ok(file) => file.read()?,
            Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        Ok(Some(Self::from_bytes(&bytes)))
    }

    /// Like [`Self::load`], for the contents of an existing file.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self::decode(bytes)
            .unwrap_or_else(|| Self::new(Cause::Damaged(format!("{JOURNAL} is damaged"))))
    }

    /// Records that the member's data must not be used again, although its files may be valid.
    pub fn condemn(disk: &mut impl Disk, cause: Cause) -> Result<(), DiskError> {
        Self::new(cause).save(disk)
    }

    /// Returns the reason why the member stopped using its data.
    pub fn cause(&self) -> &Cause {
        &self.cause
    }

    /// Returns a journal that is not on disk yet, for a member that cannot start.
    pub fn new(cause: Cause) -> Self {
        Self {
            cause,
            new_id: None,
            replaces: None,
        }
    }

    pub(super) fn save(&self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let json = serde_json::to_string(self).expect("a journal always serializes");
        let text = format!("{json}\n{:08x}\n", crc32fast::hash(json.as_bytes()));
        write_synced(disk, JOURNAL_TEMPORARY, text.as_bytes())?;
        disk.rename(JOURNAL_TEMPORARY, JOURNAL)?;
        disk.sync_directory(JOURNAL_DIRECTORY)
    }

    pub(super) fn remove(disk: &mut impl Disk) -> Result<(), DiskError> {
        remove_if_exists(disk, JOURNAL)?;
        disk.sync_directory(JOURNAL_DIRECTORY)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (json, sum) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
        let expected = format!("{:08x}\n", crc32fast::hash(json.as_bytes()));
        (sum == expected).then(|| serde_json::from_str(json).ok())?
    }
}

/// Renames the checkpoint and WAL files so that recovery ignores them, or deletes them if `keep` is
/// false. Repeating the call after a crash is safe.
pub(super) fn set_aside(
    disk: &mut impl Disk,
    wal: &wal::Options,
    keep: bool,
) -> Result<(), DiskError> {
    for directory in [checkpoint::DIRECTORY, &wal.directory] {
        let names = disk.list(directory)?;
        for name in names.iter().filter(|name| is_member_file(name)) {
            let path = format!("{directory}/{name}");
            if keep {
                disk.rename(&path, &format!("{path}{OLD_SUFFIX}"))?;
            } else {
                disk.remove(&path)?;
            }
        }
        if !names.is_empty() {
            disk.sync_directory(directory)?;
        }
    }
    Ok(())
}

/// Returns the paths of the files that a rejoin has set aside.
pub fn old_files(disk: &impl Disk, wal: &wal::Options) -> Result<Vec<String>, DiskError> {
    let mut paths = Vec::new();
    for directory in [checkpoint::DIRECTORY, &wal.directory] {
        let is_old = |name: &String| name.strip_suffix(OLD_SUFFIX).is_some_and(is_member_file);
        let names = disk.list(directory)?.into_iter().filter(is_old);
        paths.extend(names.map(|name| format!("{directory}/{name}")));
    }
    Ok(paths)
}

/// Like [`old_files`], unless they could be the last correct copy of the data. That includes the
/// files of a version that did not record why it rejoined.
pub(crate) fn disposable_files(
    disk: &impl Disk,
    wal: &wal::Options,
) -> Result<Vec<String>, DiskError> {
    match disk.file_bytes(DISPOSABLE_MARKER) {
        Some(_) => old_files(disk, wal),
        None => Ok(Vec::new()),
    }
}

/// Records that the files that were set aside may be deleted. If that fails, they are kept.
pub(super) fn mark_disposable(disk: &mut impl Disk) -> Result<(), DiskError> {
    match disk.create(DISPOSABLE_MARKER, 0) {
        Ok(_) => disk.sync_directory(JOURNAL_DIRECTORY),
        Err(error) if error.kind == DiskErrorKind::Full => Ok(()),
        Err(error) => Err(error),
    }
}

/// Durably deletes the files that a rejoin has set aside.
pub fn remove_old_files(disk: &mut impl Disk, wal: &wal::Options) -> Result<(), DiskError> {
    remove_if_exists(disk, DISPOSABLE_MARKER)?;
    disk.sync_directory(JOURNAL_DIRECTORY)?;
    for path in old_files(disk, wal)? {
        remove_if_exists(disk, &path)?;
        let (directory, _) = path.rsplit_once('/').expect("the path has a directory");
        disk.sync_directory(directory)?;
    }
    Ok(())
}

/// Returns whether recovery reads a file with this name. Other files belong to the operator.
fn is_member_file(name: &str) -> bool {
    DATABASE.rsplit('/').next() == Some(name)
        || checkpoint::snap::is_file_name(name)
        || checkpoint::is_received_snapshot(name)
        || wal::is_segment_file(name)
}
