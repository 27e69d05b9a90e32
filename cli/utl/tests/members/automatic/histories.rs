//! Tests a target that holds more than one history: after a restart on an empty disk, and after a
//! restore.

use quorate_testkit::{Cluster, Member, assert_contains, initial_cluster, wait_until};

use super::faults::{copy_directory, timelines};
use super::{SNAPSHOT_UPLOADED, TestTarget, backed_up_to, path_str, put, start_member, verify};
use crate::undo::{compact, ctl, quoratectl, revision};
use crate::{restore_member, run_failing};

const UNRELATED: &str = "this cluster started empty, or from an older state";

/// Writes three keys, and returns the stopped member without its data.
async fn lost_member(target: &TestTarget) -> Member {
    let mut member = start_member(target);
    for number in 0..3 {
        put(&member, number).await.unwrap();
    }
    member.terminate();
    member.wipe().unwrap();
    member
}

fn restore(target: &TestTarget, member: &mut Member, flags: &[&str]) -> String {
    member.wipe().unwrap();
    let command = [&["backup", "restore", &target.address], flags].concat();
    restore_member(&command, std::slice::from_ref(member), 0).0
}

fn start_and_await_snapshot(member: &mut Member) {
    member.start();
    member.wait_for_log(SNAPSHOT_UPLOADED);
}

async fn cluster_id(member: &Member) -> u64 {
    member.status().await.header.unwrap().cluster_id
}

/// Waits until `check health` reports `problem`, and returns its output.
async fn await_finding(member: &Member, problem: &str) -> String {
    let mut text = String::new();
    wait_until(problem, async || {
        let output = quoratectl(&member.client_address(), "check health").output();
        text = String::from_utf8(output.unwrap().stdout).unwrap();
        text.contains(problem)
    })
    .await;
    text
}

#[tokio::test]
async fn no_command_chooses_a_cluster_that_restarted_on_an_empty_disk() {
    let target = &TestTarget::new();
    let mut member = lost_member(target).await;
    // The empty cluster passes the lost one's revision and Raft index, and restarts, before it
    // reaches the target.
    let flags = std::mem::take(&mut member.args);
    member.start();
    for _ in 0..20 {
        put(&member, 9).await.unwrap();
    }
    compact(&member).await;
    member.terminate();
    member.args = flags;
    start_and_await_snapshot(&mut member);
    member.wait_for_log(UNRELATED);
    await_finding(&member, UNRELATED).await;
    let undo = format!(
        "undo key --prefix --rev 4 --yes --backup {}",
        target.address
    );
    let mut errors = vec![ctl(&member, &undo, 1)];
    assert_contains(&errors[0], "--backup-timeline");
    member.terminate();
    for command in [
        &["backup", "verify", &target.address][..],
        &["backup", "restore", &target.address],
        &["backup", "restore", &target.address, "--revision=3"],
        &["history", &target.address, "key0"],
    ] {
        errors.push(run_failing(&target.scratch, command, 1));
    }
    let listed = timelines(target);
    let names = [0, 1].map(|at| listed[at]["timeline"].as_str().unwrap());
    for error in &errors {
        for (name, keys) in names.iter().zip([" 3 │", " 2 │"]) {
            let row = error.lines().find(|it| it.contains(name));
            assert!(row.is_some_and(|it| it.ends_with(keys)), "{error}");
        }
    }

    restore(target, &mut member, &["--timeline", names[0]]);
    start_and_await_snapshot(&mut member);
    assert!(member.has_key("key2").await && !member.has_key("key9").await);
    assert_contains(&verify(target, &["--all"]), "3 keys");
}

#[tokio::test]
async fn a_member_that_restarts_on_an_old_disk_does_not_replace_the_backup() {
    let target = &TestTarget::new();
    let mut member = start_member(target);
    let old_disk = target.scratch.path().join("old");
    member.terminate();
    copy_directory(&member.data_dir, &old_disk);
    member.start();
    put(&member, 0).await.unwrap();
    member.terminate();
    member.wipe().unwrap();
    copy_directory(&old_disk, &member.data_dir);
    // It passes the backup's revision and term before it reaches the target.
    let flags = std::mem::take(&mut member.args);
    member.start();
    for _ in 0..10 {
        put(&member, 9).await.unwrap();
    }
    member.terminate();
    member.args = flags;
    start_and_await_snapshot(&mut member);
    let error = run_failing(".", &["backup", "verify", &target.address], 1);
    assert_contains(&error, "unrelated histories");
}

#[tokio::test]
async fn a_restore_reuses_neither_revisions_nor_ids() {
    let target = &TestTarget::new();
    let mut member = start_member(target);
    let (mut clusters, mut members) = (Vec::new(), Vec::new());
    for number in 0..3 {
        assert!(!clusters.contains(&cluster_id(&member).await));
        assert!(!members.contains(&member.id().await));
        clusters.push(cluster_id(&member).await);
        members.push(member.id().await);
        let kept = put(&member, number).await.unwrap();
        let discarded = put(&member, 9).await.unwrap();
        member.terminate();
        // No flag has to name the cluster that the previous restore created.
        restore(target, &mut member, &[&format!("--revision={kept}")]);
        start_and_await_snapshot(&mut member);
        assert!(revision(&member).await > discarded);
        assert!(member.has_key(&format!("key{number}")).await && !member.has_key("key9").await);
    }
    let arguments = ["backup", "verify", &target.address, "--revision=2"];
    assert_contains(&run_failing(".", &arguments, 1), "pass --cluster");
    let first = format!("--cluster={:x}", clusters[0]);
    assert_contains(&verify(target, &[&first, "--revision=2"]), "1 keys");
}

#[tokio::test]
async fn an_empty_restart_does_not_hide_a_restored_cluster() {
    let target = &TestTarget::new();
    let mut member = lost_member(target).await;
    restore(target, &mut member, &[]);
    start_and_await_snapshot(&mut member);
    member.terminate();
    member.wipe().unwrap();
    start_and_await_snapshot(&mut member);
    let error = run_failing(".", &["backup", "verify", &target.address], 1);
    assert_contains(&error, "choose one with --cluster");
    let rows_with_keys = error.lines().filter(|it| it.ends_with(" 3 │"));
    assert_eq!(rows_with_keys.count(), 2, "{error}");
}

#[tokio::test]
async fn a_host_that_is_restored_after_the_others_have_started_can_join_them() {
    let target = &TestTarget::new();
    lost_member(target).await;
    let old_cluster = format!(
        "--cluster={}",
        timelines(target)[0]["cluster"].as_str().unwrap()
    );
    let mut members = Cluster::temporary(3).map(|member| backed_up_to(target, member));
    let command = ["backup", "restore", &target.address];
    let [output, _] = [0, 1].map(|at| restore_member(&command, &members, at).0);
    members[0].launch();
    members[1].start();
    wait_until("the new cluster has a snapshot", async || {
        members[0].has_logged(SNAPSHOT_UPLOADED) || members[1].has_logged(SNAPSHOT_UPLOADED)
    })
    .await;

    let late = [
        format!("--name={}", members[2].name),
        format!("--initial-advertise-peer-urls={}", members[2].peer_url),
        format!("--initial-cluster={}", initial_cluster(&members[..])),
    ];
    let plain = [&command[..], &late.each_ref().map(String::as_str)].concat();
    let error = run_failing(&target.scratch, &plain, 1);
    assert_contains(&error, "has not started yet");
    let (_, first) = output.rsplit_once("starts at revision ").unwrap();
    let first = first.trim_end_matches(['.', '\n']);
    let named = [&plain[..], &[&old_cluster]].concat();
    let error = run_failing(&target.scratch, &named, 1);
    assert_contains(&error, &format!("add --bump-revision-to {first}."));
    let first = format!("--bump-revision-to={first}");
    restore_member(
        &[&command[..], &[&old_cluster, &first]].concat(),
        &members,
        2,
    );
    members[2].start();
    assert!(members[2].has_key("key2").await);
}

#[tokio::test]
async fn restores_of_one_snapshot_file_reuse_no_revision() {
    let (target, mut member) = (&TestTarget::new(), Member::single().started());
    let file = target.scratch.path().join("saved.db");
    ctl(&member, &format!("snapshot save {}", file.display()), 0);
    let command = ["backup", "restore", path_str(&file)];
    for _ in 0..2 {
        let discarded = put(&member, 0).await.unwrap();
        member.kill();
        member.wipe().unwrap();
        restore_member(&command, std::slice::from_ref(&member), 0);
        member.start();
        assert!(revision(&member).await > discarded);
    }
    let two = "--initial-cluster=default=http://localhost:2380,b=http://localhost:1";
    let error = run_failing(&target.scratch, &[&command[..], &[two]].concat(), 128);
    assert_contains(&error, "the same --bump-revision-to on every host");
}

#[tokio::test]
async fn verify_prints_the_age_and_fails_only_above_the_given_one() {
    let target = &TestTarget::new();
    lost_member(target).await;
    assert_contains(&verify(target, &[]), "\nAge:  ");
    verify(target, &["--max-age=1d"]);
    let with_age = |age, code| run_failing(".", &["backup", "verify", &target.address, age], code);
    assert_contains(&with_age("--max-age=1ns", 1), "exceeds --max-age");
    assert_contains(&with_age("--max-age=5", 128), "with a unit");
}

#[tokio::test]
async fn followers_report_a_target_that_the_leader_does_not_share() {
    let targets = [(); 3].map(|()| TestTarget::new());
    let mut own_targets = targets.iter();
    let members = Cluster::temporary(3)
        .map(|member| backed_up_to(own_targets.next().unwrap(), member))
        .started();
    let text = await_finding(&members[0], "stale backup").await;
    assert_contains(&text, "a leader without the mount writes to its local disk");
}
