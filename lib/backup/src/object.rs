//! The names of objects, which say what is in them: a listing is all that it takes to choose.

use crate::moment::Moment;

/// What an object holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The whole state after this entry.
    Image {
        /// The entry.
        index: u64,
    },
    /// All entries from the first to the last.
    Segment {
        /// The first.
        first: u64,
        /// The last.
        last: u64,
    },
}

/// An image or a segment that lies in a timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// What it holds.
    pub kind: Kind,
    /// The revision that it leads to. A segment may end before it, when its member was busy; never behind it.
    pub revision: i64,
    /// When that was: every write in it had been made by then.
    pub time: Moment,
    /// Its length.
    pub bytes: u64,
    /// Where it lies, from the place on.
    pub path: String,
}

/// Where an image lies.
pub fn snapshot_path(timeline: &str, index: u64, revision: i64, time: Moment) -> String {
    let time = time.to_name();
    format!("{timeline}/image-{index:016}-r{revision}-{time}.db")
}

/// Where a segment lies.
pub fn segment_path(timeline: &str, first: u64, last: u64, revision: i64, time: Moment) -> String {
    let time = time.to_name();
    format!("{timeline}/log-{first:016}-{last:016}-r{revision}-{time}.pb")
}

impl Object {
    /// What the path says; none for what is not ours.
    pub(crate) fn parse(path: &str, bytes: u64) -> Option<Self> {
        let (_, name) = path.rsplit_once('/')?;
        let (kind, rest) = if let Some(rest) = name.strip_prefix("image-") {
            let (index, rest) = rest.strip_suffix(".db")?.split_once("-r")?;
            let index = index.parse().ok()?;
            (Kind::Image { index }, rest)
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

    /// The last entry that is in it.
    pub fn last(&self) -> u64 {
        match self.kind {
            Kind::Image { index } => index,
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
        let object = Object::parse(&path, 8).expect("it is ours");
        let kind = Kind::Segment {
            first: 12,
            last: 345,
        };
        assert_eq!((object.kind, object.revision), (kind, 99));
        assert_eq!((object.time, object.bytes), (time, 8));
        let object = Object::parse(&snapshot_path("7/line", 12, 99, time), 8).expect("it is ours");
        assert_eq!(
            (object.kind, object.last()),
            (Kind::Image { index: 12 }, 12)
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
