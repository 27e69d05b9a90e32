//! Tests `skip-entry` on a cluster whose Raft log contains an entry that it cannot apply.

use bytes::Bytes;
use quorate_proto::encode_entry;
use quorate_proto::etcdserverpb as pb;

use crate::cluster::{add, has, start};
use crate::log_entries::{append, of_put, put};
use crate::quorateutl;
use crate::support::Member;

#[tokio::test]
async fn skipping_an_unsupported_entry_preserves_all_other_writes() {
    let mut members = Member::cluster(3);
    start(&mut members);
    members[0].kv().await.put(put("before")).await.unwrap();
    for member in &members {
        assert!(
            has(member, "before", false).await,
            "every member has applied the write"
        );
    }
    members.iter_mut().for_each(Member::kill);
    // An unknown protobuf field, such as a future etcd version might write.
    let unknown = Bytes::from_static(b"\xca\xbb\x04\x07unknown");
    let payloads = [unknown, encode_entry(of_put("after")).into()];
    let indexes: Vec<_> = members
        .iter()
        .map(|member| append(member, &payloads))
        .collect();
    let index = indexes[0];
    assert_eq!(
        indexes, [index; 3],
        "all members of an idle cluster have the same last index"
    );

    for member in &mut members {
        member.launch();
        let (status, log) = member.wait_exit();
        assert!(!status.success());
        let remedy = format!("quorateutl skip-entry --index {index}");
        assert!(log.contains(&remedy), "{log}");
    }
    let skip = |member: &Member, index: u64| {
        let directory = member.data_dir();
        let index = index.to_string();
        let arguments = ["skip-entry", "--data-dir", ".", "--index", &index];
        let output = quorateutl(&directory, &arguments);
        let expected = String::from_utf8(output.stderr).unwrap();
        (output.status.success(), expected)
    };
    for member in &members {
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
    start(&mut members);
    let mut joining = Member::joining(&members, 3);
    add(&members[0], &joining, false).await;
    joining.start();
    members.push(joining);
    let mut hashes = Vec::new();
    for member in &members {
        assert!(has(member, "before", false).await);
        assert!(has(member, "after", false).await);
        let request = pb::HashKvRequest { revision: 3 };
        let hash = member.maintenance().await.hash_kv(request).await;
        hashes.push(hash.unwrap().into_inner().hash);
    }
    assert_eq!(hashes, [hashes[0]; 4]);
}
