//! Tests the automatic backups of real member processes. The cases include cloned clusters, deleted
//! backup objects, leader changes and an upgrade.
//!
//! The unit tests of the backup state machine cover event orderings. The tests here cover the
//! server code that drives that state machine, and the `quorateutl backup` commands.

use std::path::Path;

use quorate_backup::Moment;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{delete, physical_compaction};
use quorate_testkit::{Cluster, Member, assert_contains, wait_until};

use super::{
    SNAPSHOT_UPLOADED, TestTarget, backed_up_to, objects, path_str, put, restore, start_member,
    verify,
};
use crate::copied_database::assert_only_third_is_excluded;
use crate::{quorateutl, restore_member, run_failing, run_ok};

fn verify_fails(target: &TestTarget, flags: &[&str]) -> String {
    let arguments = [&["backup", "verify", &target.address], flags].concat();
    run_failing(".", &arguments, 1)
}

async fn until_restorable(target: &TestTarget, revision: i64) {
    wait_until("the revision is restored by default", async || {
        let output = quorateutl(".", &["backup", "verify", &target.address]);
        String::from_utf8_lossy(&output.stdout).contains(&format!("revision {revision} "))
    })
    .await;
}

pub(super) fn timelines(target: &TestTarget) -> Vec<serde_json::Value> {
    let arguments = ["backup", "list", &target.address, "-w", "json"];
    serde_json::from_str(&run_ok(".", &arguments)).unwrap()
}

pub(super) fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_directory(&from, &to);
        } else {
            std::fs::copy(from, to).unwrap();
        }
    }
}

#[tokio::test]
async fn a_backup_of_version_0_1_0_restores_and_its_cluster_continues_it() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/backup-0.1.0");
    let target = &TestTarget::new();
    copy_directory(&fixture.join("place"), &target.root);
    // The expected hashes were reported by the 0.1.0 member that wrote the fixture.
    let check_old_states = || {
        for (flags, hash) in [
            (["--revision", "11"], "3183573307"),
            (["--time", "2026-12-26T11:44:57.601Z"], "3183573307"),
            (["--revision", "21"], "1575800040"),
        ] {
            let verified = verify(target, &flags);
            assert!(verified.contains(hash), "{flags:?}: {verified}");
        }
    };
    check_old_states();
    assert!(verify(target, &["--all"]).contains("1575800040"));

    let member = backed_up_to(target, Member::single());
    let mut member = member.with_args(&["--backup-retention", "0"]);
    copy_directory(&fixture.join("data"), &member.data_dir);
    member.start();
    member.wait_for_log("resumed continuous backup");
    let last = put(&member, 20).await.unwrap();
    let expected = member.hash_kv(last).await;
    member.terminate();
    assert_eq!(timelines(target).len(), 1);
    assert!(verify(target, &["--all"]).contains(&format!("HashKV:   {expected} ")));
    check_old_states();
}

#[tokio::test]
async fn a_restore_drill_with_the_same_cluster_id_does_not_hide_an_idle_cluster() {
    let target = &TestTarget::new();
    let production = start_member(target);
    let revision = put(&production, 0).await.unwrap();
    until_restorable(target, revision).await;

    // Rehearse a restore while the `production` member is running. Restore the backup into a second
    // member, `drill`. During the restore, `drill` uses the peer URL of `production`, so that both
    // members get the same cluster ID. Then start `drill` with its own peer URL.
    let mut drill = backed_up_to(target, Member::single());
    let drill_url = std::mem::replace(&mut drill.peer_url, production.peer_url.clone());
    restore(target, &drill, &[]);
    drill.peer_url = drill_url;
    drill.start();
    drill.wait_for_log(SNAPSHOT_UPLOADED);
    let drilled = put(&drill, 1).await.unwrap();
    drill.terminate();

    production.wait_for_log("another cluster with the same id is writing backups");
    until_restorable(target, revision).await;
    let error = verify_fails(target, &["--revision", &drilled.to_string()]);
    assert_contains(&error, "newer than the backup");
    let clone = &timelines(target)[1];
    assert_eq!(clone["remark"], "used only with --timeline");
    let name = clone["timeline"].as_str().unwrap();
    assert!(verify(target, &["--timeline", name]).contains(&format!("revision {drilled} ")));
    assert!(
        verify_fails(target, &["--timeline", "other"]).contains("timeline other does not exist")
    );
}

#[tokio::test]
async fn an_emptied_target_is_reported_and_refilled_without_a_write() {
    let target = &TestTarget::new();
    let member = start_member(target);
    let revision = put(&member, 0).await.unwrap();
    until_restorable(target, revision).await;
    for path in [objects(target, "log-"), objects(target, "image-")].concat() {
        std::fs::remove_file(path).unwrap();
    }
    member.wait_for_log("part of the backup history is lost");
    until_restorable(target, revision).await;
}

#[tokio::test]
async fn a_deleted_last_segment_fails_verify() {
    let target = &TestTarget::new();
    let mut member = start_member(target);
    put(&member, 0).await.unwrap();
    member.terminate();
    let last = objects(target, "log-").pop().unwrap();
    std::fs::remove_file(last).unwrap();
    let error = verify_fails(target, &[]);
    assert_contains(&error, "but are now missing");
}

#[tokio::test]
async fn a_backup_that_ends_with_a_compaction_passes_verify() {
    for deletes_all_keys in [false, true] {
        let target = &TestTarget::new();
        let mut member = start_member(target);
        let mut revision = 0;
        for _ in 0..5 {
            revision = put(&member, 0).await.unwrap();
        }
        if deletes_all_keys {
            member.kv().delete_range(delete("key0", "")).await.unwrap();
            revision += 1;
        }
        let compaction = physical_compaction(revision);
        member.kv().compact(compaction).await.unwrap();
        let hash = member.hash_kv(0).await;
        member.terminate();
        let expected = format!("{hash} (compare with: quoratectl endpoint hashkv, until the next");
        assert_contains(&verify(target, &[]), &expected);
    }
}

#[tokio::test]
async fn a_write_keeps_its_time_when_the_next_leader_uploads_it() {
    let target = &TestTarget::new();
    let members = Cluster::temporary(3)
        .map(|member| backed_up_to(target, member))
        .started();
    let first = members.leader().await;
    let next = (first + 1) % 3;
    members[first].wait_for_log(SNAPSHOT_UPLOADED);
    let revision = put(&members[next], 0).await.unwrap();
    // Backup timestamps are accurate only to one second, so wait that long to get a time that is
    // clearly after the write.
    let written = Moment::now();
    wait_until("the clock advances", async || {
        Moment::now().0 > written.0 + 1000
    })
    .await;
    let time = Moment::now().to_string();

    let target_id = members[next].id().await;
    let mut maintenance = members[first].maintenance();
    let moved = maintenance.move_leader(pb::MoveLeaderRequest { target_id });
    moved.await.unwrap();
    members[next].wait_for_log("resumed continuous backup");
    let later = put(&members[next], 1).await.unwrap();
    until_restorable(target, later).await;

    // A restore to `time` must include the first put. The command may instead fail with "at unknown
    // times", because after a machine stall the backup might not know when that put happened. The
    // command must never restore a state from before the put.
    let arguments = ["backup", "verify", &target.address, "--time", &time];
    let output = quorateutl(".", &arguments);
    let combined = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let is_exact = combined.contains(&format!("Restored: revision {revision} "));
    assert!(
        is_exact || combined.contains("at unknown times"),
        "{combined}"
    );
}

#[tokio::test]
async fn writes_from_before_a_crash_are_not_silently_dated_after_it() {
    let target = &TestTarget::new();
    let mut member = start_member(target);
    // Replace the backup directory with a file, so that the member cannot upload the put below.
    let moved = target.root.with_extension("away");
    std::fs::rename(&target.root, &moved).unwrap();
    while std::fs::write(&target.root, "").is_err() {
        // The member recreated the directory after the rename. Remove it and try again.
        let _ = std::fs::remove_dir_all(&target.root);
    }
    let revision = put(&member, 0).await.unwrap();
    member.kill();
    let time = Moment::now().to_string();
    std::fs::remove_file(&target.root).unwrap();
    std::fs::rename(moved, &target.root).unwrap();
    member.start();
    until_restorable(target, revision).await;
    let error = verify_fails(target, &["--time", &time]);
    assert_contains(&error, "at unknown times");
}

#[tokio::test]
async fn a_relative_symlink_with_foreign_files_works_as_the_target() {
    let directory = tempfile::tempdir().unwrap();
    let foreign = directory.path().join("volume/lost+found/file.part");
    std::fs::create_dir_all(foreign.parent().unwrap()).unwrap();
    std::fs::write(&foreign, "foreign").unwrap();
    std::os::unix::fs::symlink("volume", directory.path().join("link")).unwrap();
    let depth = std::env::current_dir().unwrap().iter().count();
    let relative = format!(
        "{}{}/link/",
        "../".repeat(depth),
        path_str(directory.path())
    );

    let mut member = Member::single()
        .with_args(&["--backup-dir", &relative])
        .started();
    let revision = put(&member, 0).await.unwrap();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    member.terminate();
    let verified = run_ok(directory.path(), &["backup", "verify", "link/", "--all"]);
    assert!(verified.contains(&format!("revision {revision} ")));
    assert!(foreign.exists());
}

#[tokio::test]
async fn a_leader_uploads_its_last_writes_before_it_transfers_leadership() {
    let target = &TestTarget::new();
    // Enable backups on only one member, `first`, and make it the leader. No later leader can then
    // upload the writes that `first` fails to upload before it shuts down.
    let mut members = Cluster::temporary(3).started();
    let follower = (members.leader().await + 1) % 3;
    let mut first = members.remove(follower);
    first.terminate();
    let mut first = backed_up_to(target, first).started();
    let target_id = first.id().await;
    for member in members.iter() {
        // Ask each of the other members to transfer leadership to `first`. Only the leader accepts
        // this request, so ignore the errors.
        let mut maintenance = member.maintenance();
        let _ = maintenance
            .move_leader(pb::MoveLeaderRequest { target_id })
            .await;
    }
    first.wait_for_log(SNAPSHOT_UPLOADED);
    let revision = put(&first, 0).await.unwrap();
    first.terminate();
    let verified = verify(target, &[]);
    assert_contains(&verified, &format!("revision {revision} "));
}

#[tokio::test]
async fn members_restored_from_a_growing_backup_do_not_form_one_cluster() {
    let target = &TestTarget::new();
    let source = start_member(target);
    let mut members = Cluster::temporary(3);
    let command = ["backup", "restore", &target.address];
    restore_member(&command, &members, 2);
    until_restorable(target, put(&source, 0).await.unwrap()).await;
    restore_member(&command, &members, 0);
    restore_member(&command, &members, 1);
    members.launch();
    assert_only_third_is_excluded(&members).await;
}
