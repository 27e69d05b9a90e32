//! Reads the intact records of a damaged WAL.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::raftpb::Entry;
use quorate_proto::{etcdserverpb, walpb};

use super::Metadata;
use super::frame::{self, LENGTH_BYTES, ParsedFrame};
use super::record::{self, RecordBody};
use crate::primitives::types::{ClusterId, MemberId};

/// The entries of one WAL that match their checksums. There can be gaps.
#[derive(Debug, Default)]
pub(crate) struct IntactEntries {
    pub(crate) entries: BTreeMap<u64, Entry>,
    pub(crate) commit: u64,
    /// Whether unreadable data follows the last entry. It is damage or a torn write.
    pub(crate) has_damaged_end: bool,
}

impl IntactEntries {
    /// Reads `segments`, which must be in order.
    pub(crate) fn read(segments: &[Bytes]) -> Self {
        let mut found = Self::default();
        for record in segments.iter().flat_map(records) {
            match record {
                Some(RecordBody::Entry(entry)) => found.append(entry),
                Some(RecordBody::State(state)) => found.commit = state.commit,
                Some(RecordBody::Snapshot(it)) => found.on_snapshot(it.index, it.term),
                Some(RecordBody::Crc(_) | RecordBody::Metadata(_)) => {}
                None => found.has_damaged_end = true,
            }
        }
        found
    }

    /// Drops the uncommitted entries if a snapshot from the leader has replaced the log.
    fn on_snapshot(&mut self, index: u64, term: u64) {
        let last = self
            .entries
            .values()
            .next_back()
            .filter(|it| it.index < index);
        if self
            .entries
            .get(&index)
            .or(last)
            .is_some_and(|it| it.term != term)
        {
            self.entries.split_off(&self.commit.saturating_add(1));
        }
    }

    fn append(&mut self, entry: Entry) {
        self.entries.split_off(&entry.index);
        // The unreadable records may have overwritten the uncommitted entries of an earlier term.
        let is_earlier = |it: &Entry| it.term != entry.term;
        if std::mem::take(&mut self.has_damaged_end)
            && self.entries.values().next_back().is_some_and(is_earlier)
        {
            self.entries.split_off(&self.commit.saturating_add(1));
        }
        self.entries.insert(entry.index, entry);
    }
}

/// Returns the IDs in the header of `segment`, if it is intact.
pub fn owner_of(segment: &Bytes) -> Option<Metadata> {
    let RecordBody::Metadata(bytes) = records(segment).map_while(|it| it).nth(1)? else {
        return None;
    };
    let ids = etcdserverpb::Metadata::decode(bytes).ok()?;
    Some(Metadata {
        member: MemberId(ids.node_id),
        cluster: ClusterId(ids.cluster_id),
    })
}

/// Returns the highest entry index or commit index in the readable records of `segment`.
pub fn last_intact_index(segment: &Bytes) -> Option<u64> {
    let indexes = records(segment).filter_map(|record| match record? {
        RecordBody::Entry(entry) => Some(entry.index),
        RecordBody::State(state) => Some(state.commit),
        _ => None,
    });
    indexes.max()
}

/// Iterates over the records, with `None` for unreadable data. Each record stores the running CRC,
/// so verification resumes at the record after a damaged one.
fn records(segment: &Bytes) -> impl Iterator<Item = Option<RecordBody>> {
    let (mut offset, mut checksum) = (0, None);
    std::iter::from_fn(move || {
        let ParsedFrame::Frame { record, next } = frame::read(segment, offset) else {
            let zeros = segment.get(offset..)?.iter().position(|byte| *byte != 0)?;
            offset += (zeros / LENGTH_BYTES).max(1) * LENGTH_BYTES;
            return Some(None);
        };
        let bytes = segment.slice(record);
        let body = record::decode(bytes.clone(), checksum).ok();
        // An undecodable record can have a wrong length, so search inside it for the next frame.
        checksum = walpb::Record::decode(bytes).ok().map(|it| it.crc);
        offset = checksum.map_or(offset + LENGTH_BYTES, |_| next);
        Some(body.map(|(body, _)| body))
    })
}
