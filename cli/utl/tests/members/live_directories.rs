//! Tests programs that copy or replace the files of a running member, as kubeadm does.

use std::path::Path;
use std::process::Command;

use quorate_testkit::{Cluster, Member, assert_contains, wait_until};
use tempfile::TempDir;

use crate::backup::save_snapshot;
use crate::{restore_member, run_failing, runbooks};

/// Runs `script` in `directory`, with the member's data directory as `$1`.
fn shell(directory: &Path, member: &Member, script: &str) {
    let mut command = Command::new("sh");
    command.args(["-ec", script, "sh"]).arg(&member.data_dir);
    let output = command.current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Returns a running member with a checkpoint and a later write. The directory holds `member`, which
/// was restored with that member's IDs.
async fn member_and_restore() -> (Member, TempDir) {
    let (mut member, (directory, _)) = (Member::single(), save_snapshot().await);
    runbooks::restore(directory.path(), std::slice::from_ref(&member), 0, &[]);
    shell(directory.path(), &member, "mv $1/member .");
    member.start();
    member.defragment().await;
    member.put("mistake", "").await;
    (member, directory)
}

#[tokio::test]
async fn a_directory_that_is_restored_under_a_running_member_stays_unchanged() {
    let (moved, replaced) = ("was moved while in use", "stores no more writes");
    for (script, message) in [
        ("mv $1/member old; cp -r member $1", moved),
        ("mv $1 old; mkdir $1; cp -r member $1", moved),
        ("mv $1/member/* .; cp -r member $1", moved),
        ("rm -r $1/member; cp -r member $1", replaced),
        ("rm -r $1/member/*; cp -r member $1", replaced),
        ("rm $1/member/*/*; cp -r member $1", replaced),
    ] {
        let (mut member, directory) = member_and_restore().await;
        member.pause(true);
        shell(directory.path(), &member, script);
        member.pause(false);
        member.wait_for_log(message);
        if message == moved {
            member.put("later", "").await;
            member.defragment().await;
        }
        member.terminate();
        shell(directory.path(), &member, "diff -r member $1/member");
        member.start();
        assert!(member.has_key("key1").await && !member.has_key("mistake").await);
    }
}

/// `rsync` and `cp` can leave the `db` file as it is, because it changes only at a checkpoint.
#[tokio::test]
async fn a_rollback_of_only_the_wal_stays_unchanged() {
    for script in [
        "rm $1/member/wal/*; cp -r member/wal $1/member",
        "cp -r member/wal $1/member",
    ] {
        let (mut member, copy) = (Member::single().started(), TempDir::new().unwrap());
        member.defragment().await;
        member.put("key", "").await;
        shell(copy.path(), &member, "cp -r $1/member .");
        member.put("mistake", "").await;
        member.pause(true);
        shell(copy.path(), &member, script);
        member.pause(false);
        member.wait_for_log("stores no more writes");
        member.terminate();
        shell(copy.path(), &member, "diff -r member/snap $1/member/snap");
    }
}

#[tokio::test]
async fn a_db_file_that_is_copied_over_the_members_own_stays_and_is_refused() {
    let (mut member, directory) = member_and_restore().await;
    member.pause(true);
    shell(
        directory.path(),
        &member,
        "cp member/snap/db $1/member/snap",
    );
    member.pause(false);
    member.terminate();
    shell(
        directory.path(),
        &member,
        "cmp member/snap/db $1/member/snap/db",
    );
    member.assert_start_fails("the WAL and snap/db are inconsistent");
}

#[tokio::test]
async fn the_files_from_before_and_after_a_restore_do_not_start_together() {
    for script in [
        "cp -r member/wal $1/member",
        "rm -r $1/member/snap; cp -r member/snap $1/member",
    ] {
        let (mut member, directory) = member_and_restore().await;
        member.terminate();
        shell(directory.path(), &member, script);
        member.assert_start_fails("does not belong to this WAL");
    }
}

#[tokio::test]
async fn a_member_writes_deleted_directories_again() {
    for name in ["member/snap", "member/wal", ""] {
        let mut member = Member::single().started();
        member.wait_for_log("wrote a checkpoint");
        member.put("key", "").await;
        member.defragment().await;
        member.pause(true);
        std::fs::remove_dir_all(member.data_dir.join(name)).unwrap();
        member.pause(false);
        if name.is_empty() {
            member.wait_for_log("unless a restore begins");
            assert!(member.try_put("held", "").await.is_err() && !member.data_dir.exists());
        }
        // The first checkpoint stores the version, and the second is the defragmentation.
        wait_until("the repair", async || {
            member.times_logged("wrote a checkpoint") > 2
        })
        .await;
        member.put("later", "").await;
        member.terminate();
        member.start();
        assert!(member.has_key("key").await && member.has_key("later").await);
    }
}

#[tokio::test]
async fn a_copy_that_spans_checkpoints_is_complete_and_a_gap_fails_its_restore() {
    let (mut member, copy) = (Member::single().started(), TempDir::new().unwrap());
    member.defragment().await;
    member.put("before", "").await;
    shell(
        copy.path(),
        &member,
        "mkdir member; cp -r $1/member/snap member",
    );
    for _ in 0..2 {
        for _ in 0..25 {
            member.put("filler", vec![7; 1_400_000]).await;
        }
        member.defragment().await;
    }
    member.terminate();
    shell(
        copy.path(),
        &member,
        "cp -r $1/member/wal member; rm -r $1/member; cp -r member $1",
    );
    member.start();
    assert!(member.has_key("before").await);

    let file = copy.path().join("member/snap/db");
    let command = [
        "snapshot",
        "restore",
        "--skip-hash-check",
        file.to_str().unwrap(),
    ];
    let restored = Cluster::temporary(1);
    restore_member(&command, &restored, 0);
    assert!(restored.started()[0].has_key("before").await);

    shell(copy.path(), &member, "rm member/wal/0000000000000000-*");
    assert_contains(
        &run_failing(copy.path(), &command, 1),
        "writes that the database lacks",
    );
    assert!(!copy.path().join("default.etcd").exists());
}
