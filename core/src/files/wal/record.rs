//! Encoding and decoding of WAL records, which are chained by a running CRC.
//!
//! Records are encoded directly into their frames, and decoded from a mapped segment without
//! copying. This module performs no I/O and does not interpret the sequence of records.
//!
//! A record is a protobuf message with a type (tag `0x08`), a checksum (tag `0x10`) and data (tag
//! `0x1a`):
//!
//! ```text
//! type           data
//! 1 metadata     etcdserverpb.Metadata
//! 2 entry        raftpb.Entry
//! 3 hard state   raftpb.HardState
//! 4 CRC          none
//! 5 snapshot     walpb.Snapshot
//! ```
//!
//! The checksum is the CRC-32C of the data of *all* records since the WAL was created, including
//! the current one. It covers neither the type nor the length, so the decoder also checks that the
//! data has the exact shape of its type: a bit flip cannot turn an entry into a hard state. The
//! decoder leaves metadata opaque, and the recovery scan checks its position and content. A CRC
//! record carries only the running CRC. It is the first record of each segment, and the first
//! record after each sync (see the [`wal`](super) module).

use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::encode_varint;
use quorate_proto::raftpb::{Entry, EntryType, HardState};
use quorate_proto::walpb;

use super::append::SnapshotRecord;
use super::error::{Damage, WalError};
use super::frame::{self, LENGTH_BYTES};
use crate::bugs::failpoint;

/// The maximum length of a protobuf varint.
const VARINT_BYTES_MAX: usize = 10;

/// Encodes WAL records as length-prefixed frames into a buffer that is reused across writes.
#[derive(Debug)]
pub(super) struct Encoder {
    /// Complete frames that have not been written yet.
    buffer: Vec<u8>,
    /// The running CRC after the last encoded record.
    checksum: u32,
}

impl Encoder {
    /// Creates an empty encoder that continues from the running CRC `checksum`.
    pub(super) fn new(checksum: u32) -> Self {
        Self {
            buffer: Vec::new(),
            checksum,
        }
    }

    /// Returns the buffered frames.
    pub(super) fn frames(&self) -> &[u8] {
        &self.buffer
    }

    /// Returns the running CRC after the last encoded record.
    pub(super) fn checksum(&self) -> u32 {
        self.checksum
    }

    /// Empties the buffer after it has been written. The running CRC is kept.
    pub(super) fn clear(&mut self) {
        self.buffer.clear();
    }

    /// Appends a CRC record, which holds the current running CRC and no data.
    pub(super) fn crc_record(&mut self) {
        let start = self.begin_frame(walpb::Record::CRC);
        self.end_frame(start);
    }

    /// Appends the metadata record that every segment header repeats.
    pub(super) fn metadata(&mut self, metadata: &[u8]) {
        self.record(walpb::Record::METADATA, metadata, &[]);
    }

    /// Appends a Raft entry. The payload is copied only once, into the buffer.
    pub(super) fn entry(&mut self, entry: &Entry) {
        let mut head = FieldBuffer::new();
        if let Some(kind) = entry.r#type {
            head.field(0x08, kind as u64); // Negative enums are sign-extended on the wire.
        }
        head.field(0x10, entry.term);
        head.field(0x18, entry.index);
        let payload: &[u8] = match &entry.data {
            None => &[],
            Some(payload) => {
                head.field(0x22, payload.len() as u64);
                payload
            }
        };
        self.record(walpb::Record::ENTRY, head.bytes(), payload);
    }

    /// Appends a hard state record.
    pub(super) fn hard_state(&mut self, state: &HardState) {
        self.record(walpb::Record::STATE, FieldBuffer::state(state).bytes(), &[]);
    }

    /// Appends a snapshot record. The initial record at index 0 has no `ConfState`.
    pub(super) fn snapshot(&mut self, snapshot: &SnapshotRecord) {
        let conf_state = (snapshot.index.0 > 0).then(|| snapshot.conf_state.clone());
        let encoded = walpb::Snapshot {
            index: snapshot.index.0,
            term: snapshot.term.0,
            conf_state,
        }
        .encode_to_vec();
        self.record(walpb::Record::SNAPSHOT, &encoded, &[]);
    }

    /// Appends a record whose data is `head` followed by `payload`.
    fn record(&mut self, kind: i64, head: &[u8], payload: &[u8]) {
        self.checksum = crc32c::crc32c_append(self.checksum, head);
        self.checksum = crc32c::crc32c_append(self.checksum, payload);
        let start = self.begin_frame(kind);
        self.buffer.put_u8(0x1a);
        encode_varint((head.len() + payload.len()) as u64, &mut self.buffer);
        self.buffer.extend_from_slice(head);
        self.buffer.extend_from_slice(payload);
        self.end_frame(start);
    }

    /// Starts a frame, writes the record's type and checksum, and returns the frame's offset.
    fn begin_frame(&mut self, kind: i64) -> usize {
        let start = self.buffer.len();
        self.buffer.put_u64_le(0);
        self.buffer.put_u8(0x08);
        encode_varint(kind as u64, &mut self.buffer);
        self.buffer.put_u8(0x10);
        encode_varint(u64::from(self.checksum), &mut self.buffer);
        start
    }

    /// Pads the frame at offset `start`, and fills in its 8-byte length prefix.
    fn end_frame(&mut self, start: usize) {
        let record_bytes = self.buffer.len() - start - LENGTH_BYTES;
        self.buffer.put_bytes(0, frame::padding(record_bytes));
        self.buffer[start..start + LENGTH_BYTES]
            .copy_from_slice(&frame::length_word(record_bytes).to_le_bytes());
    }
}

/// An upper bound on the bytes that an entry occupies beyond its payload, including framing and
/// padding.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize =
    2 * LENGTH_BYTES + 12 + 1 + 5 * (1 + VARINT_BYTES_MAX);

/// An upper bound on the framed size of a hard state record or a CRC record.
const STATE_BYTES_MAX: usize = ENTRY_OVERHEAD_BYTES;

/// An upper bound on the other records of a write: a CRC, a hard state and a snapshot.
pub(crate) const WRITE_OVERHEAD_BYTES: usize = 3 * STATE_BYTES_MAX;

/// A stack buffer for encoding the varint fields of a protobuf message.
struct FieldBuffer {
    bytes: [u8; 4 * (1 + VARINT_BYTES_MAX)],
    length: usize,
}

impl FieldBuffer {
    fn new() -> Self {
        Self {
            bytes: [0; 4 * (1 + VARINT_BYTES_MAX)],
            length: 0,
        }
    }

    fn state(state: &HardState) -> Self {
        let mut head = Self::new();
        head.field(0x08, state.term);
        head.field(0x10, state.vote);
        head.field(0x18, state.commit);
        head
    }

    fn field(&mut self, tag: u8, value: u64) {
        let mut rest = &mut self.bytes[self.length..];
        let available = rest.len();
        rest.put_u8(tag);
        encode_varint(value, &mut rest);
        self.length += available - rest.len();
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// A decoded WAL record.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RecordBody {
    /// The encoded IDs of the member and cluster that own the WAL.
    Metadata(Bytes),
    /// A Raft entry, whose payload is a zero-copy slice of the segment.
    Entry(Entry),
    /// A Raft hard state.
    State(HardState),
    /// The running CRC at this point in the WAL.
    Crc(u32),
    /// A snapshot record, which states that a checkpoint (`db` file) at its index and term is
    /// durable.
    Snapshot(walpb::Snapshot),
}

/// A description of invalid WAL data, without its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    pub(super) expected: String,
    pub(super) found: String,
}

impl Mismatch {
    pub(super) fn new(expected: impl Into<String>, found: impl Into<String>) -> Self {
        Self {
            expected: expected.into(),
            found: found.into(),
        }
    }

    /// Converts the mismatch into a corruption error at `offset` in the segment `path`.
    pub(super) fn at(self, path: &str, offset: u64) -> WalError {
        WalError::Damaged(self.damage_at(path, offset))
    }

    pub(super) fn damage_at(self, path: &str, offset: u64) -> Damage {
        let Self { expected, found } = self;
        Damage {
            path: path.to_owned(),
            offset,
            expected,
            found,
        }
    }
}

/// Decodes a record and verifies it against the running CRC `checksum`, which is `None` before the
/// first CRC record. Returns the record and the updated CRC.
pub(super) fn decode(bytes: Bytes, checksum: Option<u32>) -> Result<(RecordBody, u32), Mismatch> {
    let record = walpb::Record::decode(bytes)
        .map_err(|error| Mismatch::new("a record", format!("undecodable bytes: {error}")))?;
    if record.r#type == walpb::Record::CRC {
        return decode_crc_record(&record, checksum);
    }
    let data = record.data.unwrap_or_default();
    let Some(checksum) = checksum else {
        let found = format!("a record of type {}", record.r#type);
        return Err(Mismatch::new("a CRC record", found));
    };
    let (next, stored) = (crc32c::crc32c_append(checksum, &data), record.crc);
    failpoint!(ChecksumIgnored if next != stored => let stored = next);
    if next != stored {
        let expected = format!("checksum {next:08x}");
        return Err(Mismatch::new(expected, format!("checksum {stored:08x}")));
    }
    let content = match record.r#type {
        walpb::Record::METADATA => RecordBody::Metadata(data),
        walpb::Record::ENTRY => RecordBody::Entry(decode_entry(data)?),
        walpb::Record::STATE => RecordBody::State(decode_state(&data)?),
        walpb::Record::SNAPSHOT => RecordBody::Snapshot(decode_snapshot(&data)?),
        other => {
            let found = format!("type {other}");
            return Err(Mismatch::new("a record of a known type", found));
        }
    };
    Ok((content, next))
}

fn decode_crc_record(
    record: &walpb::Record,
    checksum: Option<u32>,
) -> Result<(RecordBody, u32), Mismatch> {
    if record.data.is_some() {
        return Err(Mismatch::new(
            "a CRC record without data",
            "a CRC record with data",
        ));
    }
    match checksum {
        Some(checksum) if checksum != record.crc => Err(Mismatch::new(
            format!("a CRC record with checksum {checksum:08x}"),
            format!("checksum {:08x}", record.crc),
        )),
        _ => Ok((RecordBody::Crc(record.crc), record.crc)),
    }
}

fn decode_entry(data: Bytes) -> Result<Entry, Mismatch> {
    let entry =
        Entry::decode(data).map_err(|error| Mismatch::new("an entry", error.to_string()))?;
    let kind = entry
        .kind()
        .map_err(|error| Mismatch::new("an entry of a known type", error.to_string()))?;
    if entry.term == 0 || entry.index == 0 {
        let found = format!("term {} index {}", entry.term, entry.index);
        return Err(Mismatch::new("an entry with a term and an index", found));
    }
    if kind != EntryType::EntryNormal && entry.data.is_none() {
        let found = format!("no data in entry {}", entry.index);
        return Err(Mismatch::new("a conf change", found));
    }
    Ok(entry)
}

fn decode_state(data: &[u8]) -> Result<HardState, Mismatch> {
    let state = HardState::decode(data)
        .map_err(|error| Mismatch::new("a hard state", error.to_string()))?;
    if FieldBuffer::state(&state).bytes() != data || state.term == 0 {
        let expected = "a hard state with a term and no other fields";
        return Err(Mismatch::new(expected, format!("{state:?}")));
    }
    Ok(state)
}

fn decode_snapshot(data: &[u8]) -> Result<walpb::Snapshot, Mismatch> {
    let snapshot = walpb::Snapshot::decode(data)
        .map_err(|error| Mismatch::new("a snapshot record", error.to_string()))?;
    if data.is_empty() {
        return Err(Mismatch::new("a snapshot record", "an empty record"));
    }
    Ok(snapshot)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_proto::etcdserverpb::Metadata;
    use quorate_proto::raftpb::{ConfChange, ConfChangeType, ConfState};

    use super::super::frame::ParsedFrame;
    use super::super::scan::{Scan, Tail};
    use super::super::segment::Segment;
    use super::super::tests::decode_all;
    use super::*;
    use crate::primitives::disk::Content;
    use crate::primitives::types::{Index, Term};
    use crate::testing::hex;

    const MEMBER: u64 = 0x8e9e_05c5_2164_694d;

    fn snapshot(index: u64, term: u64, voters: Vec<u64>) -> SnapshotRecord {
        SnapshotRecord {
            index: Index(index),
            term: Term(term),
            conf_state: ConfState::simple(voters, vec![]),
        }
    }

    #[test]
    fn first_records_of_a_new_member_match_etcd() {
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        let metadata = Metadata {
            node_id: MEMBER,
            cluster_id: 0xcdf8_1819_4e3a_8c32,
        };
        encoder.metadata(&metadata.encode_to_vec());
        encoder.snapshot(&snapshot(0, 0, vec![]));
        let context =
            format!(r#"{{"id":{MEMBER},"peerURLs":["http://localhost:2380"],"name":"default"}}"#);
        let change = ConfChange::new(
            0,
            ConfChangeType::ConfChangeAddNode,
            MEMBER,
            Bytes::from(context),
        );
        encoder.entry(&Entry::conf_change(1, 1, &change));
        encoder.hard_state(&HardState {
            term: 1,
            vote: 0,
            commit: 1,
        });
        let put =
            b"\x1a\x0a\x0a\x03foo\x12\x03bar\xa2\x06\x0a\x08\x81\x80\x80\xe0\xd4\xb1\x80\x80\x4d";
        let data = Some(Bytes::from_static(put));
        encoder.entry(&Entry {
            r#type: Some(0),
            term: 2,
            index: 5,
            data,
        });

        let frames = encoder.frames();
        assert_eq!(hex(&frames[..16]), "04000000000000840804100000000000");
        assert_eq!(
            hex(&frames[16..56]),
            "2000000000000000080110bb81c7fc051a1608cdd2918bd2b881cf8e0110b298eaf1948386fccd01"
        );
        assert_eq!(
            hex(&frames[56..80]),
            "0e0000000000008208051094bbc7ed0e1a04080010000000"
        );
        assert_eq!(
            hex(&frames[80..80 + 28]),
            "7200000000000086080210dbf28c8e071a6808011001180122601000"
        );
        assert_eq!(
            hex(&frames[208..232]),
            "1000000000000000080310cf90aeea021a06080110001801"
        );
        assert_eq!(
            hex(&frames[232..]),
            "2b00000000000085080210adfcccf30a1a2108001002180522191a0a0a03666f6f1203626172a2060a08818080e0d4b180804d0000000000"
        );
    }

    #[test]
    fn running_crc_matches_etcd() {
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        assert_eq!(encoder.frames().len(), 16);
        encoder.metadata(b"somedata");
        assert_eq!(
            (encoder.frames().len(), encoder.checksum()),
            (48, 0x741f_6a05)
        );
        encoder.snapshot(&snapshot(0, 0, vec![]));
        assert_eq!(
            (encoder.frames().len(), encoder.checksum()),
            (72, 0x1820_6d80)
        );
    }

    #[test]
    fn snapshot_record_with_members_matches_etcd() {
        let mut encoder = Encoder::new(0);
        encoder.snapshot(&snapshot(5, 2, vec![MEMBER]));
        assert!(hex(encoder.frames()).contains("1a13080510021a0d08cdd2918bd2b881cf8e012800"));
    }

    proptest! {
        #[test]
        fn entry_encoding_matches_prost_and_decoding_is_zero_copy(
            kind in proptest::option::of(0..3_i32),
            term in 1..u64::MAX,
            index in 1..u64::MAX,
            payload in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..600)),
            checksum in any::<u32>(),
        ) {
            prop_assume!(payload.is_some() || kind.unwrap_or(0) == 0);
            let entry = Entry { r#type: kind, term, index, data: payload.map(Bytes::from) };
            let mut encoder = Encoder::new(checksum);
            encoder.entry(&entry);
            let record = walpb::Record::new(walpb::Record::ENTRY, encoder.checksum(), entry.encode_to_vec().into());
            let bytes = Bytes::copy_from_slice(encoder.frames());
            let encoded = record.encode_to_vec();
            prop_assert_eq!(&bytes[8..8 + encoded.len()], &encoded[..]);
            prop_assert!(bytes.len() <= entry.payload().len() + ENTRY_OVERHEAD_BYTES);

            let ParsedFrame::Frame { record, next } = frame::read(&bytes, 0) else { panic!("no frame") };
            prop_assert_eq!(next, bytes.len());
            let (content, after) = decode(bytes.slice(record), Some(checksum)).unwrap();
            prop_assert_eq!(after, encoder.checksum());
            if let RecordBody::Entry(Entry { data: Some(data), .. }) = &content {
                prop_assert!(data.is_empty() || bytes.as_ptr_range().contains(&data.as_ptr()), "the payload was copied");
            }
            prop_assert_eq!(content, RecordBody::Entry(entry));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), checksum in any::<Option<u32>>()) {
            let _ = decode(Bytes::from(bytes), checksum);
        }
    }

    /// Returns a valid segment with every type of record, and every encoding of an empty entry.
    fn segment_with_all_records() -> Vec<u8> {
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        let metadata = Metadata {
            node_id: MEMBER,
            cluster_id: 7,
        };
        encoder.metadata(&metadata.encode_to_vec());
        encoder.snapshot(&snapshot(0, 0, vec![]));
        for term in 1..8 {
            let last = 3 * term;
            let empty = |r#type, index| Entry {
                r#type,
                term,
                index,
                data: None,
            };
            encoder.crc_record();
            encoder.entry(&empty(None, last - 2));
            encoder.entry(&Entry::normal(term, last - 1, Bytes::from_static(b"x")));
            // The empty entry that starts a term, as etcd 3.6 encodes it.
            encoder.entry(&empty(Some(0), last));
            encoder.hard_state(&HardState {
                term,
                vote: MEMBER,
                commit: last,
            });
            encoder.snapshot(&snapshot(last, term, vec![MEMBER]));
        }
        encoder.frames().to_vec()
    }

    /// Scans `bytes` as recovery scans a closed segment, which cannot end in a torn write.
    fn scan_closed_segment(bytes: &[u8]) -> Result<Tail, WalError> {
        let segment = Segment {
            sequence: 0,
            first: Index(0),
            path: "segment".to_owned(),
            file: (),
            length: bytes.len() as u64,
            cached: None,
        };
        let mut content = Content::from(Bytes::copy_from_slice(bytes));
        let is_last = false;
        Scan::default().add_segment(&segment, &mut content, is_last)
    }

    /// The checksum covers neither a record's type nor its length. The decoder detects most such
    /// flips. Only the scan detects a record that turns into metadata or back, or an early end.
    #[test]
    fn bit_flip_never_silently_changes_a_record() {
        let good = segment_with_all_records();
        scan_closed_segment(&good).unwrap();
        let records = decode_all(&good).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            match scan_closed_segment(&bad) {
                Err(WalError::Damaged(_)) => {}
                Err(error) => panic!("bit {bit}: {error}"),
                Ok(_) => assert_eq!(decode_all(&bad).unwrap(), records, "bit {bit}"),
            }
        }
    }
}
