//! A follower that was away for so long that the log no longer has what it needs.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::cluster::{has, leader, start};
use crate::support::Member;

/// More than two segments of the log, so that the first ones are purged.
const PUTS: usize = 100;
const VALUE_BYTES: usize = 1_400_000;

#[tokio::test]
async fn a_follower_that_was_away_past_the_purge_gets_a_snapshot_even_if_it_is_killed_meanwhile() {
    let mut members = Member::cluster(3);
    start(&mut members);
    let leader = leader(&members).await;
    let away = (leader + 1) % 3;
    members[away].kill();
    let mut kv = members[leader].kv().await;
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    for number in 0..PUTS {
        let put = pb::PutRequest {
            key: Bytes::from(format!("key{number}")),
            value: value.clone(),
            ..Default::default()
        };
        kv.put(put).await.expect("two of three are a quorum");
    }
    members[leader].wait_for_log("purged WAL files");

    members[away].launch();
    members[away].wait_for_log("receiving database snapshot");
    members[away].kill();
    members[away].launch();
    members[away].wait_for_log("installed a snapshot");
    members[away].wait_ready();
    let last = format!("key{}", PUTS - 1);
    assert!(has(&members[away], &last, false).await);

    // What it installed is there after the next crash, too, and nothing is left over.
    members[away].kill();
    members[away].start();
    assert!(has(&members[away], &last, false).await);
    let mut hashes = Vec::new();
    for member in &members {
        let request = pb::HashKvRequest { revision: 0 };
        let answer = member.maintenance().await.hash_kv(request).await;
        hashes.push(answer.expect("it can be hashed").into_inner().hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    let directory = members[away].data_dir().join("member/snap");
    let names = std::fs::read_dir(directory).expect("it is there");
    let names: Vec<_> = names
        .map(|entry| entry.expect("readable").file_name().into_string())
        .map(|name| name.expect("ASCII"))
        .collect();
    let is_arrival = |name: &String| name.starts_with("tmp") || name.ends_with(".snap.db");
    assert!(!names.iter().any(is_arrival), "{names:?}");
}

#[tokio::test]
async fn a_client_that_goes_away_in_the_middle_of_a_backup_leaves_nothing_behind() {
    let member = Member::alone();
    let mut kv = member.kv().await;
    for number in 0..24 {
        let put = pb::PutRequest {
            key: format!("key{number}").into(),
            value: vec![number; 1 << 20].into(),
            ..pb::PutRequest::default()
        };
        kv.put(put).await.expect("it serves");
    }
    let mut maintenance = member.maintenance().await;
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.expect("it serves").into_inner();
    let first = stream.message().await.expect("it serves").expect("a blob");
    assert!(first.remaining_bytes > 20 << 20, "most of it is to come");
    drop(stream);
    // It would wait as long as rows are held for the backup.
    let compact = pb::CompactionRequest {
        revision: 20,
        physical: true,
    };
    kv.compact(compact).await.expect("nobody holds rows");
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.expect("its turn comes").into_inner();
    let mut bytes = 0;
    while let Some(message) = stream.message().await.expect("it serves") {
        bytes += message.blob.len();
    }
    assert!(bytes > 24 << 20);
    let images = std::fs::read_dir(member.data_dir().join("member/snap"));
    let mut names = images
        .expect("it is there")
        .map(|entry| entry.expect("listed").file_name());
    assert!(!names.any(|name| name.to_string_lossy().contains("db.tmp")));
}
