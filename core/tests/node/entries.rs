//! Tests that a member can apply Raft entries whose protobuf encoding is unusual but is accepted by
//! Go's decoder.

use bytes::Bytes;
use quorate_core::state::apply::entry;
use quorate_proto::raftpb::Entry;

use super::cluster::Cluster;

fn unhex(text: &str) -> Bytes {
    let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}

/// `go_reads.txt` lists unusual encodings of requests. Some of them might be impossible for an etcd
/// client to send. This test replays each request that Go's protobuf library accepts, unless the
/// request's type is unknown. None of these requests may make the member exit.
#[test]
fn entries_that_go_decodes_stop_a_member_only_if_their_type_is_unknown() {
    let payloads: Vec<Bytes> = include_str!("../../proto/tests/go_reads.txt")
        .lines()
        .map(|line| line.split(' ').collect::<Vec<_>>())
        .filter(|fields| fields[0] == "InternalRaftRequest" && fields[2] == "read")
        .map(|fields| unhex(fields[1]))
        .filter(|payload| entry::unsupported_reason(payload).is_none())
        .collect();
    assert!(
        payloads.len() > 50,
        "only {} payloads passed the filter",
        payloads.len()
    );
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "value").unwrap();
    let disk = cluster.disk(1);
    let last = *disk.entries.last_key_value().unwrap().0;
    let term = disk.hard_state.term;
    for (index, payload) in (last + 1..).zip(payloads) {
        let entry = Entry::normal(term, index, payload);
        disk.entries.insert(index, entry);
        disk.hard_state.commit = index;
    }
    cluster.restart(1);
    assert_eq!(cluster.read(1, "key").as_deref(), Some("value"));
    assert!(cluster.stopped.is_empty(), "{:?}", cluster.stopped);
}
