//! Backup progress records, called *heads*. Each leader uploads one small head object, which shows
//! how far that leader's backup has progressed.
//!
//! A *writer* is a leader's process that uploads the backup. Writers read the heads to detect and
//! fence each other. A *timeline* is a directory that holds the backup of one Raft log. A restore
//! reads the heads to put the timelines in order.
//! ```text
//!   path:     <cluster>/heads/<timeline>.<term>-<writer>
//!   content:  a protobuf message, followed by its SHA-256
//! ```
//!
//! Heads are the only objects that are ever overwritten. Each writer overwrites only its own head,
//! so a delayed write from a deposed leader never replaces the new leader's head. A writer moves
//! its head to a new path from time to time, because some S3 servers limit the versions of one key.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::Entry;
use sha2::{Digest as _, Sha256};

use crate::segment::{Damaged, checked_content};

/// The name of the directory that holds a cluster's backup progress records (`Head`), which the
/// cluster's leaders write. This directory is next to the directories that hold the cluster's
/// snapshots and log segments.
pub(crate) const DIRECTORY: &str = "heads";

/// One leader's progress record, which is stored in the backup target. It says how much of the Raft
/// log the leader has uploaded to one timeline. A timeline is a directory of snapshots and log
/// segments.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Head {
    /// The path of the backup directory (called a timeline) to which the leader writes its
    /// snapshots and log segments.
    #[prost(string, tag = "1")]
    pub(crate) timeline: String,
    /// The Raft term of the leader that wrote this record of its backup progress.
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// The sum of [`Head::process`] and `generation`. Earlier releases derive the path from this
    /// field, and take each generation for another writer in the same term. The sum lets them read
    /// every generation, and find the latest one.
    #[prost(uint64, tag = "3")]
    pub(crate) writer: u64,
    /// The ID of the lineage that this backup belongs to. A lineage is a set of backup directories
    /// (timelines) that are known to come from the same Raft log. The ID is the path of the first
    /// directory in that set.
    #[prost(string, tag = "4")]
    pub(crate) lineage: String,
    /// The time at which the first backup of this Raft log began, which is the start of `lineage`.
    /// The time is in milliseconds on the hybrid logical clock.
    #[prost(int64, tag = "5")]
    pub(crate) lineage_start: i64,
    /// The last time at which a quorum confirmed the leadership of the member that wrote this
    /// record. The time is in milliseconds on a hybrid logical clock, which follows the wall clock
    /// but never goes backward.
    #[prost(int64, tag = "6")]
    pub(crate) heartbeat: i64,
    /// The last Raft log position that this leader is allowed to upload. The leader publishes the
    /// position before it uploads. Other leaders that write to the same backup can then compare the
    /// position with their own Raft logs.
    #[prost(message, required, tag = "7")]
    pub(crate) announced: Position,
    /// The index of the last uploaded Raft entry.
    #[prost(uint64, tag = "8")]
    pub(crate) end: u64,
    /// The backup is complete up to this wall-clock time, in Unix milliseconds. Every write that
    /// was acknowledged before this time has a Raft index of at most `end`.
    #[prost(int64, tag = "9")]
    pub(crate) complete_until: i64,
    /// The point at which this cluster diverged from a clone (another cluster with the same ID). It
    /// is set only if the clone took over this cluster's previous backup directory, which forced
    /// this cluster to start the current one.
    #[prost(message, optional, tag = "10")]
    pub(crate) fork: Option<Fork>,
    /// Whether the timeline's latest state cannot be restored until a snapshot is uploaded. The next
    /// leader would otherwise learn that only from a listing, which can be slow or fail.
    #[prost(bool, tag = "11")]
    pub(crate) needs_snapshot: bool,
    /// The number of times that the process has moved its head to a new path.
    #[prost(uint64, tag = "12")]
    pub(crate) generation: u64,
    /// How the lineage's Raft log began. Version 0.1.4 and earlier neither write nor keep this.
    #[prost(message, optional, tag = "13")]
    pub(crate) origin: Option<Origin>,
}

/// How a lineage began, according to its first leader. Unlike the first snapshot, it never expires.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Origin {
    /// The revision up to which the lineage may share its history with the one before it. Zero if
    /// the two logs differ, and no restore explains that.
    #[prost(int64, tag = "1")]
    pub(crate) revision: i64,
    /// Whether the store had more revisions than the log can have created.
    #[prost(bool, tag = "2")]
    pub(crate) is_restored: bool,
}

/// The point at which a clone (another cluster with the same ID) took over a timeline (the backup
/// of one Raft log) from the original cluster. The timeline's entries after this point belong to
/// the clone.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Fork {
    /// The path of the timeline that the clone took over. A timeline is a directory in the backup
    /// target that holds the backup of one Raft log.
    #[prost(string, tag = "1")]
    pub(crate) timeline: String,
    /// The last Raft index up to which the original cluster and its clone are known to have the
    /// same entries.
    #[prost(uint64, tag = "2")]
    pub(crate) last_shared: u64,
    /// The index of the last Raft entry that the original cluster uploaded to the backup directory
    /// `timeline`. After that, a clone (another cluster with the same ID) took over the directory.
    #[prost(uint64, tag = "3")]
    pub(crate) end: u64,
    /// The original cluster's [`Head::complete_until`] at the moment when a clone (another cluster
    /// with the same ID) took over the backup. Every write that the original cluster acknowledged
    /// before this time is in the backup. The unit is Unix milliseconds.
    #[prost(int64, tag = "4")]
    pub(crate) complete_until: i64,
    /// The last time at which a quorum confirmed that the original cluster's leader was still the
    /// leader. It is copied from that leader's [`Head::heartbeat`] when a clone (another cluster
    /// with the same ID) takes over the backup.
    #[prost(int64, tag = "5")]
    pub(crate) heartbeat: i64,
}

/// A position in a Raft log. Two clusters that were cloned from the same data can have different
/// entries at the same index and term. `fingerprint` tells their logs apart.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Position {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// A hash of the last non-empty entry at or before `index`, or zero if the hash is unknown. A
    /// non-empty entry contains a unique request ID, so Raft logs that have diverged have different
    /// hashes.
    #[prost(fixed64, tag = "3")]
    pub(crate) fingerprint: u64,
}

/// The progress records ("heads") that one cluster's leaders have written to the backup target.
/// Each record states how far one leader has backed up its Raft log.
#[derive(Clone, Debug, Default)]
pub struct Heads {
    pub(crate) valid: Vec<Head>,
    pub(crate) damaged: Vec<Damaged>,
}

impl Head {
    /// Returns the random ID of the process that wrote this head. The member ID and term do not
    /// identify that process, because a clone can have the same ones.
    pub(crate) fn process(&self) -> u64 {
        self.writer.wrapping_sub(self.generation)
    }

    pub(crate) fn set_generation(&mut self, generation: u64) {
        self.writer = self.process().wrapping_add(generation);
        self.generation = generation;
    }

    /// Returns whether both heads are from one process in one term, in any generation.
    pub(crate) fn has_same_writer(&self, other: &Self) -> bool {
        (self.term, self.process()) == (other.term, other.process())
    }

    pub(crate) fn path(&self) -> String {
        let (cluster, name) = self.timeline.split_once('/').unwrap_or_default();
        format!(
            "{cluster}/{DIRECTORY}/{name}.{}-{:016x}",
            self.term, self.writer
        )
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = self.encode_to_vec();
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes.into()
    }

    fn parse(path: &str, bytes: &Bytes) -> Result<Self, Damaged> {
        let head = Self::decode(checked_content(path, bytes)?);
        let head = head.map_err(|error| Damaged::new(path, error.to_string()))?;
        if head.path() != path {
            return Err(Damaged::new(path, "its content does not match its name"));
        }
        Ok(head)
    }
}

/// Returns whether `path` names a head (a leader's progress record), rather than a temporary or
/// unrelated file.
pub(crate) fn is_head(path: &str) -> bool {
    let suffix = || {
        let (directory, name) = path.rsplit_once('/')?;
        let (_, suffix) = name.rsplit_once('.')?;
        (directory.rsplit('/').next() == Some(DIRECTORY)).then_some(suffix.split_once('-')?)
    };
    suffix().is_some_and(|(term, writer)| {
        term.parse::<u64>().is_ok() && writer.len() == 16 && u64::from_str_radix(writer, 16).is_ok()
    })
}

/// Returns a hash of `entry`'s index, term and payload, or `None` if the entry has no payload. A
/// payload contains a unique request ID, so the hash tells diverged Raft logs apart. See
/// [`Position::fingerprint`].
pub(crate) fn fingerprint(entry: &Entry) -> Option<u64> {
    let payload = Some(entry.payload()).filter(|payload| !payload.is_empty())?;
    let mut hash = Sha256::new();
    hash.update(entry.index.to_le_bytes());
    hash.update(entry.term.to_le_bytes());
    hash.update(payload);
    let bytes = hash.finalize()[..8]
        .try_into()
        .expect("the slice is 8 bytes long");
    Some(u64::from_le_bytes(bytes).max(1))
}

impl Heads {
    /// Decodes the leaders' progress records from `(path, content)` pairs. A record that cannot be
    /// decoded is kept as an error.
    pub fn new(objects: impl IntoIterator<Item = (String, Bytes)>) -> Self {
        let mut heads = Self::default();
        for (path, bytes) in objects {
            match Head::parse(&path, &bytes) {
                Ok(head) => heads.valid.push(head),
                Err(damaged) => heads.damaged.push(damaged),
            }
        }
        heads
    }

    pub(crate) fn for_timeline<'a>(&'a self, timeline: &'a str) -> impl Iterator<Item = &'a Head> {
        let heads = self.valid.iter();
        heads.filter(move |head| head.timeline == timeline)
    }

    /// Returns the record in which the most recent leader stored its upload progress for
    /// `timeline`. A timeline is a directory that holds the backup of one Raft log.
    pub(crate) fn latest<'a>(&'a self, timeline: &'a str) -> Option<&'a Head> {
        let heads = self.for_timeline(timeline);
        heads.max_by_key(|head| (head.term, head.heartbeat, head.writer))
    }

    /// Returns the earliest `Fork` of the backup at the path `timeline`, or `None` if there is
    /// none. A fork records that another cluster with the same ID took over writing to that backup.
    pub(crate) fn fork_of(&self, timeline: &str) -> Option<&Fork> {
        let forks = self.valid.iter().filter_map(|head| head.fork.as_ref());
        forks
            .filter(|fork| fork.timeline == timeline)
            .min_by_key(|fork| fork.last_shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_or_renamed_head_is_reported_as_damaged() {
        let head = Head {
            timeline: "7/20260101T000000.000Z-1".to_owned(),
            term: 3,
            end: 9,
            ..Head::default()
        };
        let (path, bytes) = (head.path(), head.to_bytes());
        assert!(is_head(&path));
        assert!(!is_head(&format!("{path}.12-0.part")) && !is_head("7/heads/notes.txt"));
        let mut changed = bytes.to_vec();
        changed[3] ^= 1;
        let heads = Heads::new([
            (path.clone(), bytes.clone()),
            (path.clone(), changed.into()),
            (path.replace(".3-", ".4-"), bytes),
        ]);
        assert_eq!((heads.valid, heads.damaged.len()), (vec![head], 2));
    }
}
