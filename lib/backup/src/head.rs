//! Heads: small objects in which each leader records the progress of its backup. Writers read them
//! to detect and fence each other. A restore reads them to order the timelines, each of which is
//! the backup of one Raft log.
//!
//! ```text
//!   path:     <cluster>/heads/<timeline>.<term>-<writer>
//!   content:  a protobuf message, followed by its SHA-256
//! ```
//!
//! A head is the only kind of object that is overwritten, and only by the writer named in its path.
//! A delayed write from a deposed leader therefore never replaces the head of its successor.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::Entry;
use sha2::{Digest as _, Sha256};

use crate::segment::{Damaged, checked_content};

/// The directory that holds a cluster's heads (the leaders' progress records). It is a sibling of
/// the cluster's timeline directories.
pub(crate) const DIRECTORY: &str = "heads";

/// The record of how far one leader has backed up its Raft log to one timeline (a directory of
/// snapshots and log segments). It is stored in the backup target.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Head {
    /// The timeline's path.
    #[prost(string, tag = "1")]
    pub(crate) timeline: String,
    /// The Raft term in which the writer leads.
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// The random ID of the writing process. The member ID and term would not identify the writer,
    /// because a clone (a cluster started from a copy of the data) can have the same member ID and
    /// term.
    #[prost(uint64, tag = "3")]
    pub(crate) writer: u64,
    /// The ID of the lineage, which is the set of timelines known to come from the same Raft log.
    /// The ID is the path of the first of those timelines.
    #[prost(string, tag = "4")]
    pub(crate) lineage: String,
    /// The start time of the lineage, in milliseconds on the hybrid logical clock.
    #[prost(int64, tag = "5")]
    pub(crate) lineage_start: i64,
    /// The last time that a quorum confirmed the writer's leadership, in milliseconds on the hybrid
    /// logical clock.
    #[prost(int64, tag = "6")]
    pub(crate) heartbeat: i64,
    /// The last Raft log position that the writer may upload. The writer publishes this position
    /// before it uploads, so that other writers can compare it with their own Raft logs.
    #[prost(message, required, tag = "7")]
    pub(crate) announced: Position,
    /// The index of the last uploaded Raft entry.
    #[prost(uint64, tag = "8")]
    pub(crate) end: u64,
    /// The wall-clock time, in Unix milliseconds, up to which the backup is complete: every write
    /// acknowledged earlier has an index of at most `end`.
    #[prost(int64, tag = "9")]
    pub(crate) complete_until: i64,
    /// Set if this timeline was started because a clone (another cluster with the same ID) took
    /// over the previous timeline. Records where the two clusters diverged.
    #[prost(message, optional, tag = "10")]
    pub(crate) fork: Option<Fork>,
}

/// The point at which a clone (another cluster with the same ID) took over a timeline from the
/// original cluster. Later entries in that timeline belong to the clone.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Fork {
    /// The path of the timeline that the clone took over.
    #[prost(string, tag = "1")]
    pub(crate) timeline: String,
    /// The last Raft index up to which the original cluster and its clone are known to have the
    /// same entries.
    #[prost(uint64, tag = "2")]
    pub(crate) last_shared: u64,
    /// The index of the last entry that the original cluster uploaded to the timeline.
    #[prost(uint64, tag = "3")]
    pub(crate) end: u64,
    /// The time, in Unix milliseconds, up to which the original cluster's backup was complete. See
    /// [`Head::complete_until`].
    #[prost(int64, tag = "4")]
    pub(crate) complete_until: i64,
    /// The original cluster's last heartbeat in the timeline. See [`Head::heartbeat`].
    #[prost(int64, tag = "5")]
    pub(crate) heartbeat: i64,
}

/// A position in a Raft log. The fingerprint distinguishes clones of a cluster, which reuse indexes
/// and terms.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Position {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// A hash of the last non-empty entry at or before `index`, or zero if unknown. Such an entry
    /// contains a unique request ID, so different Raft logs have different hashes.
    #[prost(fixed64, tag = "3")]
    pub(crate) fingerprint: u64,
}

/// The heads of one cluster: the progress records that its leaders have written to the backup
/// target.
#[derive(Clone, Debug, Default)]
pub struct Heads {
    pub(crate) valid: Vec<Head>,
    pub(crate) damaged: Vec<Damaged>,
}

impl Head {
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

/// Returns the [`Position::fingerprint`] of a log that ends with `entry`, or `None` if the entry
/// has no payload.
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

    /// Returns the progress record of the most recent leader that wrote to `timeline`.
    pub(crate) fn latest<'a>(&'a self, timeline: &'a str) -> Option<&'a Head> {
        let heads = self.for_timeline(timeline);
        heads.max_by_key(|head| (head.term, head.heartbeat, head.writer))
    }

    /// Returns the earliest point at which a clone of the cluster took over `timeline`, if any did.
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
