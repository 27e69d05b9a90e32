//! A stretch of the committed log with the moments at which it had come how far.
//!
//! ```text
//!   protobuf message { cluster = 1, marks = 2, entries = 3 (etcd's raftpb.Entry), lease_ttl_min = 4,
//!                      windows = 5 } | SHA-256 of it
//! ```
//!
//! The digest stands where `etcdctl snapshot save` puts that of an image.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::Entry;
use sha2::{Digest as _, Sha256};

use crate::moment::Moment;

const DIGEST_BYTES: usize = 32;

/// The number of the entries' field.
const ENTRIES_TAG: u32 = 3;

/// What a segment holds.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Segment {
    /// The cluster whose log it is.
    #[prost(uint64, tag = "1")]
    pub cluster: u64,
    /// How far the log had come when; in order, the last one at the last entry.
    #[prost(message, repeated, tag = "2")]
    pub marks: Vec<Mark>,
    /// The entries, without gaps.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<Entry>,
    /// The TTL, in seconds, to which the members raise shorter ones when they apply a grant.
    #[prost(int64, tag = "4")]
    pub lease_ttl_min: i64,
}

/// By this moment, everything up to this entry had been applied.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Mark {
    /// In milliseconds since 1970.
    #[prost(int64, tag = "1")]
    pub time: i64,
    /// The entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// Entries whose time is known only roughly: after `since`, and no later than their mark.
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

/// The fields of a segment that version 0.1.0 neither writes nor reads.
#[derive(Clone, PartialEq, prost::Message)]
struct Extension {
    #[prost(message, repeated, tag = "5")]
    windows: Vec<UncertaintyWindow>,
}

/// Why an object cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path} is damaged: {problem}")]
pub struct Damaged {
    /// The object.
    pub path: String,
    /// What is wrong with it.
    pub problem: String,
}

impl Damaged {
    /// Damage in an object.
    pub fn new(path: &str, problem: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            problem: problem.into(),
        }
    }
}

impl Segment {
    /// Reads and checks a segment that should hold these entries.
    ///
    /// # Errors
    /// If a bit of it is not as it was written, or it is another one.
    pub fn read(path: &str, bytes: Bytes, first: u64, last: u64) -> Result<Self, Damaged> {
        Self::read_all(path, bytes, first, last).map(|(segment, _)| segment)
    }

    pub(crate) fn read_all(
        path: &str,
        bytes: Bytes,
        first: u64,
        last: u64,
    ) -> Result<(Self, Vec<UncertaintyWindow>), Damaged> {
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
        Ok((segment, extension.windows))
    }

    /// The time by which an entry of this segment had been applied.
    pub fn time_of(&self, index: u64) -> Option<Moment> {
        let at = self.marks.partition_point(|mark| mark.index < index);
        self.marks.get(at).map(|mark| Moment(mark.time))
    }
}

/// Verifies and strips the digest at the end of an object.
pub(crate) fn checked_content(path: &str, bytes: &Bytes) -> Result<Bytes, Damaged> {
    let length = bytes.len().checked_sub(DIGEST_BYTES);
    let length = length.ok_or_else(|| Damaged::new(path, "it is truncated"))?;
    check_digest(path, &bytes[length..], &Sha256::digest(&bytes[..length]))?;
    Ok(bytes.slice(..length))
}

/// Compares the digest that an object ends with to that of its content.
///
/// # Errors
/// If they differ.
pub fn check_digest(path: &str, expected: &[u8], found: &[u8]) -> Result<(), Damaged> {
    if expected == found {
        return Ok(());
    }
    Err(Damaged::new(
        path,
        "its SHA-256 checksum does not match its content",
    ))
}

/// A segment that grows, as the bytes that it will be written as.
#[derive(Debug, Default)]
pub struct Builder {
    entries: Vec<u8>,
    marks: Vec<Mark>,
    windows: Vec<UncertaintyWindow>,
    range: Option<(u64, u64)>,
}

impl Builder {
    /// Adds the next entry.
    ///
    /// # Panics
    ///
    /// If it does not follow the last one.
    pub fn add(&mut self, entry: &Entry) {
        let first = match self.range {
            Some((first, last)) => {
                assert_eq!(entry.index, last + 1, "a segment has no gaps");
                first
            }
            None => entry.index,
        };
        self.range = Some((first, entry.index));
        prost::encoding::message::encode(ENTRIES_TAG, entry, &mut self.entries);
    }

    /// Adds the next entry with its time, and with a lower bound if that time is imprecise.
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

    /// Notes that everything in it had been applied by now.
    pub fn mark(&mut self, now: Moment) {
        if let Some((_, index)) = self.range
            && self.marks.last().is_none_or(|last| last.index < index)
        {
            let time = now.0;
            self.marks.push(Mark { time, index });
        }
    }

    /// The first and the last entry, if there are any.
    pub fn range(&self) -> Option<(u64, u64)> {
        self.range
    }

    /// About how long it has become.
    pub fn bytes(&self) -> usize {
        self.entries.len()
    }

    /// The whole object.
    pub fn finish(&self, cluster: u64, lease_ttl_min: i64) -> Bytes {
        let head = Segment {
            cluster,
            lease_ttl_min,
            marks: self.marks.clone(),
            entries: Vec::new(),
        };
        let windows = self.windows.clone();
        let extension = Extension { windows };
        let length = head.encoded_len() + extension.encoded_len() + self.entries.len();
        let mut bytes = Vec::with_capacity(length + DIGEST_BYTES);
        head.encode(&mut bytes).expect("a vector grows");
        extension.encode(&mut bytes).expect("a vector grows");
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
        let segment = Segment::read("s", sample_segment(), 5, 7).expect("it is whole");
        assert_eq!(segment.cluster, 9);
        let times: Vec<_> = segment.marks.iter().map(|mark| mark.time).collect();
        assert_eq!(times, [5, 6, 7], "the first moment of each counts");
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
        let other = Segment::read("a/b.pb", whole, 5, 8).expect_err("it has no entry 8");
        assert_eq!(
            other.to_string(),
            "a/b.pb is damaged: its entries do not match the index range in its name"
        );
    }
}
