//! Inspects a member's WAL, and appends Raft entries that no client request can produce.

use std::path::Path;

use bytes::Bytes;
use quorate_core::files::wal;
use quorate_core::primitives::disk::Disk;
use quorate_core::primitives::types::WriteNumber;
use quorate_core::protocol::interface::Write;
use quorate_proto::raftpb::{Entry, HardState};
use quorate_proto::{encode_entry, etcdserverpb as pb};

use crate::requests;

/// Appends one committed entry per payload to a stopped member, and returns the first index.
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

/// Returns a lower bound on the Raft indexes in the WAL of Quorate or etcd, from its file names.
pub fn first_index(data_dir: &Path) -> Result<u64, String> {
    let files = data_dir.join("member/wal").read_dir().into_iter().flatten();
    let indexes = files.filter_map(|file| {
        let name = file.ok()?.file_name().into_string().ok()?;
        u64::from_str_radix(name.strip_suffix(".wal")?.split_once('-')?.1, 16).ok()
    });
    let first = indexes.min();
    first.ok_or_else(|| format!("{}: no WAL files", data_dir.display()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn first_index_is_parsed_from_wal_file_names() {
        let data = tempfile::tempdir().unwrap();
        let wal = data.path().join("member/wal");
        std::fs::create_dir_all(&wal).unwrap();
        let first = ["0.tmp", "03-a1b2.wal", "02-0010.wal"].map(|name| {
            std::fs::write(wal.join(name), "").unwrap();
            super::first_index(data.path()).ok()
        });
        assert_eq!(first, [None, Some(0xa1b2), Some(16)]);
    }
}
