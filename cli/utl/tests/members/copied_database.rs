//! Tests restoring a killed member's `member/snap/db`, a checkpoint that lacks the latest writes.

use std::path::{Path, PathBuf};

use quorate_testkit::{Cluster, Member, READY, assert_contains};
use tempfile::TempDir;

use crate::recover::count_keys;
use crate::{restore_member, run_failing};

/// Returns a killed member with revision 2 in its checkpoint and revision 3 only in its WAL.
async fn killed_member() -> Member {
    let mut member = Member::single().started();
    member.put("k-old", "v").await;
    member.terminate();
    member.start();
    member.put("k-new", "v").await;
    member.kill();
    member
}

/// Restores `file` into the data directory of `members[number]`, and returns the command's stderr.
fn restore(file: &Path, members: &[Member], number: usize, extra_flags: &[&str]) -> String {
    let file = file.to_str().unwrap();
    let command = ["snapshot", "restore", "--skip-hash-check", file];
    restore_member(&[&command, extra_flags].concat(), members, number).1
}

/// Restores `file` as a single-member cluster. Returns the command's stderr and the number of
/// restored keys.
async fn restore_alone(file: &Path, extra_flags: &[&str]) -> (String, i64) {
    let mut members = Cluster::temporary(1);
    let log = restore(file, &members, 0, extra_flags);
    members[0].start();
    (log, count_keys(&members[0]).await)
}

/// Asserts that the first two members form a cluster that the third member (`m2`) has not joined.
/// As proof, the ID that the third member logs at startup must differ from the ID of `m2` in the
/// cluster's member list.
pub(crate) async fn assert_only_third_is_excluded(members: &[Member]) {
    members[0].wait_for_log(READY);
    let list = members[0].member_list().await;
    let third = list.iter().find(|member| member.name == "m2").unwrap();
    members[2].wait_for_log("local-member-id");
    assert!(!members[2].has_logged(&format!(r#""local-member-id":"{:x}""#, third.id)));
}

fn checkpoint(member: &Member) -> PathBuf {
    member.data_dir.join("member/snap/db")
}

fn copy_without_wal(member: &Member, directory: &TempDir) -> PathBuf {
    let copy = directory.path().join("db");
    std::fs::copy(checkpoint(member), &copy).unwrap();
    copy
}

fn first_segment(member: &Member) -> PathBuf {
    let name = "member/wal/0000000000000000-0000000000000000.wal";
    member.data_dir.join(name)
}

#[tokio::test]
async fn the_wal_next_to_the_file_is_replayed_and_left_unchanged() {
    let member = killed_member().await;
    let segment = first_segment(&member);
    let modified = || segment.metadata().unwrap().modified().unwrap();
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
    assert_contains(&log, "recent writes may be missing");
    assert_contains(&log, r#""revision": 2"#);

    let wal = member.data_dir.join("member/wal");
    let (log, keys) = restore_alone(&copy, &["--source-wal-dir", wal.to_str().unwrap()]).await;
    assert_eq!(keys, 2, "{log}");
}

#[tokio::test]
async fn an_unusable_wal_is_reported_and_never_applied() {
    let (member, unrelated) = (killed_member().await, killed_member().await);
    let (file, wal) = (checkpoint(&member), unrelated.data_dir.join("member/wal"));
    let directory = TempDir::new().unwrap();
    let mut arguments = vec!["snapshot", "restore", "--skip-hash-check"];
    arguments.extend([
        file.to_str().unwrap(),
        "--source-wal-dir",
        wal.to_str().unwrap(),
    ]);
    let error = run_failing(directory.path(), &arguments, 1);
    assert_contains(&error, "cannot replay the WAL");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);

    std::fs::write(first_segment(&member), [7; 4096]).unwrap();
    let (log, keys) = restore_alone(&file, &[]).await;
    assert_eq!(keys, 1, "{log}");
    assert_contains(&log, "recent writes may be missing");
}

#[tokio::test]
async fn members_restored_with_and_without_the_wal_do_not_form_one_cluster() {
    let (source, directory) = (killed_member().await, TempDir::new().unwrap());
    let mut members = Cluster::temporary(3);
    restore(&checkpoint(&source), &members, 0, &[]);
    restore(&checkpoint(&source), &members, 1, &[]);
    restore(&copy_without_wal(&source, &directory), &members, 2, &[]);
    members.launch();
    members[0].wait_for_log(READY);
    assert_eq!(count_keys(&members[0]).await, 2);
    assert_only_third_is_excluded(&members).await;
}

#[tokio::test]
async fn copies_of_different_age_do_not_form_one_cluster() {
    let (mut source, directory) = (killed_member().await, TempDir::new().unwrap());
    let older = copy_without_wal(&source, &directory);
    let mut members = Cluster::temporary(3);
    restore(&older, &members, 2, &[]);
    // Restore the first two members from two different checkpoints of `source`, with a restart of
    // `source` in between. The restart adds Raft log entries but changes no keys, so these two
    // members must still be able to form a cluster.
    for number in 0..2 {
        source.start();
        source.terminate();
        restore(&checkpoint(&source), &members, number, &[]);
    }
    members.launch();
    assert_only_third_is_excluded(&members).await;
}

#[tokio::test]
async fn the_wal_is_found_if_snap_is_a_link_and_reported_if_it_is_stale() {
    let (mut member, volume) = (killed_member().await, TempDir::new().unwrap());
    let (snap, moved) = (
        member.data_dir.join("member/snap"),
        volume.path().join("files"),
    );
    std::fs::rename(&snap, &moved).unwrap();
    std::os::unix::fs::symlink(&moved, &snap).unwrap();
    assert_eq!(restore_alone(&checkpoint(&member), &[]).await.1, 2);

    let stale = std::fs::read(first_segment(&member)).unwrap();
    member.start();
    // Write a key, so that the checkpoint written at shutdown is newer than every entry in `stale`,
    // the saved copy of the WAL.
    member.put("k-newest", "v").await;
    member.terminate();
    std::fs::write(first_segment(&member), stale).unwrap();
    let (log, _) = restore_alone(&checkpoint(&member), &[]).await;
    assert_contains(&log, "the WAL is older than the database");
}

#[tokio::test]
async fn a_wal_from_before_the_restore_is_not_replayed_on_it() {
    let (source, wal) = (killed_member().await, TempDir::new().unwrap());
    let mut member = Member::single()
        .with_flag("--wal-dir", wal.path().display())
        .started();
    member.terminate();
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    restore(&checkpoint(&source), std::slice::from_ref(&member), 0, &[]);
    member.launch();
    member.wait_for_log("would undo the restore");
}
