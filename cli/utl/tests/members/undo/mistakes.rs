//! Tells a mistake from the deletions that follow it.

use quorate_testkit::{Member, assert_contains};
use tempfile::TempDir;

use super::{compact, ctl, fill, revision};
use crate::history::{backed_up, wait_for_backup};

const GRANT: &str = "/one/grants/former";

/// Deletes 50 keys by mistake, and then a grant on purpose. Returns the revision before that.
async fn delete_twice(member: &Member) -> i64 {
    member.put(GRANT, "admin").await;
    let good = fill(member, "/one/config/", 50).await;
    ctl(member, "del /one/config/ --prefix", 0);
    ctl(member, &format!("del {GRANT}"), 0);
    good
}

/// Expects the mistake of [`delete_twice`] to be undone, with or without its last revision.
async fn check_only_the_mistake_returns(member: &Member, good: i64, source: &str) {
    let (mistake, later) = (good + 1, good + 2);
    let undo = format!("undo /one/ --prefix --rev {good} --yes{source}");
    let named = format!("{undo} --unchanged-since {mistake}");
    let plan = ctl(member, &format!("{named} --dry-run"), 0);
    assert_contains(&plan, "Keys to write: 50.");
    let output = ctl(member, &undo, 1);
    assert_contains(
        &output,
        &format!("Revision {mistake} deleted 50 keys under /one/config/"),
    );
    assert_contains(&output, &format!("Revision {later} deleted {GRANT}\n"));
    assert_contains(&output, &format!("add --unchanged-since={mistake}."));
    assert_contains(&output, "Wrote 50 of 50 keys.");
    ctl(member, &named, 0);
    // The grant is now the only missing key, which does not make it the mistake.
    ctl(member, &undo, 1);
    assert!(!member.has_key(GRANT).await);
}

pub(super) async fn check_later_deletion(member: &Member) {
    let good = delete_twice(member).await;
    assert_contains(
        &ctl(member, "history /one/ --prefix", 0),
        "--unchanged-since N",
    );
    check_only_the_mistake_returns(member, good, "").await;
}

#[tokio::test]
async fn a_later_deletion_is_not_undone() {
    check_later_deletion(&Member::single().started()).await;
}

#[tokio::test]
async fn a_backup_tells_the_deletions_apart_after_a_compaction() {
    let target = TempDir::new().unwrap();
    let member = &backed_up(Member::single(), &target);
    let good = delete_twice(member).await;
    compact(member).await;
    wait_for_backup(&target, good + 2).await;
    let source = format!(" --backup {}", target.path().display());
    check_only_the_mistake_returns(member, good, &source).await;
}

#[tokio::test]
async fn a_snapshot_or_an_early_revision_needs_a_choice_only_between_several_deletions() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let snapshot = directory.path().join("db").display().to_string();
    member.put("/a", "").await;
    let early = member.put("/b", "").await;
    ctl(member, &format!("snapshot save {snapshot}"), 0);
    member.put("unrelated", "").await;
    ctl(member, "del /a", 0);
    let sources = [format!("--rev {early}"), format!("--backup {snapshot}")];
    let commands = sources.map(|source| format!("undo / --prefix {source} --yes"));
    for undo in &commands {
        let plan = ctl(member, &format!("{undo} --dry-run"), 0);
        assert_contains(&plan, "Keys to write: 1.");
    }
    ctl(member, "del /b", 0);
    for undo in &commands {
        assert_contains(&ctl(member, undo, 1), "Nothing to write.");
    }
}

#[tokio::test]
async fn the_undo_of_a_put_leaves_a_later_deletion() {
    let member = &Member::single().started();
    member.put("/grant", "admin").await;
    let good = member.put("/config", "good").await;
    member.put("/config", "wrong").await;
    ctl(member, "del /grant", 0);
    ctl(
        member,
        &format!("undo / --prefix --rev {good} --overwrite --yes"),
        1,
    );
    assert_eq!(ctl(member, "get / --prefix", 0), "/config\ngood\n");
}

#[tokio::test]
async fn a_loop_of_deletes_returns_with_the_last_revision_that_its_plan_shows() {
    let member = &Member::single().started();
    member.put(GRANT, "admin").await;
    let good = fill(member, "/one/config/", 12).await;
    for number in 0..12 {
        ctl(member, &format!("del /one/config/{number:05}"), 0);
    }
    let end = revision(member).await;
    ctl(member, &format!("del {GRANT}"), 0);
    let undo = format!("undo /one/ --prefix --rev {good} --yes");
    let plan = ctl(member, &format!("{undo} --dry-run"), 0);
    assert_contains(
        &plan,
        &format!("Revisions {}-{end} deleted 11 keys", good + 2),
    );
    assert_contains(&plan, &format!("deleted {GRANT}\n"));
    let output = ctl(member, &format!("{undo} --unchanged-since {end}"), 0);
    assert_contains(&output, "Wrote 12 of 12 keys.");
}

#[tokio::test]
async fn a_plan_that_ends_at_a_revision_reverts_no_later_change() {
    let member = &Member::single().started();
    member.put("/one/role", "admin").await;
    let good = delete_twice(member).await;
    member.put("/one/role", "viewer").await;
    member.put("/one/new", "").await;
    let undo = format!("undo /one/ --prefix --rev {good} --overwrite --delete-new --dry-run");
    let plan = ctl(member, &undo, 0);
    assert_contains(&plan, "Keys to write: 50.");
    let named = format!("{undo} --unchanged-since={}", good + 1);
    assert_eq!(ctl(member, &named, 0).lines().count(), plan.lines().count());
}
