//! Tests of snapshot transfer, both to a follower that needs purged WAL entries and to a backup
//! client.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::cluster::{has, leader, start};
use crate::support::Member;

/// Number of puts: enough to fill more than two WAL segments, so that the oldest are purged.
const PUTS: usize = 100;
const VALUE_BYTES: usize = 1_400_000;

#[tokio::test]
async fn lagging_follower_installs_a_snapshot_despite_a_crash_during_transfer() {
    let mut members = Member::cluster(3);
    start(&mut members);
    let leader = leader(&members).await;
    let follower = (leader + 1) % 3;
    members[follower].kill();
    let mut kv = members[leader].kv().await;
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    for number in 0..PUTS {
        let put = pb::PutRequest {
            key: Bytes::from(format!("key{number}")),
            value: value.clone(),
            ..Default::default()
        };
        kv.put(put).await.unwrap();
    }
    members[leader].wait_for_log("purged WAL files");

    members[follower].launch();
    members[follower].wait_for_log("receiving database snapshot");
    members[follower].kill();
    members[follower].launch();
    members[follower].wait_for_log("installed a snapshot");
    members[follower].wait_ready();
    let last = format!("key{}", PUTS - 1);
    assert!(has(&members[follower], &last, false).await);

    // The installed snapshot survives another crash, and no temporary files remain.
    members[follower].kill();
    members[follower].start();
    assert!(has(&members[follower], &last, false).await);
    let mut hashes = Vec::new();
    for member in &members {
        let request = pb::HashKvRequest { revision: 0 };
        let response = member.maintenance().await.hash_kv(request).await;
        hashes.push(response.unwrap().into_inner().hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    let directory = members[follower].data_dir().join("member/snap");
    let names = std::fs::read_dir(directory).unwrap();
    let names: Vec<_> = names
        .map(|entry| entry.unwrap().file_name().into_string())
        .map(|name| name.unwrap())
        .collect();
    let is_partial_snapshot = |name: &String| name.starts_with("tmp") || name.ends_with(".snap.db");
    assert!(!names.iter().any(is_partial_snapshot), "{names:?}");
}

#[tokio::test]
async fn abandoned_snapshot_stream_releases_its_resources() {
    let member = Member::alone();
    let mut kv = member.kv().await;
    for number in 0..24 {
        let put = pb::PutRequest {
            key: format!("key{number}").into(),
            value: vec![number; 1 << 20].into(),
            ..pb::PutRequest::default()
        };
        kv.put(put).await.unwrap();
    }
    let mut maintenance = member.maintenance().await;
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    let first = stream.message().await.unwrap().unwrap();
    assert!(
        first.remaining_bytes > 20 << 20,
        "most of the snapshot is still unsent"
    );
    drop(stream);
    // A physical compaction would block if the abandoned snapshot still pinned its rows.
    let compact = pb::CompactionRequest {
        revision: 20,
        physical: true,
    };
    kv.compact(compact).await.unwrap();
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    let mut bytes = 0;
    while let Some(message) = stream.message().await.unwrap() {
        bytes += message.blob.len();
    }
    assert!(bytes > 24 << 20);
    let entries = std::fs::read_dir(member.data_dir().join("member/snap"));
    let mut names = entries.unwrap().map(|entry| entry.unwrap().file_name());
    assert!(!names.any(|name| name.to_string_lossy().contains("db.tmp")));
}
