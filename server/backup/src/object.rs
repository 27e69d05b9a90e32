//! The names of backup objects. Each name encodes the object's Raft indexes, revision and time, so
//! a restore can be planned from the list of names without reading any object.

use crate::label;
use crate::moment::Moment;

/// The type of a backup object, and the Raft indexes that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A full snapshot of the store.
    Snapshot {
        /// The index of the last Raft entry applied to the snapshot.
        index: u64,
    },
    /// A log segment: a contiguous range of committed Raft entries.
    Segment {
        /// The index of the first entry.
        first: u64,
        /// The index of the last entry, inclusive.
        last: u64,
    },
}

/// A snapshot or log segment, stored as one file or S3 object in the backup target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Whether the object is a snapshot or a log segment, and the Raft indexes that it covers.
    pub kind: Kind,
    /// The store revision after the last Raft entry that this object covers. For a log segment from
    /// a busy member, the value can be higher than the true revision. The reason is that the member
    /// samples its revision periodically, not after every entry.
    pub revision: i64,
    /// The time by which every write in the object had been applied.
    pub time: Moment,
    /// The object's size in bytes.
    pub bytes: u64,
    /// The object's path, relative to the root of the backup target.
    pub path: String,
}

/// Returns the path of a full snapshot in the directory `timeline`.
pub fn snapshot_path(timeline: &str, index: u64, revision: i64, time: Moment) -> String {
    let time = time.to_name();
    format!("{timeline}/image-{index:016}-r{revision}-{time}.db")
}

/// Returns the path of a log segment in the directory `timeline`.
pub fn segment_path(timeline: &str, first: u64, last: u64, revision: i64, time: Moment) -> String {
    let time = time.to_name();
    format!("{timeline}/log-{first:016}-{last:016}-r{revision}-{time}.pb")
}

impl Object {
    /// Parses an object's path. Returns `None` if the path does not name a snapshot or segment.
    pub(crate) fn parse(path: &str, bytes: u64) -> Option<Self> {
        let unlabeled = label::strip(path);
        let (_, name) = unlabeled.rsplit_once('/')?;
        let (kind, rest) = if let Some(rest) = name.strip_prefix("image-") {
            let (index, rest) = rest.strip_suffix(".db")?.split_once("-r")?;
            let index = index.parse().ok()?;
            (Kind::Snapshot { index }, rest)
        } else {
            let rest = name.strip_prefix("log-")?.strip_suffix(".pb")?;
            let (range, rest) = rest.split_once("-r")?;
            let (first, last) = range.split_once('-')?;
            let (first, last) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then_some((Kind::Segment { first, last }, rest))?
        };
        let (revision, time) = rest.split_once('-')?;
        Some(Self {
            kind,
            revision: revision.parse().ok()?,
            time: Moment::from_name(time)?,
            bytes,
            path: path.to_owned(),
        })
    }

    /// Returns the end of the public key that the object is encrypted to, if it is encrypted.
    pub fn key_id(&self) -> Option<&str> {
        label::key_id(&self.path)
    }

    /// Returns the index of the last Raft entry that the object covers.
    pub fn last(&self) -> u64 {
        match self.kind {
            Kind::Snapshot { index } => index,
            Kind::Segment { last, .. } => last,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_names_round_trip_and_invalid_names_are_ignored() {
        let time = Moment(1_798_723_844_123);
        let path = segment_path("7/line", 12, 345, 99, time);
        let object = Object::parse(&path, 8).unwrap();
        let kind = Kind::Segment {
            first: 12,
            last: 345,
        };
        assert_eq!((object.kind, object.revision), (kind, 99));
        assert_eq!((object.time, object.bytes), (time, 8));
        let object = Object::parse(&snapshot_path("7/line", 12, 99, time), 8).unwrap();
        assert_eq!(
            (object.kind, object.last()),
            (Kind::Snapshot { index: 12 }, 12)
        );
        for path in [
            "log-1-2-r3-20261231T131044.123Z.pb",
            "7/line/log-2-1-r3-20261231T131044.123Z.pb",
            "7/line/log-1-2-r3-20261231T131044.123Z.pb.part",
            "7/line/image-1-r3-soon.db",
            "7/line/notes.txt",
        ] {
            assert_eq!(Object::parse(path, 8), None, "{path}");
        }
    }
}
