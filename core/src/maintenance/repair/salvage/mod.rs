//! Salvage: combines the intact parts of damaged data directories, and lists what is unverified.
//!
//! A checkpoint has a checksum for each block. Rows in damaged blocks are replaced with copies from
//! other members. Checkpoints are written deterministically, so the original whole-file checksum
//! then proves the result. The WAL entries that follow are merged in a similar way.

mod rows;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

use self::rows::Scanned;
use crate::files::checkpoint;
use crate::files::checkpoint::bolt::{Database, Packing};
use crate::files::wal::{self, IntactEntries};
use crate::maintenance::offline::{OfflineError, Replay};
use crate::primitives::disk::{Disk, DiskError, DiskFile as _};
use crate::store::lease;

/// The files of one member.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SalvageSource {
    /// The name to use in reports.
    pub name: String,
    /// The checkpoint, if there is one.
    pub checkpoint: Option<Bytes>,
    /// The WAL segments, oldest first.
    pub segments: Vec<Bytes>,
}

/// The result of [`salvage`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Salvaged {
    /// The state.
    pub state: Replay,
    /// Everything in the state that could be wrong or missing.
    pub doubts: Vec<Doubt>,
}

/// A part of the salvaged state that no checksum or second copy confirms.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Doubt {
    /// These byte ranges of the named member's checkpoint could not be rebuilt exactly.
    Checkpoint(String, Vec<Range<usize>>),
    /// One version of a key.
    Value {
        /// The key, which could be damaged too.
        key: Bytes,
        /// The revision that wrote it.
        revision: i64,
    },
    /// The leases, users, roles and alarms.
    Metadata,
    /// These Raft entries were not applied, because the first has no intact copy.
    Entries(Range<u64>),
    /// Further entries may have followed the last readable one.
    LogEnd,
}

/// The reason why nothing could be salvaged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// The sources have different cluster IDs.
    #[error("{0} and {1} belong to different clusters")]
    Clusters(String, String),
    /// Two sources are copies of one member, so their agreement would prove nothing.
    #[error("{0} and {1} belong to the same member; pass only one of them")]
    SameMember(String, String),
    /// No checkpoint can be decoded, for the given reasons, and the WALs lack the first entry.
    #[error("no checkpoint is readable, and no WAL starts at the first entry{0}")]
    Unreadable(String),
    /// A temporary file cannot be written.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Returns the newest and best verified state that `sources` hold together. Writes one temporary
/// checkpoint at a time to the directory `scratch` on `disk`.
pub fn salvage(
    sources: &[SalvageSource],
    disk: &mut impl Disk,
    scratch: &str,
) -> Result<Salvaged, SalvageError> {
    check_owners(sources)?;
    let log = merge_logs(sources);
    let scans = sources
        .iter()
        .filter_map(|it| Some((&it.name, Scanned::read(it.checkpoint.as_ref()?))));
    let scans: Vec<_> = scans.collect();
    let all: Vec<_> = scans.iter().filter_map(|it| it.1.as_ref().ok()).collect();
    let rebuilt = scans.iter().map(|(name, scanned)| {
        let scanned = scanned.as_ref().map_err(|error| error.clone().into());
        (
            name.as_str(),
            scanned.and_then(|it| rebuild(name, it, &all, disk, scratch)),
        )
    });
    let empty = Replay::begin(None, lease::Config::default(), usize::MAX);
    let empty = empty.map(|state| Salvaged {
        state,
        doubts: Vec::new(),
    });
    let whole_log = log.entries.contains_key(&1).then_some(("the WAL", empty));
    let indexes = all
        .iter()
        .filter(|it| it.is_metadata_verified)
        .filter_map(|it| Some(it.contents.as_ref().ok()?.consistent_index.0));
    let last = indexes
        .chain(log.entries.keys().next_back().copied())
        .fold(log.commit, u64::max);
    let rank = |it: &Salvaged| (last.saturating_sub(it.state.index().0), it.doubts.len());
    let (mut best, mut reasons) = (None::<Salvaged>, String::new());
    for (name, start) in rebuilt.chain(whole_log) {
        match start.and_then(|it| replay(it, sources, &log, last)) {
            Ok(result) if result.doubts.is_empty() => return Ok(result),
            Ok(result) => best = best.into_iter().chain([result]).min_by_key(rank),
            Err(OfflineError::Disk(error)) => return Err(error.into()),
            Err(error) => reasons += &format!("; {name}: {error}"),
        }
    }
    best.ok_or(SalvageError::Unreadable(reasons))
}

fn check_owners(sources: &[SalvageSource]) -> Result<(), SalvageError> {
    let owner =
        |it: &SalvageSource| Some((it.name.clone(), it.segments.iter().find_map(wal::owner_of)?));
    let mut owners: Vec<_> = sources.iter().filter_map(owner).collect();
    while let Some((name, own)) = owners.pop() {
        for (other_name, other) in &owners {
            if other.cluster != own.cluster {
                return Err(SalvageError::Clusters(other_name.clone(), name));
            } else if other.member == own.member {
                return Err(SalvageError::SameMember(other_name.clone(), name));
            }
        }
    }
    Ok(())
}

fn rebuild(
    name: &str,
    own: &Scanned,
    all: &[&Scanned],
    disk: &mut impl Disk,
    scratch: &str,
) -> Result<Salvaged, OfflineError> {
    let contents = own.contents.clone()?;
    let (patches, mut doubts) = own.find_patches(all);
    let path = format!("{scratch}/db");
    let mut write = |packing| -> Result<_, OfflineError> {
        let rows = own.patched_rows(&patches);
        let (mut file, _) =
            checkpoint::write_packed(disk.create(&path, 0)?, &contents, rows, packing)?;
        file.sync()?;
        let file = file.content()?;
        disk.remove(&path)?;
        let sum = Database::open(file.bytes().clone())?.stored_sum();
        Ok((file, own.damaged.is_empty() || sum == own.stored_sum))
    };
    // The file does not record its layout.
    let (file, is_exact) = match write(Packing::Tight)? {
        (file, false) if own.stored_sum.is_some() => {
            drop(file);
            write(Packing::Loose)?
        }
        written => written,
    };
    if is_exact {
        doubts.clear();
    } else {
        doubts.insert(0, Doubt::Checkpoint(name.to_owned(), own.damaged.clone()));
        doubts.extend((!own.is_metadata_verified).then_some(Doubt::Metadata));
    }
    let state = Replay::begin(Some(file), lease::Config::default(), usize::MAX)?;
    Ok(Salvaged { state, doubts })
}

/// Returns the log that would win an election, with its gaps filled from the other logs.
fn merge_logs(sources: &[SalvageSource]) -> IntactEntries {
    let mut logs: Vec<_> = sources
        .iter()
        .map(|it| IntactEntries::read(&it.segments))
        .collect();
    let end =
        |entries: &BTreeMap<u64, Entry>| entries.values().next_back().map(|it| (it.term, it.index));
    logs.sort_by_key(|log| (end(&log.entries), !log.has_damaged_end));
    let mut merged = logs.pop().unwrap_or_default();
    for log in logs.into_iter().rev() {
        // Two logs are equal up to any entry with the same index and term.
        let is_shared = |it: &&Entry| {
            merged
                .entries
                .get(&it.index)
                .is_some_and(|own| own.term == it.term)
        };
        let shared = log
            .entries
            .values()
            .rfind(is_shared)
            .map_or(0, |it| it.index);
        for (index, entry) in log.entries.range(..=shared.max(log.commit)) {
            merged.entries.insert(*index, entry.clone());
        }
        merged.commit = merged.commit.max(log.commit);
    }
    merged
}

/// Applies `log` up to its first gap. `last` is the highest index known to have existed.
fn replay(
    mut salvaged: Salvaged,
    sources: &[SalvageSource],
    log: &IntactEntries,
    last: u64,
) -> Result<Salvaged, OfflineError> {
    let Salvaged { state, doubts } = &mut salvaged;
    for source in sources {
        for segment in &source.segments {
            state.add_file(&source.name, segment.clone().into());
        }
    }
    while let Some(entry) = log.entries.get(&state.index().next().0)
        && entry.term >= state.state.term.0
    {
        state.apply(entry)?;
    }
    if state.index().0 < last {
        doubts.push(Doubt::Entries(state.index().next().0..last + 1));
    }
    let has_no_wal = log.entries.is_empty() && log.commit == 0;
    doubts.extend((log.has_damaged_end || has_no_wal).then_some(Doubt::LogEnd));
    Ok(salvaged)
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Checkpoint(name, ranges) => write!(
                f,
                "bytes {ranges:?} of the checkpoint in {name}: keys stored there could be missing"
            ),
            Self::Value { key, revision } => write!(f, "key \"{}\" at revision {revision}", key.escape_ascii()),
            Self::Metadata => f.write_str("leases, users, roles and alarms"),
            Self::Entries(lost) => write!(
                f,
                "Raft entries {} to {}: they are left out, because the first has no intact copy",
                lost.start,
                lost.end - 1
            ),
            Self::LogEnd => f.write_str("the end of the WAL, which is missing, damaged or torn: the last writes could be lost"),
        }
    }
}
