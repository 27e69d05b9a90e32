//! Entries that are put into the log of a member behind its back.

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

/// Adds committed entries to the log of a member that has stopped; answers the index of the first.
pub(crate) fn append(member: &Member, payloads: &[Bytes]) -> u64 {
    let disk = MmapDisk::open(member.data_dir()).expect("nobody uses it");
    let recovered = wal::recover(disk, wal::Options::default()).expect("it is sound");
    let last = recovered
        .entries
        .last()
        .expect("there are entries after its checkpoint");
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
    wal_writer.append(&write).expect("there is room");
    wal_writer.sync().expect("there is room");
    first
}

pub(crate) fn of_put(key: &str) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        put: Some(put(key)),
        ..pb::InternalRaftRequest::default()
    }
}
