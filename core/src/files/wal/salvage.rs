//! Reads the intact records of a damaged WAL.
//!
//! Recovery stops at damage, but a salvage skips it. The skipped records may have replaced entries
//! that are still readable. Raft replaces only uncommitted entries, so this module drops those
//! whenever a later record suggests that they were replaced.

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
    /// The commit index of the last intact hard state.
    pub(crate) commit: u64,
    /// Whether unreadable data follows the last entry. It is damage or a torn write.
    pub(crate) has_damaged_end: bool,
}

impl IntactEntries {
    /// Reads `segments`, which must be in order.
    pub(crate) fn read(segments: &[Bytes]) -> Self {
        let mut found = Self::default();
        for item in segments.iter().flat_map(Reader::new) {
            match item {
                Item::Record(RecordBody::Entry(entry)) => found.append(entry),
                Item::Record(RecordBody::State(state)) => found.commit = state.commit,
                Item::Record(RecordBody::Snapshot(snapshot)) => found.on_snapshot(&snapshot),
                Item::Record(RecordBody::Crc(_) | RecordBody::Metadata(_)) => {}
                Item::Unreadable => found.has_damaged_end = true,
            }
        }
        found
    }

    fn append(&mut self, entry: Entry) {
        // As in Raft, an entry replaces the one at its index and all later ones.
        self.truncate_from(entry.index);
        // If the term changed within the unreadable data, the new leader may have replaced more.
        let is_other_term = self.last().is_some_and(|last| last.term != entry.term);
        if self.has_damaged_end && is_other_term {
            self.drop_uncommitted();
        }
        self.has_damaged_end = false;
        self.entries.insert(entry.index, entry);
    }

    /// Drops the uncommitted entries if a snapshot from another leader has replaced the log.
    fn on_snapshot(&mut self, snapshot: &walpb::Snapshot) {
        // The log agrees with the snapshot if it has the snapshot's term at the snapshot's index,
        // or at its own end if it is shorter. A gap at that index proves nothing.
        let compared = match self.last() {
            Some(last) if last.index < snapshot.index => Some(last),
            _ => self.entries.get(&snapshot.index),
        };
        if compared.is_some_and(|entry| entry.term != snapshot.term) {
            self.drop_uncommitted();
        }
    }

    fn last(&self) -> Option<&Entry> {
        self.entries.values().next_back()
    }

    fn drop_uncommitted(&mut self) {
        self.truncate_from(self.commit.saturating_add(1));
    }

    fn truncate_from(&mut self, index: u64) {
        self.entries.split_off(&index);
    }
}

/// Returns the IDs in the header of `segment`, if it is intact.
pub fn owner_of(segment: &Bytes) -> Option<Metadata> {
    // The header is a CRC record and a metadata record. The second is valid only after the first.
    let mut reader = Reader::new(segment);
    let (Item::Record(_), Item::Record(RecordBody::Metadata(bytes))) =
        (reader.next()?, reader.next()?)
    else {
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
    let indexes = Reader::new(segment).filter_map(|item| match item {
        Item::Record(RecordBody::Entry(entry)) => Some(entry.index),
        Item::Record(RecordBody::State(state)) => Some(state.commit),
        Item::Record(_) | Item::Unreadable => None,
    });
    indexes.max()
}

/// One piece of a segment.
enum Item {
    /// A record that matches its checksum.
    Record(RecordBody),
    /// Damage or a torn write. One damaged record can yield several of these.
    Unreadable,
}

/// Iterates over a segment, and continues after damage.
struct Reader<'a> {
    segment: &'a Bytes,
    /// The offset at which to look for the next frame. Frames are aligned to [`LENGTH_BYTES`].
    offset: usize,
    /// The running CRC that the previous record stored, if that record could be parsed.
    checksum: Option<u32>,
}

impl<'a> Reader<'a> {
    fn new(segment: &'a Bytes) -> Self {
        Self {
            segment,
            offset: 0,
            checksum: None,
        }
    }

    /// Verifies the record `bytes`, whose frame claims that the next one is at `next_offset`.
    fn read_record(&mut self, bytes: Bytes, next_offset: usize) -> Item {
        let Ok(parsed) = walpb::Record::decode(bytes.clone()) else {
            // The frame's length can be wrong too, so look for the next frame inside this one.
            self.checksum = None;
            self.offset += LENGTH_BYTES;
            return Item::Unreadable;
        };
        let verified = record::decode(bytes, self.checksum);
        // Even if this record's data is damaged, its stored CRC can verify the next record.
        self.checksum = Some(parsed.crc);
        self.offset = next_offset;
        match verified {
            Ok((body, _)) => Item::Record(body),
            Err(_) => Item::Unreadable,
        }
    }

    /// Moves past an invalid length word, or past a run of zeros. Returns `None` if only zeros
    /// remain, which is the normal end of a segment.
    fn skip_to_next_candidate(&mut self) -> Option<Item> {
        let rest = self.segment.get(self.offset..)?;
        let zero_bytes = rest.iter().position(|byte| *byte != 0)?;
        let skipped_words = (zero_bytes / LENGTH_BYTES).max(1);
        self.offset += skipped_words * LENGTH_BYTES;
        Some(Item::Unreadable)
    }
}

impl Iterator for Reader<'_> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        match frame::read(self.segment, self.offset) {
            ParsedFrame::Frame { record, next } => {
                Some(self.read_record(self.segment.slice(record), next))
            }
            ParsedFrame::End | ParsedFrame::Truncated | ParsedFrame::Malformed(_) => {
                self.skip_to_next_candidate()
            }
        }
    }
}
