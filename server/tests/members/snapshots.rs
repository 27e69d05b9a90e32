//! Tests of sending a snapshot to a follower and to a backup client. The follower needs the
//! snapshot because the entries that it lacks have been purged from the leader's WAL.

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::physical_compaction;
use quorate_testkit::{Cluster, Member, READY, requests};

/// Number of puts: enough to fill more than two WAL segments, so that the oldest are purged.
const PUTS: usize = 100;
const VALUE_BYTES: usize = 1_400_000;

#[tokio::test]
async fn lagging_follower_installs_a_snapshot_despite_a_crash_during_transfer() {
    let mut members = Cluster::temporary(3).with_args(&["--max-wals=1"]).started();
    let leader = members.leader().await;
    let follower = (leader + 1) % 3;
    members[follower].kill();
    let mut kv = members[leader].kv();
    let value = vec![b'v'; VALUE_BYTES];
    for number in 0..PUTS {
        let put = requests::put(&format!("key{number}"), &value);
        kv.put(put).await.unwrap();
    }
    members[leader].wait_for_log("purged WAL files");

    members[follower].launch();
    members[follower].wait_for_log("receiving database snapshot");
    members[follower].kill();
    members[follower].launch();
    members[follower].wait_for_log("installed a snapshot");
    members[follower].wait_for_log(READY);
    let last = format!("key{}", PUTS - 1);
    assert!(members[follower].has_key(&last).await);

    // The installed snapshot survives another crash, and no temporary files remain.
    members[follower].kill();
    members[follower].start();
    assert!(members[follower].has_key(&last).await);
    let mut hashes = Vec::new();
    for member in members.iter() {
        hashes.push(member.hash_kv(0).await);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    let directory = members[follower].data_dir.join("member/snap");
    let names = std::fs::read_dir(directory).unwrap();
    let names: Vec<_> = names
        .map(|entry| entry.unwrap().file_name().into_string())
        .map(|name| name.unwrap())
        .collect();
    let is_temporary = |name: &String| name.starts_with("tmp") && name != "tmp.starts";
    let is_partial_snapshot = |name: &String| is_temporary(name) || name.ends_with(".snap.db");
    assert!(!names.iter().any(is_partial_snapshot), "{names:?}");
}

#[tokio::test]
async fn abandoned_snapshot_stream_releases_its_resources() {
    let member = Member::single().started();
    let mut kv = member.kv();
    for number in 0..24 {
        let put = requests::put(&format!("key{number}"), vec![number; 1 << 20]);
        kv.put(put).await.unwrap();
    }
    let mut maintenance = member.maintenance();
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    let first = stream.message().await.unwrap().unwrap();
    assert!(
        first.remaining_bytes > 20 << 20,
        "most of the snapshot is still unsent"
    );
    drop(stream);
    // A snapshot that is being sent delays compaction. This physical compaction would therefore
    // block if the member had not released the abandoned snapshot.
    kv.compact(physical_compaction(20)).await.unwrap();
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    let mut bytes = 0;
    while let Some(message) = stream.message().await.unwrap() {
        bytes += message.blob.len();
    }
    assert!(bytes > 24 << 20);
    let entries = std::fs::read_dir(member.data_dir.join("member/snap"));
    let mut names = entries.unwrap().map(|entry| entry.unwrap().file_name());
    assert!(!names.any(|name| name.to_string_lossy().contains("db.tmp")));
}
