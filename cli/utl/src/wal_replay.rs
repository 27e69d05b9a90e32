//! Brings a copy of `member/snap/db` up to date by replaying the member's WAL.
//!
//! `member/snap/db` is a checkpoint, so later writes exist only in the WAL. The source files are
//! never modified, because they may be the last copy of the data or be on a read-only mount.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_core::files::wal;
use quorate_core::files::wal::salvage::last_intact_index;
use quorate_core::machine::replica::{DryRun, ReadDisk};
use quorate_core::maintenance::offline::Replay;
use quorate_core::primitives::disk::{Content, DiskError, DiskErrorKind};
use quorate_core::primitives::types::{Index, Term};
use quorate_core::store::lease;
use quorate_etcd_cli::go::os_error;
use quorate_proto::raftpb::Entry;
use quorate_server::disk::Mapped;

use crate::files;

/// The result of replaying a WAL on top of a checkpoint.
pub(crate) struct Replayed {
    pub(crate) state: Replay,
    /// The number of WAL entries that were applied on top of the checkpoint.
    pub(crate) entries: usize,
    /// The commit index that the WAL records. It can lag behind the true one.
    pub(crate) committed: Index,
}

/// The WAL is from another history than the checkpoint, so it holds none of its later writes.
#[derive(Debug)]
pub(crate) struct UnrelatedWal(String);

impl std::fmt::Display for UnrelatedWal {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for UnrelatedWal {}

/// Finds the WAL directory for the checkpoint file at the path `checkpoint`. Returns `None` if the
/// file is not named `db`.
///
/// If the file's directory is named `snap`, as in a member's data directory, looks for `../wal`
/// first. Otherwise, or if that fails, looks for a `wal` directory next to the file.
pub(crate) fn find(checkpoint: &str) -> Option<PathBuf> {
    // First try the path without resolving symbolic links. `member/snap` may be a link to another
    // volume, while the WAL is still in `member/wal`.
    let paths = [
        std::path::absolute(checkpoint).ok(),
        files::resolve(checkpoint).ok(),
    ];
    paths
        .into_iter()
        .flatten()
        .find_map(|path| find_adjacent_wal(&path))
}

fn find_adjacent_wal(checkpoint: &Path) -> Option<PathBuf> {
    let directory = checkpoint.parent().filter(|_| checkpoint.ends_with("db"))?;
    let member = directory.parent().filter(|_| directory.ends_with("snap"));
    let mut candidates = member
        .into_iter()
        .chain([directory])
        .map(|it| it.join("wal"));
    candidates.find(|wal| files::segments(wal).is_ok_and(|segments| !segments.is_empty()))
}

/// Loads `checkpoint`, whose last applied Raft entry has `index` and `term`, and applies the later
/// entries from the WAL in `directory`. Returns `None` if there are no later entries.
///
/// Entries past the commit index in the WAL are applied too. The commit index is persisted with a
/// delay, so those entries may hold acknowledged writes.
pub(crate) fn replay(
    checkpoint: Bytes,
    last_entry: (Index, Term),
    directory: &Path,
) -> Result<Option<Replayed>, Box<dyn std::error::Error>> {
    replay_with(Some(checkpoint), last_entry, directory, |state, entry| {
        Ok(state.apply(entry)?)
    })
}

/// Like [`replay`], but leaves it to `apply` to apply each entry. Without a checkpoint, the replay
/// starts from an empty state.
pub(crate) fn replay_with(
    checkpoint: Option<Bytes>,
    (index, term): (Index, Term),
    directory: &Path,
    mut apply: impl FnMut(&mut Replay, &Entry) -> Result<(), Box<dyn std::error::Error>>,
) -> Result<Option<Replayed>, Box<dyn std::error::Error>> {
    let options = wal::Options {
        directory: directory
            .to_str()
            .ok_or("the path is not UTF-8")?
            .to_owned(),
        ..wal::Options::default()
    };
    let mut found = wal::recover(DryRun::new(ReadOnlySegments), options)?;
    let at_checkpoint = found.wal.read_entries(index, index, u64::MAX)?;
    let mut terms = at_checkpoint.iter().map(|entry| Term(entry.term));
    // Check that the WAL and the database agree on the term of entry `index`. Term 0 means unknown,
    // because etcd 3.4 does not record the term in its database.
    if term != Term(0) && terms.any(|found| found != term) {
        return Err(UnrelatedWal(format!(
            "entry {} has different terms in the WAL and in the database",
            index.0
        ))
        .into());
    }
    let entries = found
        .wal
        .read_entries(index.next(), Index(u64::MAX), u64::MAX)?;
    if entries.is_empty() {
        if found.hard_state.commit > index.0 {
            return Err(format!("the WAL no longer contains entry {}", index.next().0).into());
        }
        if at_checkpoint.is_empty() && found.hard_state.commit < index.0 {
            return Err("the WAL is older than the database".into());
        }
        return Ok(None);
    }
    let checkpoint = checkpoint.map(Content::from);
    let mut state = Replay::begin(checkpoint, lease::Config::default(), usize::MAX)?;
    for (path, content, _) in found.wal.mapped_segments() {
        state.add_file(path, content);
    }
    let owner = found.metadata.member;
    let has_owner = |state: &Replay| state.members().iter().any(|member| member.id == owner);
    let was_member = has_owner(&state);
    for entry in &entries {
        apply(&mut state, entry)?;
    }
    if !was_member && !has_owner(&state) {
        return Err(UnrelatedWal(format!(
            "the WAL belongs to member {:x}, which is not in the database's cluster",
            owner.0
        ))
        .into());
    }
    Ok(Some(Replayed {
        state,
        entries: entries.len(),
        committed: Index(found.hard_state.commit),
    }))
}

/// Returns whether the readable parts of the WAL in `directory` show any entry after `index`.
pub(crate) fn reaches_beyond(directory: &Path, index: Index) -> bool {
    let segments = files::segments(directory).unwrap_or_default();
    segments.iter().rev().any(|path| {
        let mapped = File::open(path).and_then(|file| Mapped::new(&file));
        mapped.is_ok_and(|it| last_intact_index(&it.bytes()) > Some(index.0))
    })
}

/// Opens WAL segments for reading only, and takes no lock.
struct ReadOnlySegments;

impl ReadDisk for ReadOnlySegments {
    fn names(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        let segments = files::segments(Path::new(directory));
        let segments = segments.map_err(|error| disk_error("list", directory, &error))?;
        let names = segments
            .iter()
            .filter_map(|path| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn read(&mut self, path: &str) -> Result<Content, DiskError> {
        let mapped = File::open(path).and_then(|file| Mapped::new(&file));
        let mapped = mapped.map_err(|error| disk_error("open", path, &error))?;
        Ok(Content::from(mapped.bytes()))
    }
}

pub(crate) fn disk_error(operation: &'static str, path: &str, error: &io::Error) -> DiskError {
    DiskError {
        operation,
        path: path.to_owned(),
        kind: match error.kind() {
            ErrorKind::NotFound => DiskErrorKind::NotFound,
            _ => DiskErrorKind::Failed,
        },
        message: os_error(error),
    }
}
