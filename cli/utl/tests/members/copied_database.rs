//! Tests the commands that read a copy of `member/snap/db`, which can lack the latest writes.

use std::path::{Path, PathBuf};

use quorate_backup::Moment;
use quorate_proto::etcdserverpb::HashRequest;
use quorate_testkit::requests;
use quorate_testkit::{Cluster, Member, READY, Signal, assert_contains, free_port};
use tempfile::TempDir;

use crate::recover::count_keys;
use crate::undo::etcd;
use crate::{restore_member, run_failing, run_ok};

const ALLOW_STALE: &[&str] = &["--allow-stale-db"];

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

/// Asserts that a restore of `file` is refused and creates nothing. Returns the error.
#[track_caller]
fn assert_refused(file: &Path) -> String {
    let directory = TempDir::new().unwrap();
    let command = ["snapshot", "restore", "--skip-hash-check"];
    let command = [&command[..], &[file.to_str().unwrap()]].concat();
    let error = run_failing(&directory, &command, 1);
    assert_contains(&error, "add --allow-stale-db");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    error
}

/// Returns the time that a refusal states for the file's data.
fn stated_time(error: &str) -> Moment {
    let (_, rest) = error.split_once(" as of ").unwrap();
    rest.split(' ').next().unwrap().parse().unwrap()
}

/// Makes etcd commit its open bbolt transaction.
async fn commit_pending_writes(etcd: &Member) {
    etcd.maintenance().hash(HashRequest {}).await.unwrap();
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
async fn the_empty_file_of_a_member_that_has_received_nothing_is_refused() {
    let mut running = Cluster::temporary(1).started();
    let mut joining = Member::temporary(1).joining(&running);
    running[0].add_member(&joining, true).await;
    // The leader cannot reach this address.
    let elsewhere = format!("http://127.0.0.1:{}", free_port());
    joining = joining.with_flag("--listen-peer-urls", elsewhere);
    joining.launch();
    joining.wait_for_log("serving peer traffic");
    running.kill();
    joining.terminate();
    assert_contains(
        &assert_refused(&checkpoint(&joining)),
        "has not received any data",
    );
    assert_refused(&copy_without_wal(&joining, &TempDir::new().unwrap()));
}

#[tokio::test]
async fn a_copy_without_its_wal_is_restored_only_on_request() {
    let (member, directory) = (killed_member().await, TempDir::new().unwrap());
    let copy = copy_without_wal(&member, &directory);
    assert_contains(&assert_refused(&copy), "holds revision 2 as of ");
    let (log, keys) = restore_alone(&copy, ALLOW_STALE).await;
    assert_eq!(keys, 1, "{log}");
    assert_contains(&log, "recent writes may be missing");
    assert_contains(&log, r#""revision": 2"#);

    let wal = member.data_dir.join("member/wal");
    let (log, keys) = restore_alone(&copy, &["--source-wal-dir", wal.to_str().unwrap()]).await;
    assert_eq!(keys, 2, "{log}");
}

#[tokio::test]
async fn a_running_members_file_is_refused_with_the_time_of_its_data() {
    let (mut member, directory) = (Member::single().started(), TempDir::new().unwrap());
    member.wait_for_log("wrote a checkpoint");
    member.put("k", "old").await;
    let before = Moment::now();
    member.defragment().await;
    let after = Moment::now();
    member.put("k", "v").await;
    let time = stated_time(&assert_refused(&copy_without_wal(&member, &directory)));
    assert!((before..=after).contains(&time), "{time}");

    let before = Moment::now();
    member.terminate();
    let after = Moment::now();
    member.start();
    let time = stated_time(&assert_refused(&copy_without_wal(&member, &directory)));
    assert!((before..=after).contains(&time), "{time}");
}

#[tokio::test]
async fn a_stopped_members_file_restores_alone_also_after_a_defragmentation() {
    let (mut member, directory) = (killed_member().await, TempDir::new().unwrap());
    member.start();
    member.terminate();
    for _ in 0..2 {
        let (log, keys) = restore_alone(&copy_without_wal(&member, &directory), &[]).await;
        assert!(keys == 2 && !log.contains("warn"), "{log}");
        run_ok(&member.data_dir, &["defrag", "--data-dir=."]);
    }
}

#[tokio::test]
async fn an_accepted_file_has_the_writes_that_its_member_acknowledged_while_stopping() {
    for size in [1, 3] {
        let (mut members, directory) =
            (Cluster::temporary(size).started(), TempDir::new().unwrap());
        let at = (members.leader().await + 1) % size;
        let member = &mut members[at];
        let (mut kv, mut acknowledged) = (member.kv(), 0);
        let put = |number: i64| requests::put(&format!("k{number}"), "");
        while kv.put(put(acknowledged)).await.is_ok() {
            acknowledged += 1;
            if acknowledged == 10 {
                member.signal(Signal::TERM);
            }
        }
        member.wait_exit();
        let file = copy_without_wal(member, &directory);
        // On a stalled machine, the member gives up on a second checkpoint.
        let status = crate::quorateutl(".", &["snapshot", "status", file.to_str().unwrap()]).status;
        if status.success() {
            let (log, keys) = restore_alone(&file, &[]).await;
            assert!(keys >= acknowledged, "{keys} of {acknowledged}: {log}");
        } else {
            assert_refused(&file);
        }
    }
}

#[tokio::test]
async fn a_stop_without_a_checkpoint_leaves_a_file_that_is_refused() {
    let (mut member, directory) = (killed_member().await, TempDir::new().unwrap());
    member.start();
    // A directory in place of the temporary file makes every checkpoint fail.
    std::fs::create_dir_all(member.data_dir.join("member/snap/db.tmp/obstacle")).unwrap();
    member.terminate();
    assert_refused(&copy_without_wal(&member, &directory));
}

#[test]
fn a_file_from_the_first_release_is_refused_unless_it_is_a_snapshot() {
    let snapshot = include_bytes!(
        "../data/backup-0.1.0/place/cdf818194e3a8c32/20261226T114450.732Z-8e9e05c52164694d/image-0000000000000004-r1-20261226T114450.732Z.db"
    );
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("db");
    std::fs::write(&file, snapshot).unwrap();
    restore(&file, &Cluster::temporary(1), 0, &[]);
    std::fs::write(&file, &snapshot[..snapshot.len() - 32]).unwrap();
    assert_contains(&assert_refused(&file), "records no clean stop");
    restore(&file, &Cluster::temporary(1), 0, ALLOW_STALE);
}

#[tokio::test]
async fn every_command_replays_the_wal_or_refuses_the_file() {
    let (mut member, directory) = (killed_member().await, TempDir::new().unwrap());
    let (file, copy) = (checkpoint(&member), copy_without_wal(&member, &directory));
    let (file, copy) = (file.to_str().unwrap(), copy.to_str().unwrap());
    let run = |before: &[&str], file: &str, after: &[&str]| {
        run_ok(".", &[before, &[file], after].concat())
    };
    for (before, after) in [
        (&["snapshot", "status"][..], &[][..]),
        (&["hashkv"], &[]),
        (&["history"], &["k", "--prefix"]),
        (&["sizing", "--from"], &[]),
    ] {
        let error = run_failing(".", &[before, &[copy], after].concat(), 1);
        assert_contains(&error, "may lack recent writes");
        run(before, copy, &[after, ALLOW_STALE].concat());
    }
    assert_contains(&run(&["snapshot", "status"], file, &[]), ", 3, 2, ");
    assert_contains(&run(&["history"], file, &["k-new"]), "put k-new");
    let hashed = run(&["hashkv"], file, &[]);
    member.start();
    assert_eq!(hashed, format!("{}, 3, -1\n", member.hash_kv(0).await));
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcds_file_is_stale_only_between_a_migration_and_a_rollback() {
    let (mut member, directory) = (etcd().started(), TempDir::new().unwrap());
    member.put("k-etcd", "v").await;
    commit_pending_writes(&member).await;
    member.kill();
    let copy = copy_without_wal(&member, &directory);
    assert_eq!(restore_alone(&copy, &[]).await.1, 1);

    member.binary = Member::single().binary.clone();
    member.start();
    member.put("k-quorate", "v").await;
    member.kill();
    assert_refused(&copy_without_wal(&member, &directory));

    member.binary = etcd().binary.clone();
    member.start();
    commit_pending_writes(&member).await;
    let copy = copy_without_wal(&member, &directory);
    assert_eq!(restore_alone(&copy, &[]).await.1, 2);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_snapshot_from_an_etcd_leader_is_stale_once_it_is_installed() {
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let running = [etcd().with_args(&flags).started()];
    for number in 0..20 {
        running[0].put(&format!("k{number}"), "v").await;
    }
    let (mut learner, directory) = (
        Member::temporary(1).joining(&running),
        TempDir::new().unwrap(),
    );
    running[0].add_member(&learner, true).await;
    learner.start();
    learner.wait_for_log("installed a snapshot");
    assert_refused(&copy_without_wal(&learner, &directory));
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
    assert_contains(&assert_refused(&file), "cannot replay the WAL");
    let (log, keys) = restore_alone(&file, ALLOW_STALE).await;
    assert_eq!(keys, 1, "{log}");
    assert_contains(&log, "recent writes may be missing");
}

#[tokio::test]
async fn members_restored_with_and_without_the_wal_do_not_form_one_cluster() {
    let (source, directory) = (killed_member().await, TempDir::new().unwrap());
    let mut members = Cluster::temporary(3);
    restore(&checkpoint(&source), &members, 0, &[]);
    restore(&checkpoint(&source), &members, 1, &[]);
    restore(
        &copy_without_wal(&source, &directory),
        &members,
        2,
        ALLOW_STALE,
    );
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
    restore(&older, &members, 2, ALLOW_STALE);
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
