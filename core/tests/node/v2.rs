//! Tests how a member replays v2 API entries from an old etcd WAL. The member skips a v2 entry that
//! has no effect. On any other v2 entry, it stops with an error that gives the entry's index and a
//! remedy.

use bytes::Bytes;
use quorate_core::files::wal;
use quorate_core::primitives::types::Index;
use quorate_core::testing::TestDisk;
use quorate_proto::raftpb::Entry;

use super::cluster::{Cluster, Disk};
use super::migration::{SEGMENT, gunzip};

/// A WAL from a real etcd 3.5.1. Its entries set the member's attributes and the cluster version,
/// then put twenty keys named `k<n>`, and then make one delete.
const WAL_3_5: &[u8] = include_bytes!("../data/wal/etcd-3.5.1.wal.gz");

/// Encodes a length-delimited protobuf field.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut encoded = vec![number << 3 | 2, content.len() as u8];
    encoded.extend(content);
    encoded
}

/// Encodes an `etcdserverpb.Request` of the v2 API.
fn v2_request(method: &str, path: &str) -> Vec<u8> {
    let id = vec![1 << 3, 77];
    let (method, path) = (method.as_bytes(), path.as_bytes());
    [id, field(2, method), field(3, path), field(4, b"bar")].concat()
}

/// Creates a single-member cluster and appends two committed entries to its log on disk: one with
/// the payload `data`, and then a put. Restarts the member, and returns the cluster and the index
/// of the `data` entry.
fn restarted_with(data: Vec<u8>) -> (Cluster, u64) {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "value").unwrap();
    let disk = cluster.disk(1);
    let index = disk.entries.last_key_value().unwrap().0 + 1;
    let last = disk.entries[&(index - 1)].clone();
    let term = disk.hard_state.term;
    let entry = Entry::normal(term, index, Bytes::from(data));
    disk.entries.insert(index, entry);
    let copied = Entry {
        index: index + 1,
        ..last
    };
    disk.entries.insert(index + 1, copied);
    disk.hard_state.commit = index + 1;
    cluster.restart(1);
    (cluster, index)
}

#[test]
fn v2_write_stops_the_member_before_later_entries_are_applied() {
    // Test both encodings of a v2 request: etcd 2 stored it directly in the entry, and etcd 3
    // wrapped it in an `InternalRaftRequest`.
    let put = v2_request("PUT", "/1/foo");
    let wrapped = [vec![1 << 3, 77], field(2, &put)].concat();
    let invalid = "the entry is not a valid request";
    for (data, expected) in [
        (put, invalid),
        (v2_request("DELETE", "/0/members/1/attributes"), invalid),
        (v2_request("PUT", "/0/members/1/version"), invalid),
        (wrapped, "request 4d has an unknown type"),
    ] {
        let (mut cluster, index) = restarted_with(data);
        let before = cluster.disks[&1].clone();
        let reason = cluster.wait_for_exit(1).to_string();
        for part in [
            format!("cannot apply the Raft log entry at index {index}"),
            expected.to_owned(),
            "wait until it writes a snapshot".to_owned(),
        ] {
            assert!(reason.contains(&part), "{reason}");
        }
        assert_eq!(
            cluster.status(1).revision.0,
            2,
            "only the put before the v2 entry is applied"
        );
        let disk = &cluster.disks[&1];
        assert_eq!(disk.entries, before.entries);
        assert_eq!(disk.hard_state, before.hard_state);
    }
}

#[test]
fn names_and_versions_that_etcd_before_3_6_wrote_are_skipped() {
    for path in ["/0/members/8e9e05c52164694d/attributes", "/0/version"] {
        let (mut cluster, _) = restarted_with(v2_request("PUT", path));
        cluster.wait_until_published(1);
        assert_eq!(cluster.status(1).revision.0, 3, "both puts are applied");
        assert_eq!(cluster.status(1).members[0].name, "m1");
    }
}

#[test]
fn health_probes_and_v2_expirations_are_skipped() {
    for (method, path) in [("QGET", ""), ("QGET", "/1/foo"), ("SYNC", "")] {
        // etcd encodes these requests with an empty value and with `Dir` set to false.
        let (method, path) = (field(2, method.as_bytes()), field(3, path.as_bytes()));
        let request = [
            vec![1 << 3, 77],
            method,
            path,
            field(4, b""),
            vec![5 << 3, 0],
        ];
        let (mut cluster, _) = restarted_with(request.concat());
        assert_eq!(cluster.read(1, "key").as_deref(), Some("value"));
        assert_eq!(cluster.status(1).revision.0, 3, "both puts are applied");
    }
}

#[test]
fn etcd_3_5_wal_is_replayed_completely() {
    let files = TestDisk::default();
    files.put(SEGMENT, &gunzip(WAL_3_5));
    let found = wal::recover(files, wal::Options::default()).unwrap();
    let id = found.metadata.member.0;
    let mut cluster = Cluster::new(1);
    let disk = Disk {
        entries: found.entries.into_iter().map(|it| (it.index, it)).collect(),
        hard_state: found.hard_state,
        ..Disk::default()
    };
    cluster.disks.insert(id, disk);
    cluster.restart(id);
    cluster.wait_until_published(id);
    assert!(cluster.status(id).applied > Index(26));
    assert_eq!(cluster.nodes[&id].view().revision().0, 22);
}
