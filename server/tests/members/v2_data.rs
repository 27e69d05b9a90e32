//! Tests that a member discards the data of etcd's v2 API only when it is told to.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use prost::Message as _;
use quorate_proto::raftpb::{self, MessageType};
use quorate_proto::{decode, snappb};
use quorate_testkit::{Member, assert_contains};

/// The files of etcd 3.5 with the v2 key `/flannel/config`.
const DB: &[u8] = include_bytes!("../../../core/tests/data/migration/3.5-snapshotted/db.gz");
const WAL: &[u8] = include_bytes!("../../../core/tests/data/migration/3.5-snapshotted/wal.gz");
const SNAP: &[u8] = include_bytes!("../../../core/tests/data/migration/3.5-snapshotted/snap.gz");
const REFUSAL: &str = "custom content in v2store: /flannel.";

fn gunzip(compressed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut decoder = flate2::read::GzDecoder::new(compressed);
    decoder.read_to_end(&mut bytes).unwrap();
    bytes
}

fn snapshot() -> raftpb::Snapshot {
    let file: snappb::Snapshot = decode(gunzip(SNAP)).unwrap();
    decode(file.data).unwrap()
}

#[test]
fn only_skip_check_starts_a_member_on_v2_keys() {
    // The flag lets the member become ready without the two peers that the files list.
    let mut member = Member::single().with_args(&["--force-new-cluster"]);
    let raftpb::SnapshotMetadata { term, index, .. } = snapshot().metadata;
    for (name, compressed) in [
        ("snap/db", DB),
        (&format!("snap/{term:016x}-{index:016x}.snap"), SNAP),
        ("wal/0000000000000000-0000000000000000.wal", WAL),
    ] {
        let path = member.data_dir.join("member").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, gunzip(compressed)).unwrap();
    }
    member.assert_start_fails(REFUSAL);
    let mut member = member.with_flag("--v2-deprecation", "write-only-drop-data");
    member.assert_start_fails(REFUSAL);

    let member = member
        .with_flag("--v2-deprecation", "write-only-skip-check")
        .started();
    member.wait_for_log("v2 API keys are not migrated");
    assert!(!member.has_logged("ignoring user input"));
}

#[tokio::test]
async fn snapshot_with_v2_keys_stops_the_member() {
    let mut member = Member::single().started();
    let header = member.status().await.header.unwrap();
    let message = raftpb::Message {
        r#type: MessageType::MsgSnap as i32,
        from: 7,
        to: header.member_id,
        snapshot: Some(snapshot()),
        ..raftpb::Message::default()
    };
    let message = message.encode_to_vec();
    let length = (message.len() as u64).to_be_bytes();
    let body = [&length, &message[..], b"the start of the db file"].concat();
    let head = format!(
        "POST /raft/snapshot HTTP/1.1\r\nhost: x\r\nx-etcd-cluster-id: {:x}\r\nx-server-from: 7\r\n\
         x-server-version: 3.5.16\r\nx-min-cluster-version: 3.0.0\r\ncontent-length: {}\r\n\r\n",
        header.cluster_id,
        body.len()
    );
    let mut leader = TcpStream::connect(member.peer_address()).unwrap();
    leader
        .write_all(&[head.as_bytes(), &body].concat())
        .unwrap();

    let (status, log) = member.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert_contains(&log, REFUSAL);
}
