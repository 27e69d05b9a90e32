//! The format of a backup's log segments. A segment holds a range of committed Raft entries and the
//! times at which they were applied.
//!
//! A segment is a protobuf message, [`Segment`], whose entries are etcd's `raftpb.Entry`. Protobuf
//! field 5 of the message lists the index ranges in which the timestamps are imprecise, and field
//! 6 has the term of the preceding entry. A SHA-256 checksum follows the message, as in a file from
//! `etcdctl snapshot save`.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::Entry;
use sha2::{Digest as _, Sha256};

use crate::moment::Moment;

pub(crate) const DIGEST_BYTES: usize = 32;

/// The protobuf field number of [`Segment::entries`].
const ENTRIES_TAG: u32 = 3;

/// A decoded log segment: a range of committed Raft entries and their timestamps.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Segment {
    /// The ID of the cluster that committed the entries.
    #[prost(uint64, tag = "1")]
    pub cluster: u64,
    /// The times at which the entries were applied, in index order. Each `Mark` gives the time by
    /// which all entries up to its index had been applied, so several entries can share one `Mark`.
    /// The last `Mark` has the index of the last entry.
    #[prost(message, repeated, tag = "2")]
    pub marks: Vec<Mark>,
    /// The Raft entries, with consecutive indexes.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<Entry>,
    /// The cluster's minimum lease TTL, in seconds. Members raise a shorter TTL to this value when
    /// they apply a lease grant.
    #[prost(int64, tag = "4")]
    pub lease_ttl_min: i64,
}

/// A timestamp in a backup segment (an uploaded part of the Raft log). It states that every entry
/// up to `index` had been applied by `time`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Mark {
    /// The wall-clock time, in milliseconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub time: i64,
    /// The index of the last Raft entry that had been applied by `time`.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// A range of Raft entries for which the backup does not know exactly when their clients received a
/// response. Each response came after the time `since`, and no later than the timestamp that the
/// segment stores for the entry.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct UncertaintyWindow {
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(uint64, tag = "2")]
    last: u64,
    #[prost(int64, tag = "3")]
    pub(crate) since: i64,
}

impl UncertaintyWindow {
    pub(crate) fn contains(&self, index: u64) -> bool {
        (self.first..=self.last).contains(&index)
    }
}

/// Fields that were added to the backup's log segments after Quorate 0.1.0. That version neither
/// writes nor reads these fields. They are encoded in the same protobuf message as the fields of
/// [`Segment`].
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Extension {
    #[prost(message, repeated, tag = "5")]
    pub(crate) windows: Vec<UncertaintyWindow>,
    /// The term of the entry before the first one. It is zero in a leader's first segment, and in
    /// segments from Quorate 0.1.1.
    #[prost(uint64, tag = "6")]
    pub(crate) previous_term: u64,
}

/// The error for a backup object that is corrupt or does not match its name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path} is damaged: {problem}")]
pub struct Damaged {
    /// The object's path.
    pub path: String,
    /// The reason why the object is invalid, such as "it is truncated".
    pub problem: String,
}

impl Damaged {
    /// Creates an error for the object at `path`.
    pub fn new(path: &str, problem: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            problem: problem.into(),
        }
    }
}

impl Segment {
    /// Decodes a segment and verifies that it contains exactly the entries `first..=last`.
    ///
    /// # Errors
    /// Fails if the checksum does not match, the content is malformed, or the index range differs.
    pub fn read(path: &str, bytes: Bytes, first: u64, last: u64) -> Result<Self, Damaged> {
        Self::read_all(path, bytes, first, last).map(|(segment, _)| segment)
    }

    pub(crate) fn read_all(
        path: &str,
        bytes: Bytes,
        first: u64,
        last: u64,
    ) -> Result<(Self, Extension), Damaged> {
        let content = checked_content(path, &bytes)?;
        let damaged = |error: prost::DecodeError| Damaged::new(path, error.to_string());
        let extension = Extension::decode(content.clone()).map_err(damaged)?;
        let segment = Self::decode(content).map_err(damaged)?;
        let indexes = segment.entries.iter().map(|entry| entry.index);
        if !indexes.eq(first..=last) {
            return Err(Damaged::new(
                path,
                "its entries do not match the index range in its name",
            ));
        }
        Ok((segment, extension))
    }

    /// Returns an upper bound on the time at which the entry at `index` was applied. The bound is
    /// taken from `marks`, which holds the apply times of some entries as (index, time) pairs.
    /// Returns `None` if `index` is beyond the last pair.
    pub fn time_of(&self, index: u64) -> Option<Moment> {
        let at = self.marks.partition_point(|mark| mark.index < index);
        self.marks.get(at).map(|mark| Moment(mark.time))
    }
}

/// Verifies the SHA-256 checksum at the end of a backup object. Returns the bytes that precede the
/// checksum.
pub(crate) fn checked_content(path: &str, bytes: &Bytes) -> Result<Bytes, Damaged> {
    let length = bytes.len().checked_sub(DIGEST_BYTES);
    let length = length.ok_or_else(|| Damaged::new(path, "it is truncated"))?;
    check_digest(path, &bytes[length..], &Sha256::digest(&bytes[..length]))?;
    Ok(bytes.slice(..length))
}

/// Compares the checksum stored at the end of an object with the checksum computed from its
/// content.
///
/// # Errors
/// Fails if the checksums differ.
pub fn check_digest(path: &str, expected: &[u8], found: &[u8]) -> Result<(), Damaged> {
    if expected == found {
        return Ok(());
    }
    Err(Damaged::new(
        path,
        "its SHA-256 checksum does not match its content",
    ))
}

/// Builds a log segment incrementally, encoding each entry as it is added.
#[derive(Debug, Default)]
pub struct Builder {
    entries: Vec<u8>,
    marks: Vec<Mark>,
    windows: Vec<UncertaintyWindow>,
    range: Option<(u64, u64)>,
    previous_term: u64,
    last_term: u64,
}

impl Builder {
    /// Returns an empty builder for the entries that follow this segment.
    pub(crate) fn successor(&self) -> Self {
        Self {
            previous_term: self.last_term,
            ..Self::default()
        }
    }

    /// Appends an entry.
    ///
    /// # Panics
    /// Panics if the entry's index does not directly follow the previous entry's.
    pub fn add(&mut self, entry: &Entry) {
        let first = match self.range {
            Some((first, last)) => {
                assert_eq!(entry.index, last + 1, "a segment has no gaps");
                first
            }
            None => entry.index,
        };
        self.range = Some((first, entry.index));
        self.last_term = entry.term;
        prost::encoding::message::encode(ENTRIES_TAG, entry, &mut self.entries);
    }

    /// Appends a Raft entry. `time` is an upper bound on when the entry was applied. If that bound
    /// is imprecise, also pass `since`, which is a lower bound on when the entry was acknowledged
    /// to its client.
    pub(crate) fn add_with_time(&mut self, entry: &Entry, time: Moment, since: Option<Moment>) {
        self.add(entry);
        let index = entry.index;
        match self.marks.last_mut() {
            Some(mark) if mark.time == time.0 => mark.index = index,
            _ => self.mark(time),
        }
        match (since, self.windows.last_mut()) {
            (None, _) => {}
            (Some(since), Some(it)) if it.since == since.0 && it.last + 1 == index => {
                it.last = index
            }
            (Some(since), _) => self.windows.push(UncertaintyWindow {
                first: index,
                last: index,
                since: since.0,
            }),
        }
    }

    /// Records a timestamp in the segment: every entry added so far was applied at or before `now`.
    pub fn mark(&mut self, now: Moment) {
        if let Some((_, index)) = self.range
            && self.marks.last().is_none_or(|last| last.index < index)
        {
            let time = now.0;
            self.marks.push(Mark { time, index });
        }
    }

    /// Returns the first and last Raft index, or `None` if the segment is empty.
    pub fn range(&self) -> Option<(u64, u64)> {
        self.range
    }

    /// Returns the approximate encoded size in bytes.
    pub fn bytes(&self) -> usize {
        self.entries.len()
    }

    /// Returns the encoded segment, followed by its checksum.
    pub fn finish(&self, cluster: u64, lease_ttl_min: i64) -> Bytes {
        let header = Segment {
            cluster,
            lease_ttl_min,
            marks: self.marks.clone(),
            entries: Vec::new(),
        };
        let extension = Extension {
            windows: self.windows.clone(),
            previous_term: self.previous_term,
        };
        let length = header.encoded_len() + extension.encoded_len() + self.entries.len();
        let mut bytes = Vec::with_capacity(length + DIGEST_BYTES);
        header
            .encode(&mut bytes)
            .expect("encoding into a Vec cannot fail");
        extension
            .encode(&mut bytes)
            .expect("encoding into a Vec cannot fail");
        bytes.extend_from_slice(&self.entries);
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_segment() -> Bytes {
        let mut builder = Builder::default();
        builder.mark(Moment(1));
        for index in 5..8 {
            builder.add(&Entry::normal(2, index, Bytes::from_static(b"content")));
            builder.mark(Moment(index as i64));
            builder.mark(Moment(100));
        }
        assert_eq!(builder.range(), Some((5, 7)));
        builder.finish(9, 2)
    }

    #[test]
    fn segment_round_trips() {
        let segment = Segment::read("s", sample_segment(), 5, 7).unwrap();
        assert_eq!(segment.cluster, 9);
        let times: Vec<_> = segment.marks.iter().map(|mark| mark.time).collect();
        assert_eq!(times, [5, 6, 7], "each entry keeps its first timestamp");
        assert_eq!(segment.entries[2].payload(), &b"content"[..]);
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let whole = sample_segment();
        for at in 0..whole.len() {
            let mut bytes = whole.to_vec();
            bytes[at] ^= 1;
            assert!(Segment::read("s", bytes.into(), 5, 7).is_err(), "{at}");
            assert!(Segment::read("s", whole.slice(..at), 5, 7).is_err(), "{at}");
        }
        let other = Segment::read("a/b.pb", whole, 5, 8).unwrap_err();
        assert_eq!(
            other.to_string(),
            "a/b.pb is damaged: its entries do not match the index range in its name"
        );
    }
}
