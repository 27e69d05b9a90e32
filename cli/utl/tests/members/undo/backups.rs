//! Undoes a mistake after a compaction, from a backup.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::process::Command;

use quorate_backup::Moment;
use quorate_testkit::{Member, assert_contains, quorate, wait_until};
use tempfile::TempDir;

use super::{compact, ctl, fill, quoratectl, revision, state};
use crate::history::{backed_up, wait_for_backup};
use crate::{quorateutl, restore_member, run_failing, run_ok};

const KEY: &str = concat!(
    "--backup-key-file=",
    env!("CARGO_MANIFEST_DIR"),
    "/tests/data/backup-format-2/new-key.txt"
);

#[tokio::test]
async fn a_compacted_state_returns_by_revision_or_time() {
    let target = TempDir::new().unwrap();
    let (member, path) = (&backed_up(Member::single(), &target), target.path());
    let binary_key = OsStr::from_bytes(b"/app/\"\xff");
    let mut put = quoratectl(&member.client_url, "put");
    assert!(
        put.arg(binary_key)
            .arg("v")
            .output()
            .unwrap()
            .status
            .success()
    );
    member.put("/apq", "outside").await;
    let good = fill(member, "/app/", 300).await;
    let mut expected = state(member).await;
    wait_for_backup(&target, good).await;
    let time = Moment::now();
    // The wait for a further upload separates the mistake from `time`.
    wait_for_backup(&target, member.put("unrelated", "").await).await;
    ctl(member, "del / --prefix", 0);
    expected.remove("/apq");
    let backup = format!("--backup {} --yes", path.display());
    let undo = format!("undo /app/ --prefix {backup}");
    let plan = ctl(member, &format!("{undo} --rev {good} --dry-run"), 0);
    assert_contains(&plan, "read from the cluster");
    wait_for_backup(&target, revision(member).await).await;
    compact(member).await;

    let mut single = quoratectl(&member.client_url, &format!("undo {backup} --rev {good}"));
    let output = single.arg(binary_key).output().unwrap();
    assert_eq!(state(member).await.len(), 1, "{output:?}");
    let output = ctl(member, &format!("{undo} --rev {good}"), 0);
    assert_contains(
        &output,
        "read from the backup.\nRestore deleted keys: 300\n",
    );
    assert_eq!(state(member).await, expected);

    ctl(member, "del / --prefix", 0);
    let end = member.put("unrelated", "").await;
    wait_for_backup(&target, end).await;
    let output = ctl(
        member,
        &format!("{undo} --time {time} --unchanged-since {end}"),
        0,
    );
    assert_contains(&output, "replace --time with --rev=");
    assert_contains(&output, "Wrote 301 of 301 keys.");
    assert_eq!(state(member).await, expected);
}

#[tokio::test]
async fn a_time_that_the_backup_has_not_reached_is_awaited_or_refused() {
    let target = TempDir::new().unwrap();
    let mut member = backed_up(Member::single(), &target);
    let undo = format!("undo / --prefix --backup {}", target.path().display());
    let undo = format!("{undo} --delete-new --yes --time 0s");
    member.put("/recent", "").await;
    assert_contains(&ctl(&member, &undo, 0), "no key differs");

    member.terminate();
    member.args.clear();
    member.start();
    member.put("/unsaved", "").await;
    let output = ctl(&member, &undo, 1);
    assert_contains(&output, " or --rev 2");
    assert!(member.has_key("/unsaved").await);
}

#[tokio::test]
async fn the_timeline_from_before_a_restore_is_used_only_on_request() {
    let target = TempDir::new().unwrap();
    let mut member = backed_up(Member::single(), &target);
    let path = target.path().to_str().unwrap();
    member.put("/a", "base").await;
    wait_for_backup(&target, member.put("/a", "abandoned").await).await;
    member.terminate();
    member.wipe().unwrap();
    let restore = ["backup", "restore", path, "--revision=2"];
    let restore = [&restore[..], &crate::automatic::UNCHANGED].concat();
    restore_member(&restore, std::slice::from_ref(&member), 0);
    member.start();
    member.wait_for_log("uploaded a full snapshot");
    member.terminate();
    member.args.clear();
    member.start();
    member.put("/a", "current").await;
    ctl(&member, "del /a", 0);
    compact(&member).await;

    let undo = format!("undo /a --rev 3 --yes --backup {path}");
    let output = ctl(&member, &undo, 1);
    assert!(!member.has_key("/a").await);
    assert_contains(&output, "Choose one with --backup-timeline");
    let row = output.lines().find(|it| it.contains(" - 3 │")).unwrap();
    let timeline = row.split('│').nth(2).unwrap().trim();
    ctl(&member, &format!("{undo} --backup-timeline {timeline}"), 0);
    assert_eq!(member.get("/a").await.unwrap(), "abandoned");
}

#[tokio::test]
async fn a_key_does_not_select_a_dead_cluster_next_to_a_newer_unencrypted_one() {
    let target = TempDir::new().unwrap();
    backed_up(Member::single().with_args(&[KEY]), &target).terminate();
    let _successor = backed_up(Member::single(), &target);
    let error = run_failing(&target, &["backup", "verify", ".", KEY], 1);
    assert_contains(&error, "choose one with --cluster");
}

#[tokio::test]
async fn an_encrypted_backup_needs_its_key() {
    let (target, mut member) = (TempDir::new().unwrap(), Member::single());
    let key = KEY;
    member.args.push(key.to_owned());
    let (member, path) = (&backed_up(member, &target), target.path().to_str().unwrap());
    let good = fill(member, "/app/", 3).await;
    let expected = state(member).await;
    ctl(member, "del /app/ --prefix", 0);
    compact(member).await;
    wait_until("the history has the deletion", async || {
        let output = quorateutl(
            ".",
            &["history", path, "/app/", "--prefix", "--deletes-only", key],
        );
        String::from_utf8_lossy(&output.stdout).contains("delete /app/")
    })
    .await;
    let undo = format!("undo /app/ --prefix --rev {good} --yes --backup {path}");
    assert_contains(&ctl(member, &undo, 1), "the backup is encrypted");
    ctl(member, &format!("{undo} {key}"), 0);
    assert_eq!(state(member).await, expected);
}

#[tokio::test]
async fn the_backup_of_another_cluster_is_used_only_on_request() {
    let target = TempDir::new().unwrap();
    let mut member = backed_up(Member::single(), &target);
    member.put("/a", "theirs").await;
    wait_for_backup(&target, member.put("/b", "theirs").await).await;
    let path = target.path().to_str().unwrap();
    let undo = format!("undo / --prefix --rev 3 --yes --backup {path}");
    let list = run_ok(".", &["backup", "verify", path]);
    let field = |label| list.split_once(label).unwrap().1.split_whitespace().next();
    let (cluster, timeline) = (field("cluster").unwrap(), field("Timeline:").unwrap());

    // The same name and URLs give a new cluster the same ID.
    member.kill();
    member.wipe().unwrap();
    member.args.clear();
    member.start();
    let other = Member::single().started();
    for (member, error, flag) in [
        (
            &member,
            "disagree about /a",
            format!("--backup-timeline {timeline}"),
        ),
        (
            &other,
            "no backups of this cluster",
            format!("--backup-cluster {cluster}"),
        ),
    ] {
        member.put("/a", "ours").await;
        member.put("unrelated", "").await;
        compact(member).await;
        assert_contains(&ctl(member, &undo, 1), error);
        assert!(!member.has_key("/b").await);
        ctl(member, &format!("{undo} {flag}"), 0);
        assert_eq!(member.get("/a").await.unwrap(), "ours");
        assert_eq!(member.get("/b").await.unwrap(), "theirs");
    }
}

#[tokio::test]
async fn an_export_that_fails_halfway_deletes_nothing() {
    let member = Member::single().started();
    member.put("/a", "").await;
    // `quoratectl` prefers the tool in its own directory, so it must run from another one.
    let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let binary = directory.path().join("quoratectl");
    std::fs::hard_link(quorate().with_file_name("quoratectl"), &binary).unwrap();
    symlink("/bin/sh", directory.path().join("quorateutl")).unwrap();
    // The shell runs its first argument. This script prints a header with revision 1.
    let script = r"printf '\0\0\0\2\30\1'; exit 1";
    std::fs::write(directory.path().join("backup"), script).unwrap();
    let undo = "undo / --prefix --time now --backup x --delete-new --yes --endpoints";
    let mut command = Command::new(binary);
    command.args(undo.split(' ')).arg(&member.client_url);
    let output = command.current_dir(&directory).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_contains(&error, "failed: exit status: 1\nNothing was written.");
    assert!(member.has_key("/a").await);
}

#[tokio::test]
async fn deletions_that_a_stopped_backup_lacks_return_only_on_request() {
    let target = TempDir::new().unwrap();
    let mut member = backed_up(Member::single(), &target);
    let good = fill(&member, "/app/", 2).await;
    wait_for_backup(&target, good).await;
    member.terminate();
    member.args.clear();
    member.start();
    ctl(&member, "del /app/00000", 0);
    ctl(&member, "del /app/00001", 0);
    compact(&member).await;
    let path = target.path().display();
    let undo = format!("undo /app/ --prefix --rev {good} --yes --backup {path}");
    let flag = format!("--unchanged-since={}", good + 3);
    assert_contains(&ctl(&member, &undo, 1), &flag);
    assert!(state(&member).await.is_empty());
    assert_contains(&ctl(&member, &format!("{undo} {flag}"), 0), "Wrote 2 of 2");
}
