//! Appends Raft entries directly to the WAL of a stopped member, to test entries that no client
//! request can produce.

use bytes::Bytes;
use quorate_core::boundary::Write;
use quorate_core::disk::Disk;
use quorate_core::types::WriteNumber;
use quorate_core::wal;
use quorate_proto::raftpb::{Entry, HardState};
use quorate_proto::{encode_entry, etcdserverpb as pb};

use crate::requests;

/// Appends one committed entry per payload, and returns the index of the first.
pub fn append(disk: impl Disk, payloads: &[Bytes]) -> u64 {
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

/// Returns the payload of a Raft entry that puts `key`.
pub fn put_payload(key: &str) -> Bytes {
    let request = pb::InternalRaftRequest {
        put: Some(requests::put(key, "v")),
        ..Default::default()
    };
    encode_entry(request).into()
}
