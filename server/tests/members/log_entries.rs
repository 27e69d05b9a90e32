//! Test helpers that append Raft entries directly to a stopped member's WAL.

use bytes::Bytes;
use quorate_core::boundary::Write;
use quorate_core::types::WriteNumber;
use quorate_core::wal;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{Entry, HardState};
use quorate_server::disk::MmapDisk;

use crate::support::Member;

pub(crate) fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from_static(b"v"),
        ..pb::PutRequest::default()
    }
}

/// Appends committed entries to the WAL of a stopped member, and returns the index of the first new
/// entry.
pub(crate) fn append(member: &Member, payloads: &[Bytes]) -> u64 {
    let disk = MmapDisk::open(member.data_dir()).unwrap();
    let recovered = wal::recover(disk, wal::Options::default()).unwrap();
    let last = recovered.entries.last().unwrap();
    let first = last.index + 1;
    let entries = (first..).zip(payloads);
    let entries: Vec<_> = entries
        .map(|(index, payload)| Entry::normal(last.term, index, payload.clone()))
        .collect();
    let hard_state = HardState {
        commit: last.index + entries.len() as u64,
        ..recovered.hard_state
    };
    let write = Write {
        number: WriteNumber(1),
        entries,
        hard_state: Some(hard_state),
        must_sync: true,
        ..Write::default()
    };
    let mut wal_writer = recovered.wal;
    wal_writer.append(&write).unwrap();
    wal_writer.sync().unwrap();
    first
}

pub(crate) fn of_put(key: &str) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        put: Some(put(key)),
        ..pb::InternalRaftRequest::default()
    }
}
