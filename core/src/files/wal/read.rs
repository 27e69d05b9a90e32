//! Reads entries back from WAL segments, for followers that lag behind the in-memory log cache.

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

use super::error::WalError;
use super::frame::{self, ParsedFrame};
use super::log::Span;
use super::record::{self, Mismatch, RecordBody};
use super::segment::Segment;
use crate::files::wal::Wal;
use crate::primitives::disk::{Content, Disk, DiskFile};
use crate::primitives::types::Index;

impl<D: Disk> Wal<D> {
    /// Returns the entries `first..=last`. If Raft has overwritten an entry, only its latest
    /// version is returned. The read is zero-copy if the disk supports memory maps.
    ///
    /// The read stops once the total payload size exceeds `bytes_max`, but not before the first
    /// entry. The result is empty if the WAL does not contain `first`. If the WAL ends before
    /// `last`, the result ends there too.
    pub fn read_entries(
        &mut self,
        first: Index,
        last: Index,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, WalError> {
        self.flush()?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for span in self.log.spans_from(first) {
            if span.first > last || bytes > bytes_max {
                break;
            }
            let segment = find_segment(&mut self.segments, span.position.sequence);
            read_span(segment, span, first, last, |entry| {
                bytes += entry
                    .data
                    .as_ref()
                    .map_or(0, |payload| payload.len() as u64);
                entries.push(entry);
                bytes <= bytes_max
            })?;
        }
        Ok(entries)
    }

    /// Returns the path, content and last index of each segment that recovery or a read has mapped.
    pub fn mapped_segments(&self) -> Vec<(&str, Content, Index)> {
        let later = self.segments.iter().skip(1);
        let lasts = later.map(|it| Index(it.first.0.saturating_sub(1)));
        let segments = self.segments.iter().zip(lasts.chain([self.log.last()]));
        segments
            .filter_map(|(it, last)| Some((&*it.path, it.cached.clone()?.0, last)))
            .collect()
    }

    /// Releases the memory that caches the contents of WAL segments. A segment is cached when
    /// [`Wal::read_entries`] or recovery reads it.
    pub(crate) fn release_read(&mut self) {
        for segment in &mut self.segments {
            segment.release();
        }
    }
}

fn find_segment<F>(segments: &mut [Segment<F>], sequence: u64) -> &mut Segment<F> {
    let at = segments.partition_point(|segment| segment.sequence < sequence);
    assert_eq!(
        segments[at].sequence, sequence,
        "every span refers to an open segment"
    );
    &mut segments[at]
}

/// Reads `span`, which is a run of consecutive entries in `segment`. Calls `visit` for each entry
/// whose index is in `first..=last`, and stops when `visit` returns `false`.
fn read_span<F: DiskFile>(
    segment: &mut Segment<F>,
    span: &Span,
    first: Index,
    last: Index,
    mut visit: impl FnMut(Entry) -> bool,
) -> Result<(), WalError> {
    let content = segment.content()?;
    let offset = usize::try_from(span.position.offset).expect("a segment fits the address space");
    let mut entries = Entries::new(&content, offset, Some(span.position.checksum));
    for entry in &mut entries {
        let index = Index(entry.index);
        if index > last || (index >= first && !visit(entry)) || index >= span.last {
            return Ok(());
        }
    }
    let expected = format!("frames up to entry {}", span.last.0);
    let fault = entries
        .error
        .unwrap_or(Mismatch::new(expected, "no further frame"));
    Err(fault.at(&segment.path, entries.offset as u64))
}

/// An iterator over the entries in a segment, which stops at the first invalid frame. The payloads
/// are zero-copy slices of the segment.
pub(super) struct Entries<'a> {
    content: &'a Bytes,
    /// The offset of the next frame. `checksum` is the running CRC at that offset.
    offset: usize,
    checksum: Option<u32>,
    /// The decoding error that ended the iteration, if any.
    error: Option<Mismatch>,
}

impl<'a> Entries<'a> {
    pub(super) fn new(content: &'a Bytes, offset: usize, checksum: Option<u32>) -> Self {
        Self {
            content,
            offset,
            checksum,
            error: None,
        }
    }
}

impl Iterator for Entries<'_> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        while let ParsedFrame::Frame { record, next } = frame::read(self.content, self.offset) {
            let decoded = record::decode(self.content.slice(record), self.checksum);
            let (record, after) = decoded.map_err(|fault| self.error = Some(fault)).ok()?;
            self.offset = next;
            self.checksum = Some(after);
            if let RecordBody::Entry(entry) = record {
                return Some(entry);
            }
        }
        None
    }
}
