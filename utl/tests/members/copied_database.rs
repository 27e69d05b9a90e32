//! Tests restoring a killed member's `member/snap/db`, a checkpoint that lacks the latest writes.

use std::path::{Path, PathBuf};

use quorate_proto::etcdserverpb as pb;
use tempfile::TempDir;

use crate::backup::run_failing;
use crate::quorateutl;
use crate::recover::{count, put};
use crate::support::Member;

/// Returns a killed member with revision 2 in its checkpoint and revision 3 only in its WAL.
async fn killed_member() -> Member {
    let mut member = Member::alone();
    put(&member, "k-old").await;
    assert!(member.terminate().success());
    member.start();
    put(&member, "k-new").await;
    member.kill();
    member
}

/// Restores `file` into the data directory of `members[number]`, and returns the command's stderr.
fn restore(file: &Path, members: &[Member], number: usize, extra_flags: &[&str]) -> String {
    let cluster = members
        .iter()
        .map(|it| format!("{}={}", it.name, it.peer_url));
    let cluster = cluster.collect::<Vec<_>>().join(",");
    let (member, data) = (&members[number], members[number].data_dir());
    let mut arguments = vec!["snapshot", "restore", "--skip-hash-check"];
    arguments.extend([file.to_str().unwrap(), "--data-dir", data.to_str().unwrap()]);
    arguments.extend(["--name", &member.name, "--initial-cluster", &cluster]);
    arguments.extend(["--initial-advertise-peer-urls", &member.peer_url]);
    arguments.extend(extra_flags);
    let output = quorateutl(Path::new("."), &arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Restores `file` as a single-member cluster. Returns the command's stderr and the number of
/// restored keys.
async fn restore_alone(file: &Path, extra_flags: &[&str]) -> (String, i64) {
    let mut members = Member::cluster(1);
    let log = restore(file, &members, 0, extra_flags);
    members[0].start();
    (log, count(&members[0]).await)
}

/// Asserts that the first two members form a cluster, and that the third is not part of it.
pub(crate) async fn assert_only_third_is_excluded(members: &[Member]) {
    members[0].wait_ready();
    let request = pb::MemberListRequest { linearizable: true };
    let list = members[0].membership().await.member_list(request).await;
    let list = list.unwrap().into_inner().members;
    let third = list.iter().find(|member| member.name == "m2").unwrap();
    members[2].wait_for_log("local-member-id");
    assert!(!members[2].has_logged(&format!(r#""local-member-id":"{:x}""#, third.id)));
}

fn checkpoint(member: &Member) -> PathBuf {
    member.data_dir().join("member/snap/db")
}

fn copy_without_wal(member: &Member, directory: &TempDir) -> PathBuf {
    let copy = directory.path().join("db");
    std::fs::copy(checkpoint(member), &copy).unwrap();
    copy
}

fn first_segment(member: &Member) -> PathBuf {
    let name = "member/wal/0000000000000000-0000000000000000.wal";
    member.data_dir().join(name)
}

#[tokio::test]
async fn the_wal_next_to_the_file_is_replayed_and_left_unchanged() {
    let member = killed_member().await;
    let modified = || {
        first_segment(&member)
            .metadata()
            .unwrap()
            .modified()
            .unwrap()
    };
    let before = modified();
    let (log, keys) = restore_alone(&checkpoint(&member), &[]).await;
    assert_eq!(keys, 2, "{log}");
    assert!(
        log.contains(r#""revision": 3"#) && !log.contains("warn"),
        "{log}"
    );
    assert_eq!(modified(), before);
}

#[tokio::test]
async fn a_copy_without_its_wal_is_restored_with_a_warning() {
    let (member, directory) = (killed_member().await, TempDir::new().unwrap());
    let copy = copy_without_wal(&member, &directory);
    let (log, keys) = restore_alone(&copy, &[]).await;
    assert_eq!(keys, 1, "{log}");
    assert!(log.contains("recent writes may be missing"), "{log}");
    assert!(log.contains(r#""revision": 2"#), "{log}");

    let wal = member.data_dir().join("member/wal");
    let (log, keys) = restore_alone(&copy, &["--source-wal-dir", wal.to_str().unwrap()]).await;
    assert_eq!(keys, 2, "{log}");
}

#[tokio::test]
async fn an_unusable_wal_is_reported_and_never_applied() {
    let (member, unrelated) = (killed_member().await, killed_member().await);
    let (file, wal) = (checkpoint(&member), unrelated.data_dir().join("member/wal"));
    let directory = TempDir::new().unwrap();
    let mut arguments = vec!["snapshot", "restore", "--skip-hash-check"];
    arguments.extend([
        file.to_str().unwrap(),
        "--source-wal-dir",
        wal.to_str().unwrap(),
    ]);
    let error = run_failing(directory.path(), &arguments, 1);
    assert!(error.contains("cannot replay the WAL"), "{error}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);

    std::fs::write(first_segment(&member), [7; 4096]).unwrap();
    let (log, keys) = restore_alone(&file, &[]).await;
    assert_eq!(keys, 1, "{log}");
    assert!(log.contains("recent writes may be missing"), "{log}");
}

#[tokio::test]
async fn members_restored_with_and_without_the_wal_do_not_form_one_cluster() {
    let (source, directory) = (killed_member().await, TempDir::new().unwrap());
    let mut members = Member::cluster(3);
    restore(&checkpoint(&source), &members, 0, &[]);
    restore(&checkpoint(&source), &members, 1, &[]);
    restore(&copy_without_wal(&source, &directory), &members, 2, &[]);
    members.iter_mut().for_each(Member::launch);
    members[0].wait_ready();
    assert_eq!(count(&members[0]).await, 2);
    assert_only_third_is_excluded(&members).await;
}

#[tokio::test]
async fn copies_of_different_age_do_not_form_one_cluster() {
    let (mut source, directory) = (killed_member().await, TempDir::new().unwrap());
    let older = copy_without_wal(&source, &directory);
    let mut members = Member::cluster(3);
    restore(&older, &members, 2, &[]);
    // Each restart adds Raft log entries without changing the keys.
    for number in 0..2 {
        source.start();
        assert!(source.terminate().success());
        restore(&checkpoint(&source), &members, number, &[]);
    }
    members.iter_mut().for_each(Member::launch);
    assert_only_third_is_excluded(&members).await;
}

#[tokio::test]
async fn the_wal_is_found_if_snap_is_a_link_and_reported_if_it_is_stale() {
    let (mut member, volume) = (killed_member().await, TempDir::new().unwrap());
    let (snap, moved) = (
        member.data_dir().join("member/snap"),
        volume.path().join("files"),
    );
    std::fs::rename(&snap, &moved).unwrap();
    std::os::unix::fs::symlink(&moved, &snap).unwrap();
    assert_eq!(restore_alone(&checkpoint(&member), &[]).await.1, 2);

    let stale = std::fs::read(first_segment(&member)).unwrap();
    member.start();
    // Write a key, so that the next checkpoint is certain to be newer than the end of the stale
    // WAL.
    put(&member, "k-newest").await;
    assert!(member.terminate().success());
    std::fs::write(first_segment(&member), stale).unwrap();
    let (log, _) = restore_alone(&checkpoint(&member), &[]).await;
    assert!(log.contains("the WAL is older than the database"), "{log}");
}

#[tokio::test]
async fn a_wal_from_before_the_restore_is_not_replayed_on_it() {
    let (source, wal) = (killed_member().await, TempDir::new().unwrap());
    let mut members = Member::cluster(1);
    let mut member = members
        .remove(0)
        .with(&["--wal-dir", wal.path().to_str().unwrap()]);
    member.start();
    assert!(member.terminate().success());
    std::fs::remove_dir_all(member.data_dir()).unwrap();
    restore(&checkpoint(&source), std::slice::from_ref(&member), 0, &[]);
    member.launch();
    member.wait_for_log("would undo the restore");
}
