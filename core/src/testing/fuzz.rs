//! Fuzz targets. The fuzzer binaries run them on generated inputs, and `tests/node/fuzz_seeds.rs`
//! runs them on saved inputs.
//!
//! Any panic is a failure: either the target found a violated property, or the code under test
//! panicked, which it must never do. All files are in memory, so a run takes microseconds.

use bytes::Bytes;
use prost::Message;
use quorate_proto::raftpb::{ConfChange, Entry, HardState};
use quorate_proto::walpb::Record;
use quorate_proto::{etcdserverpb, raftpb};

use super::TestDisk;
use crate::files::checkpoint::bolt::{Bucket, Database, Item, MemoryFile, fix_meta_checksums};
use crate::files::checkpoint::{DatabaseError, load, write_database};
use crate::files::wal::{Options, WalError, recover};
use crate::protocol::interface::Write;

/// A fuzz target that recovers a WAL from arbitrary segment files. If recovery succeeds, the WAL
/// must be consistent and must accept a further append.
///
/// `input` starts with a flags byte. If bit 0 of that byte is set, the record checksums are
/// recomputed, so that mutated records pass the checksum check. Any number of segments follow. Each
/// segment is encoded as its first entry index (`u8`), its length (little-endian `u16`) and its
/// bytes.
pub fn wal_recover(input: &[u8]) {
    let Some((&flags, mut rest)) = input.split_first() else {
        return;
    };
    let disk = TestDisk::default();
    let mut checksum = 0;
    for sequence in 0.. {
        let Some((&[first, low, high], after)) = rest.split_first_chunk() else {
            break;
        };
        let length = usize::from(u16::from_le_bytes([low, high]));
        let (segment, after) = after.split_at(length.min(after.len()));
        rest = after;
        let bytes = if flags & 1 == 0 {
            segment.to_vec()
        } else {
            with_valid_checksums(segment, &mut checksum)
        };
        let path = format!("member/wal/{sequence:016x}-{first:016x}.wal");
        disk.put(&path, &bytes);
    }
    check_wal_recovery(disk, 1 << 14);
}

/// Asserts that recovery either rejects the WAL on `disk`, or returns a consistent one that accepts
/// a further append.
pub(crate) fn check_wal_recovery(disk: TestDisk, segment_bytes: u64) {
    let options = Options {
        segment_bytes,
        ..Options::default()
    };
    let recovered = match recover(disk.clone(), options.clone()) {
        Ok(recovered) => recovered,
        Err(WalError::Disk(error)) => panic!("no disk fault was injected: {error}"),
        Err(WalError::Absent(_) | WalError::Damaged(_)) => return,
    };
    let (mut wal, mut entries) = (recovered.wal, recovered.entries);
    let snapshot_index = recovered.snapshots.last().unwrap().index.0;
    for (index, entry) in (snapshot_index..).skip(1).zip(&entries) {
        assert_eq!(entry.index, index, "recovered entries have a gap");
    }
    let last = wal.last_index();
    assert_eq!(entries.last().map_or(snapshot_index, |it| it.index), last.0);
    assert!(recovered.hard_state.commit <= last.0);
    if last.next() == last {
        return;
    }

    let next = Entry::normal(u64::MAX, last.next().0, Bytes::from_static(b"next"));
    entries.push(next.clone());
    let write = Write {
        entries: vec![next],
        ..Write::default()
    };
    wal.append(&write).expect("a recovered WAL accepts appends");
    wal.sync().unwrap();
    drop(wal);
    let reopened = recover(disk, options).expect("the WAL can be recovered again");
    assert_eq!((reopened.entries, reopened.repair), (entries, None));
}

/// Parses arbitrary bytes as a checkpoint (`db` file), and checks three properties:
///
/// - Parsing terminates.
/// - A file that passes the bbolt consistency check is readable.
/// - The MVCC rows are unchanged after they are written to a new file and loaded again.
pub fn checkpoint(input: &[u8]) {
    let mut bytes = input.to_vec();
    fix_meta_checksums(&mut bytes);
    for bytes in [Bytes::copy_from_slice(input), Bytes::from(bytes)] {
        let Ok(database) = Database::open(bytes.clone()) else {
            continue;
        };
        let walked = walk(&database.root(), 0);
        assert!(
            walked.is_ok() || database.check().is_err(),
            "the integrity check accepts a file that the reader rejects"
        );
        let Ok(loaded) = load(bytes) else { continue };
        let Ok(rows) = loaded.rows.collect::<Result<Vec<_>, _>>() else {
            continue;
        };
        let file = MemoryFile::default();
        let (file, _) = write_database(file, &loaded.contents, rows.iter().cloned())
            .expect("a loaded checkpoint can be written");
        let reloaded = load(file.0.into()).expect("a rewritten checkpoint can be loaded");
        assert_eq!(reloaded.rows.collect::<Result<Vec<_>, _>>(), Ok(rows));
    }
}

fn walk(bucket: &Bucket, depth: usize) -> Result<(), DatabaseError> {
    for item in bucket.items()? {
        if let Item::Bucket(inner) = item?
            && depth < 3
        {
            walk(&inner, depth + 1)?;
        }
    }
    Ok(())
}

/// Decodes the input as each message type found in Raft entries and peer traffic. Every message
/// that decodes must survive a round trip.
pub fn raft_entry(input: &[u8]) {
    let bytes = Bytes::copy_from_slice(input);
    if let Some(entry) = round_trip::<Entry>(bytes.clone()) {
        let _ = entry.kind();
        round_trip::<etcdserverpb::InternalRaftRequest>(entry.payload());
        if let Some(change) = round_trip::<ConfChange>(entry.payload()) {
            let _ = change.kind();
        }
    }
    round_trip::<etcdserverpb::InternalRaftRequest>(bytes.clone());
    round_trip::<ConfChange>(bytes.clone());
    round_trip::<HardState>(bytes.clone());
    round_trip::<raftpb::Message>(bytes);
}

fn round_trip<M: Message + Default + PartialEq>(bytes: Bytes) -> Option<M> {
    let message = M::decode(bytes).ok()?;
    let encoded = Bytes::from(message.encode_to_vec());
    let decoded = M::decode(encoded.clone()).expect("an encoded message can be decoded");
    // Compare the encodings, because a message that contains NaN is not equal to itself.
    assert!(
        encoded == decoded.encode_to_vec(),
        "the round trip changed the message"
    );
    Some(message)
}

/// Returns a copy of the WAL `segment` in which every record has a correct CRC. The CRC is
/// cumulative across records and segments, so `checksum` carries it from one call to the next. If a
/// frame cannot be parsed, that frame and all later bytes are copied unchanged.
fn with_valid_checksums(segment: &[u8], checksum: &mut u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = segment;
    while let Some((header, after)) = rest.split_first_chunk() {
        let header = u64::from_le_bytes(*header);
        let length = (header & ((1 << 56) - 1)) as usize;
        let padding = length.wrapping_neg() % 8;
        let Some(record) = after.get(..length).filter(|record| !record.is_empty()) else {
            break;
        };
        let Ok(mut record) = Record::decode(record) else {
            break;
        };
        *checksum = crc32c::crc32c_append(*checksum, record.data.as_deref().unwrap_or_default());
        record.crc = *checksum;
        let encoded = record.encode_to_vec();
        let new_padding = encoded.len().wrapping_neg() % 8;
        let flags = if new_padding == 0 {
            0
        } else {
            0x80 | new_padding as u64
        };
        bytes.extend((encoded.len() as u64 | flags << 56).to_le_bytes());
        bytes.extend(encoded);
        bytes.resize(bytes.len() + new_padding, 0);
        rest = after.get(length + padding..).unwrap_or_default();
    }
    bytes.extend(rest);
    bytes
}
