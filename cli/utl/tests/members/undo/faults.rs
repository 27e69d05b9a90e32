//! Interrupts `undo`, and resumes it.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use quorate_testkit::{Cluster, Member, assert_contains, requests};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::signal::unix::{self, SignalKind};

use super::{Prompt, add_user, compact, ctl, fill, quoratectl, revision, saved_plan, state};

pub(super) async fn check_resume_after_denial(member: &Member) {
    let good = fill(member, "/auth/", 200).await;
    ctl(member, "del /auth/ --prefix", 0);
    ctl(member, "role add keeper", 0);
    ctl(
        member,
        "role grant-permission keeper read /auth/ --prefix",
        0,
    );
    ctl(
        member,
        "role grant-permission keeper write /auth/ /auth/00150",
        0,
    );
    let bob = add_user(member, "bob", "keeper");
    let root = add_user(member, "root", "root");
    ctl(member, "auth enable", 0);

    let denied = ctl(member, &format!("{bob} undo / --prefix --rev 2 --yes"), 1);
    assert_contains(&denied, "permission denied");
    assert_contains(&denied, "Nothing was written.");
    let undo = format!("undo /auth/ --prefix --rev {good} --yes");
    let output = ctl(member, &format!("{bob} {undo}"), 1);
    assert_contains(&output, "permission to write /auth/00150 was denied");
    assert_contains(&output, "At least 150 of 200 keys were written.");
    let resume = format!("--unchanged-since={}", good + 1);
    let saved = saved_plan(&output).to_owned();

    // A second run must neither revert nor restore what clients have done with the first 150 keys.
    ctl(member, &format!("{root} del /auth/00001"), 0);
    ctl(member, &format!("{root} put /auth/00002 later"), 0);
    let output = ctl(member, &format!("{root} {undo} --overwrite"), 1);
    assert_contains(&output, "an earlier undo of these keys has not finished");
    let output = ctl(member, &format!("{root} {undo} {resume}"), 1);
    assert_contains(&output, "after the plan: 2\n  /auth/00001\n  /auth/00002\n");
    assert_contains(&output, "Wrote 50 of 50 keys.");
    ctl(member, &format!("{root} auth disable"), 0);
    assert!(member.has_key("/auth/00199").await && !member.has_key("/auth/00001").await);
    assert_eq!(member.get("/auth/00002").await.unwrap(), "later");

    compact(member).await;
    let output = ctl(member, &format!("{undo} {resume}"), 1);
    assert_contains(&output, "make a new plan");
    assert!(!std::fs::exists(saved).unwrap());
}

/// Far more than a run writes between its first key and a signal.
const INTERRUPTED_KEYS: usize = 3000;

/// Starts `undo`, and sends it `signal` once the key `/app/00200` is back. Returns the plan's path.
async fn interrupt(member: &Member, undo: &str, signal: Signal) -> String {
    let next = revision(member).await + 1;
    let mut watch = requests::open_watch(member.channel(), "/app/00200", next).await;
    // If the tests run under `nohup`, a child inherits the ignored SIGHUP, unless it has a handler.
    let _hangups = unix::signal(SignalKind::hangup()).unwrap();
    let mut command = quoratectl(&member.client_url, undo);
    let process = command.stdout(Stdio::null()).stderr(Stdio::piped());
    let process = process.spawn().unwrap();
    while watch.message().await.unwrap().unwrap().events.is_empty() {}
    kill_process(Pid::from_child(&process), signal).unwrap();
    let output = process.wait_with_output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{text}");
    let path = saved_plan(&text);
    let mode = std::fs::metadata(path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    path.to_owned()
}

#[tokio::test]
async fn the_same_command_finishes_an_interrupted_run_and_revives_nothing() {
    for signal in [Signal::INT, Signal::HUP] {
        let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
        let snapshot = directory.path().join("db").display().to_string();
        fill(member, "/app/", INTERRUPTED_KEYS).await;
        ctl(member, &format!("snapshot save {snapshot}"), 0);
        ctl(member, "del /app/ --prefix", 0);
        let undo = format!("undo /app/ --prefix --backup {snapshot} --yes");
        let path = interrupt(member, &undo, signal).await;
        ctl(member, "del /app/00200", 0);
        compact(member).await;
        assert_contains(&ctl(member, &undo, 1), "after the plan: 1\n  /app/00200\n");
        assert_eq!(state(member).await.len(), INTERRUPTED_KEYS - 1);
        assert!(!std::fs::exists(path).unwrap());
    }
}

#[tokio::test]
async fn the_plan_of_a_killed_run_outlasts_a_compaction() {
    let member = &Member::single().started();
    let good = fill(member, "/app/", INTERRUPTED_KEYS).await;
    ctl(member, "del /app/ --prefix", 0);
    let undo = format!("undo /app/ --prefix --rev {good} --yes");
    let path = interrupt(member, &undo, Signal::KILL).await;
    compact(member).await;
    ctl(member, &format!("undo --plan {path} --yes"), 0);
    assert_eq!(state(member).await.len(), INTERRUPTED_KEYS);
    assert!(!std::fs::exists(path).unwrap());
}

#[tokio::test]
async fn a_run_that_was_denied_halfway_can_be_resumed() {
    check_resume_after_denial(&Member::single().started()).await;
}

#[tokio::test]
async fn undo_outlasts_a_failover_and_stops_without_a_quorum() {
    let mut members = Cluster::temporary(3).started();
    let leader = members.leader().await;
    let [follower, survivor] = [1, 2].map(|offset| (leader + offset) % 3);
    let urls = [leader, follower, survivor].map(|index| members[index].client_url.clone());
    let endpoints = urls.join(",");
    let good = fill(&members[leader], "/", 300).await;
    let expected = state(&members[leader]).await;
    let undo = format!("undo / --prefix --rev {good}");

    ctl(&members[leader], "del / --prefix", 0);
    let prompt = Prompt::new(&endpoints, &undo);
    members[leader].kill();
    assert_contains(&prompt.reply("yes", 0), "Wrote 300 of 300 keys.");
    assert_eq!(state(&members[survivor]).await, expected);

    let undo = format!(
        "undo / --prefix --rev {}",
        revision(&members[survivor]).await
    );
    ctl(&members[survivor], "del / --prefix", 0);
    let prompt = Prompt::new(&endpoints, &undo);
    members[follower].kill();
    let output = prompt.reply("yes", 1);
    assert_contains(&output, "the cluster is unavailable");
    assert_contains(&output, "At least 0 of 300 keys were written.");

    members[follower].start();
    let mut rerun = quoratectl(&endpoints, &format!("{undo} --yes"));
    assert!(rerun.output().unwrap().status.success());
    assert_eq!(state(&members[survivor]).await, expected);
}

#[tokio::test]
async fn an_unfinished_plan_is_not_resumed_in_place_of_a_newer_snapshot() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let save = format!("snapshot save {}/db", directory.path().display());
    fill(member, "/app/", INTERRUPTED_KEYS).await;
    ctl(member, &save, 0);
    ctl(member, "del /app/ --prefix", 0);
    let undo = save.replace("snapshot save", "undo /app/ --prefix --yes --backup");
    let path = interrupt(member, &undo, Signal::INT).await;
    ctl(member, "del /app/ --prefix", 0);
    member.put("/app/02999", "newer").await;
    ctl(member, &save, 0);
    ctl(member, "del /app/ --prefix", 0);
    assert_contains(&ctl(member, &undo, 1), "has not finished");
    assert!(state(member).await.is_empty());
    std::fs::remove_file(path).unwrap();
    ctl(member, &undo, 0);
    assert_eq!(member.get("/app/02999").await.unwrap(), "newer");
}

#[tokio::test]
async fn a_resumed_run_reports_the_keys_that_its_plan_left_out() {
    let member = &Member::single().started();
    member.put("/app/later", "").await;
    let good = fill(member, "/app/", INTERRUPTED_KEYS).await;
    ctl(member, "del /app/0 --prefix", 0);
    ctl(member, "del /app/later", 0);
    let undo = format!("undo /app/ --prefix --rev {good} --yes");
    interrupt(member, &undo, Signal::HUP).await;
    let output = ctl(member, &undo, 1);
    assert_contains(&output, "1 keys were skipped when the plan was made");
    assert_eq!(state(member).await.len(), INTERRUPTED_KEYS);
}
