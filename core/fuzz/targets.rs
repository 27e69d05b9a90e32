//! Fuzz targets, shared by the fuzzer binaries and by `tests/fuzz_seeds.rs`, which replays saved
//! inputs.
//!
//! A target panics when a property is violated, and the code under test must never panic. All files
//! are in memory, so a run takes microseconds.

#[path = "../tests/node/memory_disk.rs"]
mod memory_disk;

use bytes::Bytes;
use prost::Message;
use quorate_core::boundary::Write;
use quorate_core::checkpoint::bolt::{Bucket, Database, Item, MemoryFile as MemoryImage};
use quorate_core::checkpoint::{DatabaseError, load, write_database};
use quorate_core::disk::{Disk, DiskFile};
use quorate_core::types::WriteNumber;
use quorate_core::wal::{Options, WalError, recover};
use quorate_proto::raftpb::{ConfChange, Entry, HardState};
use quorate_proto::walpb::Record;
use quorate_proto::{etcdserverpb, raftpb};

use self::memory_disk::MemoryDisk;

/// Recovers a WAL from arbitrary segment files. A WAL that is accepted must be consistent and must
/// accept a further append.
///
/// ```text
/// input = flags, then segments: first index, length u16, bytes
/// flags   bit 0: fix the checksums, so that the fuzzer reaches the record contents
/// ```
pub(crate) fn wal_recover(input: &[u8]) {
    let Some((&flags, mut rest)) = input.split_first() else {
        return;
    };
    let mut disk = MemoryDisk::default();
    let mut checksum = 0;
    for sequence in 0.. {
        let Some((&[first, low, high], after)) = rest.split_first_chunk() else {
            break;
        };
        let (segment, after) = after.split_at(
            after
                .len()
                .min(usize::from(u16::from_le_bytes([low, high]))),
        );
        rest = after;
        let bytes = if flags & 1 == 0 {
            segment.to_vec()
        } else {
            with_valid_checksums(segment, &mut checksum)
        };
        let path = format!("member/wal/{sequence:016x}-{first:016x}.wal");
        let file = disk.create(&path, bytes.len() as u64);
        file.and_then(|mut file| file.write_at(0, &bytes))
            .expect("the in-memory disk accepts every write");
    }
    let options = Options {
        segment_bytes: 1 << 14,
        ..Options::default()
    };
    let mut recovered = match recover(disk.clone(), options.clone()) {
        Ok(recovered) => recovered,
        Err(WalError::Disk(error)) => panic!("the in-memory disk never fails: {error}"),
        Err(WalError::Absent(_) | WalError::Damaged(_)) => return,
    };
    let snapshot_index = recovered
        .snapshots
        .last()
        .expect("a WAL starts with a snapshot record")
        .index;
    let mut expected = recovered.entries.clone();
    for (index, entry) in (snapshot_index.0..).skip(1).zip(&expected) {
        assert_eq!(entry.index, index, "recovered entries have a gap");
    }
    let last = recovered.wal.last_index();
    assert_eq!(
        expected
            .last()
            .map_or(snapshot_index.0, |entry| entry.index),
        last.0
    );
    assert!(recovered.hard_state.commit <= last.0);
    if last.next() == last {
        return;
    }
    expected.push(Entry::normal(
        u64::MAX,
        last.next().0,
        Bytes::from_static(b"next"),
    ));
    let write = Write {
        number: WriteNumber(1),
        entries: expected[expected.len() - 1..].to_vec(),
        hard_state: None,
        snapshot: None,
        must_sync: true,
        ..Write::default()
    };
    recovered
        .wal
        .append(&write)
        .expect("a recovered WAL accepts appends");
    recovered
        .wal
        .sync()
        .expect("the in-memory disk never fails");
    drop(recovered);
    let reopened =
        recover(disk, options).expect("a recovered and synced WAL can be recovered again");
    assert_eq!(reopened.entries, expected);
    assert_eq!(reopened.repair, None);
}

/// Parses arbitrary bytes as a checkpoint. Parsing must terminate, a file that passes the integrity
/// check must be readable, and its rows must survive a round trip.
pub(crate) fn image(input: &[u8]) {
    let mut bytes = input.to_vec();
    fix_meta_checksums(&mut bytes);
    for bytes in [Bytes::copy_from_slice(input), Bytes::from(bytes)] {
        let Ok(image) = Database::open(bytes.clone()) else {
            continue;
        };
        let walked = walk(&image.root(), 0);
        assert!(
            walked.is_ok() || image.check().is_err(),
            "the integrity check accepts a file that the reader rejects"
        );
        let Ok(loaded) = load(bytes) else { continue };
        let Ok(rows) = loaded.rows.collect::<Result<Vec<_>, _>>() else {
            continue;
        };
        let file = MemoryImage::default();
        let (file, _) = write_database(file, &loaded.contents, rows.iter().cloned())
            .expect("a loaded checkpoint can be written");
        let reloaded = load(file.0.into()).expect("a rewritten checkpoint can be loaded");
        let reloaded_rows: Vec<_> = reloaded
            .rows
            .collect::<Result<_, _>>()
            .expect("the rows of a rewritten checkpoint are valid");
        assert_eq!(rows, reloaded_rows);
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

/// Fixes the checksums of both bbolt meta pages, so that the fuzzer reaches the data pages.
fn fix_meta_checksums(bytes: &mut [u8]) {
    for page in [0, 4096] {
        let Some(meta) = bytes.get_mut(page + 16..page + 80) else {
            continue;
        };
        let sum = meta[..56]
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
                (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
            });
        meta[56..].copy_from_slice(&sum.to_le_bytes());
    }
}

/// Decodes the input as each message type found in Raft entries and peer traffic. Every message
/// that decodes must survive a round trip.
pub(crate) fn raft_entry(input: &[u8]) {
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

/// Returns `segment` with a valid rolling CRC in each frame. Bytes from the first unparsable frame
/// onward are copied unchanged.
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
