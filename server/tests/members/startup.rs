//! Tests of startup failures and of graceful shutdown.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;

use crate::support::{Member, free_port};

/// Launches the member, asserts that it exits with 1, and returns its log.
fn failed_start_log(member: &mut Member) -> String {
    member.launch();
    let (status, log) = member.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    log
}

#[test]
fn data_directory_of_a_running_member_is_locked() {
    let member = Member::alone();
    let directory = member.data_dir();
    let directory = directory.to_str().unwrap();
    let mut duplicate = Member::cluster(1)
        .remove(0)
        .with(&["--data-dir", directory]);
    let log = failed_start_log(&mut duplicate);
    assert!(
        log.contains(directory) && log.contains("in use by another process"),
        "{log}"
    );
}

#[test]
fn checkpoint_without_a_wal_fails_startup() {
    let mut member = Member::alone();
    assert!(member.terminate().success());
    std::fs::remove_dir_all(member.data_dir().join("member/wal")).unwrap();
    let log = failed_start_log(&mut member);
    assert!(
        log.contains("member/snap/db exists, but member/wal has no WAL"),
        "{log}"
    );
}

#[test]
fn corrupt_wal_is_reported_by_name_and_not_modified() {
    let mut member = Member::alone();
    assert!(member.terminate().success());
    let name = "member/wal/0000000000000000-0000000000000000.wal";
    let path = member.data_dir().join(name);
    let mut bytes = std::fs::read(&path).unwrap();
    // Corrupt one of the first WAL records. Valid records follow it, so the damage is not a torn
    // write.
    bytes[70] ^= 0xff;
    std::fs::write(&path, &bytes).unwrap();
    let log = failed_start_log(&mut member);
    assert!(log.contains(name) && log.contains("damaged"), "{log}");
    assert!(
        std::fs::read(&path).unwrap() == bytes,
        "the WAL was modified"
    );
}

#[test]
fn corrupt_checkpoint_is_reported_by_name() {
    let mut member = Member::alone();
    assert!(member.terminate().success());
    let path = member.data_dir().join("member/snap/db");
    let length = std::fs::metadata(&path).unwrap().len();
    std::fs::write(&path, vec![0x5a; usize::try_from(length).unwrap()]).unwrap();
    assert!(failed_start_log(&mut member).contains("snap/db"));
}

#[test]
fn name_missing_from_the_initial_cluster_fails_startup() {
    let mut member = Member::cluster(1).remove(0).with(&["--name", "stranger"]);
    let log = failed_start_log(&mut member);
    assert!(
        log.contains("couldn't find local name") && log.contains("stranger"),
        "{log}"
    );
}

#[test]
fn member_without_a_quorum_exits_on_sigterm() {
    let mut member = Member::cluster(3).remove(0);
    member.launch();
    member.wait_for_log("serving peer traffic");
    assert!(member.terminate().success());
}

#[tokio::test]
async fn open_watches_do_not_block_shutdown() {
    let mut member = Member::alone();
    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(b"k"),
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests =
        tokio_stream::StreamExt::chain(tokio_stream::iter([create]), tokio_stream::pending());
    let mut responses = member
        .watch()
        .await
        .watch(requests)
        .await
        .unwrap()
        .into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    assert!(member.terminate().success());
    assert!(
        !matches!(responses.message().await, Ok(Some(_))),
        "the stream closes when the member exits"
    );
}

#[test]
fn separate_wal_directory_is_used() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("wal");
    let directory = directory.to_str().unwrap();
    let mut member = Member::cluster(1).remove(0).with(&["--wal-dir", directory]);
    member.start();
    assert!(member.terminate().success());
    assert!(!member.data_dir().join("member/wal").exists());
    member.start();
    assert!(std::fs::read_dir(directory).unwrap().count() > 0);
}

#[test]
fn two_listeners_cannot_share_an_address() {
    let url = format!("http://127.0.0.1:{}", free_port());
    let mut member = Member::cluster(1).remove(0).with(&[
        "--listen-client-urls",
        &url,
        "--listen-metrics-urls",
        &url,
    ]);
    assert!(failed_start_log(&mut member).contains("in use"));
}
