//! Tests the `skip-entry` command. The test cluster's Raft log contains an entry that the members
//! cannot apply.

use bytes::Bytes;
use quorate_server::disk::MmapDisk;
use quorate_testkit::{Cluster, Member, assert_contains, wal};

use crate::quorateutl;

#[tokio::test]
async fn skipping_an_unsupported_entry_preserves_all_other_writes() {
    let mut members = Cluster::temporary(3).started();
    members[0].put("before", "v").await;
    for member in members.iter() {
        assert!(
            member.has_key("before").await,
            "every member has applied the write"
        );
    }
    members.iter_mut().for_each(Member::kill);
    // The payload of an entry that this version cannot apply: it has an unknown protobuf field,
    // such as a future etcd version might write.
    let unknown = Bytes::from_static(b"\xca\xbb\x04\x07unknown");
    let payloads = [unknown, wal::put_payload("after")];
    let indexes: Vec<_> = members
        .iter()
        .map(|member| wal::append(MmapDisk::open(&member.data_dir).unwrap(), &payloads))
        .collect();
    let index = indexes[0];
    assert_eq!(
        indexes, [index; 3],
        "all members of an idle cluster have the same last index"
    );

    for member in members.iter_mut() {
        member.launch();
        let (status, log) = member.wait_exit();
        assert!(!status.success());
        let remedy = format!("quorateutl skip-entry --index {index}");
        assert_contains(&log, &remedy);
    }
    let skip = |member: &Member, index: u64| {
        let index = index.to_string();
        let arguments = ["skip-entry", "--data-dir", ".", "--index", &index];
        let output = quorateutl(&member.data_dir, &arguments);
        let stderr = String::from_utf8(output.stderr).unwrap();
        (output.status.success(), stderr)
    };
    for member in members.iter() {
        for (index, expected) in [
            (index + 1, "because this version can apply it"),
            (index + 2, "has no entry"),
        ] {
            let (succeeded, stderr) = skip(member, index);
            assert!(!succeeded && stderr.contains(expected), "{stderr}");
        }
        for expected in [
            "replaced the entry with a no-op",
            "the entry is already a no-op",
        ] {
            let (succeeded, stderr) = skip(member, index);
            assert!(succeeded && stderr.contains(expected), "{stderr}");
        }
    }
    members.start();
    let mut joining = Member::temporary(3).joining(&members);
    members[0].add_member(&joining, false).await;
    joining.start();
    members.push(joining);
    let mut hashes = Vec::new();
    for member in members.iter() {
        assert!(member.has_key("before").await);
        assert!(member.has_key("after").await);
        hashes.push(member.hash_kv(3).await);
    }
    assert_eq!(hashes, [hashes[0]; 4]);
}
