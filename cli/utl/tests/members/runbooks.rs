//! Follows the runbooks of the backup and recovery guides, one after the other on one cluster.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_testkit::{Cluster, Member, assert_contains, wait_until};

use crate::backup::save_snapshot;
use crate::copied_database::assert_only_third_is_excluded;
use crate::{restore_member, run_failing, run_ok};

/// Returns the flag that the guides prescribe.
fn bump_to_now() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    format!("--bump-revision-to={}", now.as_micros())
}

pub(crate) fn restore(directory: &Path, members: &[Member], index: usize, flags: &[&str]) {
    let file = directory.join("backup.db");
    let command = ["snapshot", "restore", file.to_str().unwrap()];
    restore_member(&[&command, flags].concat(), members, index);
}

fn restore_cluster(directory: &Path, members: &mut Cluster) {
    let bump = bump_to_now();
    for index in 0..members.len() {
        lose_disk(&mut members[index]);
        restore(
            directory,
            members,
            index,
            &[&bump, "--initial-cluster-token=restored"],
        );
    }
    members.start();
}

fn lose_disk(member: &mut Member) {
    member.kill();
    member.wipe().unwrap();
}

fn rejoin(member: &mut Member) {
    member.args.push("--auto-rejoin".to_owned());
    member.start();
    member.wait_for_log("finished rejoining");
    member.args.pop();
}

/// Asserts that the members agree, have the backup's data, and continue after `revision`.
async fn verify(members: &[Member], revision: &mut i64) {
    let before = std::mem::replace(revision, members[0].put("probe", "").await);
    assert!(
        *revision > before,
        "the revision went from {before} to {revision}"
    );
    for member in members {
        assert!(member.has_key("key1").await);
        assert_eq!(
            member.hash_kv(*revision).await,
            members[0].hash_kv(*revision).await
        );
    }
}

#[tokio::test]
async fn restores_lost_disks_and_a_lost_quorum_follow_each_other() {
    let (backups, _) = save_snapshot().await;
    let (mut members, mut revision) = (Cluster::temporary(3).started(), 0);
    restore_cluster(backups.path(), &mut members);
    verify(&members, &mut revision).await;

    lose_disk(&mut members[2]);
    restore(
        backups.path(),
        &members,
        2,
        &[&bump_to_now(), "--initial-cluster-token=restored"],
    );
    members[2].assert_start_fails(quorate_core::primitives::repair::PARTIAL_RESTORE);

    // The service starts the member with its usual flags before the operator arrives.
    lose_disk(&mut members[2]);
    members[2].assert_start_fails("--auto-rejoin");
    rejoin(&mut members[2]);
    verify(&members, &mut revision).await;

    // This time, no peer is there to stop it from bootstrapping.
    members.kill();
    lose_disk(&mut members[1]);
    members[1].launch();
    members[1].wait_for_log("failed to dial peer");
    members[1].terminate();
    members[0].launch();
    members[2].start();
    members[1].assert_start_fails("--auto-rejoin");
    rejoin(&mut members[1]);
    verify(&members, &mut revision).await;

    members.kill();
    let data = members[0].data_dir.to_str().unwrap();
    run_ok(
        ".",
        &["recover", "--yes", "--data-dir", data, &bump_to_now()],
    );
    members[0].start();
    verify(&members[..1], &mut revision).await;
    members[0].add_member(&members[1], false).await;
    lose_disk(&mut members[1]);
    members[1].assert_start_fails("--initial-cluster-state=existing");

    restore_cluster(backups.path(), &mut members);
    verify(&members, &mut revision).await;
}

#[tokio::test]
async fn a_host_that_missed_the_restore_joins_with_an_empty_disk() {
    let ((backups, _), mut members) = (save_snapshot().await, Cluster::temporary(3));
    for index in 0..2 {
        restore(
            backups.path(),
            &members,
            index,
            &["--initial-cluster-token=restored"],
        );
    }
    members[0].launch();
    members[1].start();
    members[2].assert_start_fails("--auto-rejoin");
    members[2].args.push("--auto-rejoin".to_owned());
    members[2].start();
    wait_until("it is a voter", async || {
        !members[2].status().await.is_learner
    })
    .await;
    verify(&members, &mut 0).await;
}

#[tokio::test]
async fn the_first_revision_must_be_new_and_the_same_on_every_member() {
    let (backups, _) = save_snapshot().await;
    let command = ["snapshot", "restore", "backup.db", "--bump-revision-to=62"];
    assert_contains(&run_failing(backups.path(), &command, 1), "which is 62");
    let mut members = Cluster::temporary(3);
    for (index, revision) in ["100", "100", "101"].into_iter().enumerate() {
        restore(
            backups.path(),
            &members,
            index,
            &["--bump-revision-to", revision],
        );
    }
    members.launch();
    assert_only_third_is_excluded(&members).await;
    assert_eq!(members[0].put("probe", "").await, 101);
}
