//! End-to-end WAL tests on an in-memory disk with fault injection.

mod covered;
mod crash;
mod damage;
mod directory;
mod etcd;
mod skip;
mod usage;

use bytes::Bytes;
use quorate_proto::raftpb::{ConfState, Entry, HardState};

use super::frame::{self, ParsedFrame};
use super::record::{self, Mismatch, RecordBody};
use super::{Damage, Metadata, Options, Recovered, Wal, WalError, recover};
use crate::primitives::disk::{Disk, DiskFile};
use crate::primitives::types::{ClusterId, Index, MemberId, Term, WriteNumber};
use crate::protocol::interface::{SnapshotRecord, Write};
use crate::testing::{Random, TestDisk};

const METADATA: Metadata = Metadata {
    member: MemberId(0x8e9e_05c5_2164_694d),
    cluster: ClusterId(0xcdf8_1819_4e3a_8c32),
};

const FIRST_SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";

fn options(segment_bytes: u64) -> Options {
    Options {
        segment_bytes,
        ..Options::default()
    }
}

fn create(disk: &TestDisk, segment_bytes: u64) -> Wal<TestDisk> {
    let mut handle = disk.clone();
    handle.make_directory("member").unwrap();
    Wal::create(handle, options(segment_bytes), METADATA).unwrap()
}

/// Returns a new WAL and its disk.
fn new_wal(segment_bytes: u64) -> (TestDisk, Wal<TestDisk>) {
    let disk = TestDisk::default();
    let wal = create(&disk, segment_bytes);
    (disk, wal)
}

fn reopen(disk: &TestDisk, segment_bytes: u64) -> Result<Recovered<TestDisk>, WalError> {
    recover(disk.clone(), options(segment_bytes))
}

fn entry(term: u64, index: u64, payload: &[u8]) -> Entry {
    Entry::normal(term, index, Bytes::copy_from_slice(payload))
}

fn state(term: u64, commit: u64) -> HardState {
    HardState {
        term,
        vote: 1,
        commit,
    }
}

fn write(entries: Vec<Entry>, hard_state: Option<HardState>) -> Write {
    Write {
        number: WriteNumber(1),
        entries,
        hard_state,
        snapshot: None,
        must_sync: true,
        ..Write::default()
    }
}

fn snapshot(index: u64, term: u64) -> SnapshotRecord {
    SnapshotRecord {
        index: Index(index),
        term: Term(term),
        conf_state: ConfState::simple(vec![1, 2, 3], vec![]),
    }
}

/// Returns a write of only a snapshot record.
fn snapshot_write(index: u64, term: u64) -> Write {
    Write {
        snapshot: Some(snapshot(index, term)),
        ..write(vec![], None)
    }
}

/// Appends entries and a hard state without syncing them.
fn append(wal: &mut Wal<TestDisk>, entries: &[Entry], hard_state: Option<HardState>) {
    wal.append(&write(entries.to_vec(), hard_state)).unwrap();
}

/// Appends and syncs one entry of term 1, with a hard state if `commit` is given.
fn store(wal: &mut Wal<TestDisk>, index: u64, payload: &[u8], commit: Option<u64>) {
    let hard_state = commit.map(|commit| state(1, commit));
    append(wal, &[entry(1, index, payload)], hard_state);
    wal.sync().unwrap();
}

/// Returns the details of the corruption error in `result`. Panics on any other result.
#[track_caller]
fn damage_of(result: Result<Recovered<TestDisk>, WalError>) -> Damage {
    match result {
        Err(WalError::Damaged(damage)) => damage,
        other => panic!("expected corruption, got {:?}", other.map(|it| it.repair)),
    }
}

/// Decodes all frames in `bytes`. The first must be a CRC record.
pub(super) fn decode_all(bytes: &[u8]) -> Result<Vec<RecordBody>, Mismatch> {
    let bytes = Bytes::copy_from_slice(bytes);
    let mut records = Vec::new();
    let (mut offset, mut checksum) = (0, None);
    while let ParsedFrame::Frame { record, next } = frame::read(&bytes, offset) {
        let (body, after) = record::decode(bytes.slice(record), checksum)?;
        records.push(body);
        (offset, checksum) = (next, Some(after));
    }
    Ok(records)
}

fn indexes(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.index).collect()
}
