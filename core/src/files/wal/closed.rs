//! Read access to closed WAL segments, concurrently with the writer. Segments are found by file
//! name. The last segment, which the writer still appends to, is never listed.

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

use super::read::Entries;
use super::{Options, segment};
use crate::primitives::disk::{Disk, DiskError};
use crate::primitives::types::Index;

/// A segment that the writer no longer appends to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClosedSegment {
    pub(crate) path: String,
    /// The Raft index of the segment's first entry, taken from its file name. `last` is one less
    /// than the index in the next segment's file name. Some entries in `first..=last` may be
    /// obsolete, because a later segment can overwrite them.
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The path of the segment with the next sequence number, if it exists.
    pub(super) successor: Option<String>,
}

/// Lists the closed WAL segments, oldest first. Every segment except the newest is closed, because
/// the writer appends only to the newest.
pub(crate) fn closed_segments(
    disk: &impl Disk,
    options: &Options,
) -> Result<Vec<ClosedSegment>, DiskError> {
    let names = disk.list(&options.directory)?;
    let firsts = names
        .iter()
        .filter_map(|name| Some((name, segment::parse_name(name)?)));
    let with_next = firsts.clone().zip(firsts.skip(1));
    let segments = with_next.map(
        |((name, (sequence, first)), (next_name, next))| ClosedSegment {
            path: options.path(name),
            first,
            last: Index(next.1.0.saturating_sub(1)),
            successor: (next.0.checked_sub(1) == Some(sequence)).then(|| options.path(next_name)),
        },
    );
    Ok(segments.collect())
}

/// Iterates over the entries in a segment, stopping at the first invalid frame. The payloads are
/// zero-copy slices of `content`.
pub(crate) fn entries_in(content: &Bytes) -> impl Iterator<Item = Entry> {
    Entries::new(content, 0, None)
}
