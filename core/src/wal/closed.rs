//! Segments that the writer has left, for readers beside it. They go by names, and never see the one that is written.

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

use super::read::Entries;
use super::{Options, segment};
use crate::disk::{Disk, DiskError};
use crate::types::Index;

/// A segment that changes no more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClosedSegment {
    pub(crate) path: String,
    /// The entries that it took the log from and to. Some of them may have been replaced since.
    pub(crate) first: Index,
    pub(crate) last: Index,
}

/// Those that are there now, oldest first.
pub(crate) fn closed_segments(
    disk: &impl Disk,
    options: &Options,
) -> Result<Vec<ClosedSegment>, DiskError> {
    let names = disk.list(&options.directory)?;
    let firsts = names
        .iter()
        .filter_map(|name| Some((name, segment::parse_name(name)?.1)));
    let with_next = firsts.clone().zip(firsts.skip(1));
    let segments = with_next.map(|((name, first), (_, next))| ClosedSegment {
        path: options.path(name),
        first,
        last: Index(next.0.saturating_sub(1)),
    });
    Ok(segments.collect())
}

/// The entries in the content of a segment, up to the first frame that is not good; their data are slices of it.
pub(crate) fn entries_in(content: &Bytes) -> impl Iterator<Item = Entry> {
    Entries::new(content, 0, None)
}
