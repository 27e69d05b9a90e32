//! Tests of startup failures and of graceful shutdown.

use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_testkit::requests::open_watch;
use quorate_testkit::{Cluster, Member, assert_contains};

#[test]
fn data_directory_of_a_running_member_is_locked() {
    let member = Member::single().started();
    let directory = member.data_dir.to_str().unwrap();
    let mut duplicate = Member::single().with_flag("--data-dir", directory);
    let log = duplicate.assert_start_fails("in use by another process");
    assert_contains(&log, directory);
}

/// Launches `member` without a quorum, and returns its `db` file once it has recovered.
fn launch_alone(member: &mut Member) -> bytes::Bytes {
    member.launch();
    member.wait_for_log("starting local member");
    std::fs::read(member.data_dir.join(DATABASE))
        .unwrap()
        .into()
}

#[test]
fn a_member_has_a_db_file_before_its_first_checkpoint() {
    let mut members = Cluster::temporary(2);
    let member = &mut members[0];
    assert!(checkpoint::is_placeholder(&launch_alone(member)));
    member.kill();
    // Version 0.1.4 leaves such a directory.
    std::fs::remove_file(member.data_dir.join(DATABASE)).unwrap();
    assert!(checkpoint::is_placeholder(&launch_alone(member)));
    member.kill();
    members.start();
}

#[test]
fn checkpoint_without_a_wal_fails_startup() {
    let mut member = Member::single().started();
    member.terminate();
    std::fs::remove_dir_all(member.data_dir.join("member/wal")).unwrap();
    member.assert_start_fails("member/snap/db exists, but member/wal has no WAL");
}

#[tokio::test]
async fn corrupt_wal_is_reported_by_name_and_not_modified() {
    let mut member = Member::single().started();
    // A later checkpoint, such as that of a graceful stop, would make the damaged record obsolete.
    member.wait_for_log("wrote a checkpoint");
    for key in ["damaged", "second", "third"] {
        member.put(key, "").await;
    }
    member.kill();
    let name = "member/wal/0000000000000000-0000000000000000.wal";
    let path = member.data_dir.join(name);
    let mut bytes = std::fs::read(&path).unwrap();
    // Valid records follow this one, so the damage is not a torn write.
    let offset = bytes.windows(7).position(|it| it == b"damaged");
    bytes[offset.unwrap()] ^= 0xff;
    std::fs::write(&path, &bytes).unwrap();
    let log = member.assert_start_fails(name);
    assert_contains(&log, "damaged");
    assert!(
        std::fs::read(&path).unwrap() == bytes,
        "the WAL was modified"
    );
}

#[test]
fn corrupt_checkpoint_is_reported_by_name() {
    let mut member = Member::single().started();
    member.terminate();
    let path = member.data_dir.join("member/snap/db");
    let length = std::fs::metadata(&path).unwrap().len();
    std::fs::write(&path, vec![0x5a; usize::try_from(length).unwrap()]).unwrap();
    member.assert_start_fails("snap/db");
}

#[test]
fn name_missing_from_the_initial_cluster_fails_startup() {
    let mut member = Member::single().with_args(&["--name", "unlisted"]);
    let log = member.assert_start_fails("couldn't find local name");
    assert_contains(&log, "unlisted");
}

#[test]
fn member_without_a_quorum_exits_on_sigterm() {
    let mut member = Cluster::temporary(3).remove(0);
    member.launch();
    member.wait_for_log("serving peer traffic");
    member.terminate();
}

#[tokio::test]
async fn open_watches_do_not_block_shutdown() {
    let mut member = Member::single().started();
    let mut responses = open_watch(member.channel(), "k", 0).await;
    assert!(responses.message().await.unwrap().unwrap().created);
    member.terminate();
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
    let mut member = Member::single()
        .with_args(&["--wal-dir", directory])
        .started();
    member.terminate();
    assert!(!member.data_dir.join("member/wal").exists());
    member.start();
    assert!(std::fs::read_dir(directory).unwrap().count() > 0);
}

#[test]
fn two_listeners_cannot_share_an_address() {
    let member = Member::single();
    let url = member.client_url.clone();
    let mut member = member.with_flag("--listen-metrics-urls", url);
    member.assert_start_fails("in use");
}
