//! Saves plans, and keeps them within the cluster's quotas.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use quorate_testkit::{Cluster, Member, assert_contains};
use tempfile::TempDir;

use super::{Prompt, compact, ctl, etcd, fill, put_with_lease, quoratectl, revision, state};

const QUOTA: [&str; 1] = ["--quota-backend-bytes=4000000"];

/// Writes `count` values of 20 kB, and returns the last revision.
async fn fill_large(member: &Member, prefix: &str, count: usize) -> i64 {
    for number in 0..count {
        let key = format!("{prefix}{number}");
        member.put(&key, "x".repeat(20_000)).await;
    }
    // etcd measures its file when it commits its batch, which a hash forces.
    member.hash_kv(0).await;
    revision(member).await
}

/// Follows the advice for a plan that does not fit next to the history that it comes from.
async fn check_remedy(member: &Member, limit: &str) {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("plan").display().to_string();
    let good = fill_large(member, "/app/", 110).await;
    let expected = state(member).await;
    ctl(member, "del /app/ --prefix", 0);
    let undo = format!("undo /app/ --prefix --rev {good}");
    for flag in ["--dry-run", "--yes"] {
        let output = ctl(member, &format!("{undo} {flag}"), 1);
        assert_contains(&output, "does not fit: it needs about 2.");
        assert_contains(&output, limit);
        assert_contains(&output, "1. Save the plan");
    }
    assert_eq!(revision(member).await, good + 1);

    let output = ctl(member, &format!("{undo} --save-plan {file}"), 0);
    assert_contains(&output, "It does not fit yet.");
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    compact(member).await;
    member.defragment().await;
    let output = ctl(member, &format!("undo --plan {file} --yes"), 0);
    assert_contains(&output, "Wrote 110 of 110 keys.");
    assert_eq!(state(member).await, expected);
    assert_eq!(member.alarms().await, []);
    let output = ctl(member, &format!("undo --plan {file} --yes"), 0);
    assert_contains(&output, "every key is as planned");
}

#[tokio::test]
async fn a_plan_over_the_storage_quota_is_refused_and_survives_the_compaction() {
    let member = Member::single().with_args(&QUOTA).started();
    check_remedy(&member, "the storage quota").await;
}

#[tokio::test]
async fn a_plan_over_a_prefix_quota_is_refused_and_survives_the_compaction() {
    let member = Member::single().with_flag("--prefix-quota-bytes", "/app/=4000000");
    check_remedy(&member.started(), "the quota of /app/").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_plan_over_the_quota_of_etcd_is_refused_and_survives_the_compaction() {
    check_remedy(&etcd().with_args(&QUOTA).started(), "the storage quota").await;
}

#[tokio::test]
async fn the_member_with_the_smallest_quota_decides_unless_the_operator_overrides_it() {
    let mut members = Cluster::temporary(3);
    members[2].args.push(QUOTA[0].to_owned());
    let members = members.started();
    let good = fill_large(&members[0], "/app/", 110).await;
    ctl(&members[0], "del /app/ --prefix", 0);
    assert!(!members[2].has_key("/app/0").await);
    let undo = format!("undo /app/ --prefix --rev {good} --dry-run");
    assert_contains(&ctl(&members[0], &undo, 1), "does not fit");
    ctl(&members[0], &format!("{undo} --ignore-quotas"), 0);
}

#[tokio::test]
async fn a_plan_is_kept_if_another_client_takes_its_space_at_the_prompt() {
    let member = &Member::single().with_args(&QUOTA).started();
    let good = fill_large(member, "/app/", 50).await;
    ctl(member, "del /app/ --prefix", 0);
    let undo = format!("undo /app/ --prefix --rev {good}");
    let prompt = Prompt::new(&member.client_url, &undo);
    fill_large(member, "other/", 120).await;
    let output = prompt.reply("yes", 1);
    assert_contains(&output, "At least 0 of 50 keys were written.");
    assert_eq!(member.alarms().await, []);

    compact(member).await;
    let resume = output.rsplit_once("`quoratectl ").unwrap().1;
    let resume = resume.split_once('`').unwrap().0;
    ctl(member, &format!("{resume} --yes"), 0);
    assert_eq!(state(member).await.len(), 50);
    assert!(!std::fs::exists(resume.rsplit_once(' ').unwrap().1).unwrap());
}

#[tokio::test]
async fn a_saved_plan_is_written_as_listed_or_reported() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let file = directory.path().join("plan").display().to_string();
    put_with_lease(member, "/leader", 7).await;
    member.put("/unlisted", "").await;
    let good = fill(member, "/app/", 3).await;
    ctl(member, "del /app/ --prefix", 0);
    ctl(member, "del /leader", 0);
    let undo = format!("undo / --prefix --rev {good} --with-leases --make-permanent");
    let undo = format!("{undo} --unchanged-since {}", good + 2);
    ctl(member, &format!("{undo} --save-plan {file}"), 0);

    ctl(member, "lease revoke 7", 0);
    ctl(member, "del /unlisted", 0);
    member.put("/app/00000", "later").await;
    member.put("/app/00001", "later").await;
    ctl(member, "del /app/00001", 0);
    let apply = format!("undo --plan {file} --yes");
    let output = ctl(member, &apply, 1);
    assert_contains(&output, "3 of the planned writes were skipped");
    let expected = "/app/00000\nlater\n/app/00002\nv\n";
    assert_eq!(ctl(member, "get / --prefix", 0), expected);

    let other = Member::single().started();
    assert_contains(&ctl(&other, &apply, 1), "the plan is for cluster");
}

#[tokio::test]
async fn a_key_that_a_plan_has_restored_stays_deleted_after_a_compaction() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let file = directory.path().join("plan").display().to_string();
    let good = fill(member, "/app/", 3).await;
    ctl(member, "del /app/ --prefix", 0);
    ctl(
        member,
        &format!("undo /app/ --prefix --rev {good} --save-plan {file}"),
        0,
    );
    let apply = format!("undo --plan {file} --yes");
    ctl(member, &apply, 0);
    ctl(member, "del /app/00001", 0);
    compact(member).await;
    assert_contains(&ctl(member, &apply, 1), "after the plan: 1\n  /app/00001\n");
    assert!(!member.has_key("/app/00001").await);
    ctl(member, &format!("{apply} --restore-again"), 0);
    assert!(member.has_key("/app/00001").await);
}

#[tokio::test]
async fn a_saved_plan_applies_after_a_recovery_on_request() {
    let (mut members, directory) = (Cluster::temporary(3).started(), TempDir::new().unwrap());
    let file = directory.path().join("plan").display().to_string();
    let good = fill(&members[0], "/app/", 3).await;
    let expected = state(&members[0]).await;
    ctl(&members[0], "del /app/ --prefix", 0);
    let save = format!("undo /app/ --prefix --rev {good} --save-plan {file}");
    ctl(&members[0], &save, 0);
    compact(&members[0]).await;
    members.kill();
    let survivor = &mut members[0];
    let data = survivor.data_dir.to_str().unwrap();
    crate::run_ok(".", &["recover", "--data-dir", data, "--yes"]);
    survivor.start();
    let apply = format!("undo --plan {file} --yes");
    assert_contains(&ctl(survivor, &apply, 1), "add --allow-other-cluster");
    ctl(survivor, &format!("{apply} --allow-other-cluster"), 0);
    assert_eq!(state(survivor).await, expected);
}

#[tokio::test]
async fn a_plan_from_a_pipe_is_shown_but_not_applied() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let file = directory.path().join("plan").display().to_string();
    let good = member.put("/a", "").await;
    ctl(member, "del /a", 0);
    ctl(
        member,
        &format!("undo /a --rev {good} --save-plan {file}"),
        0,
    );
    for (flag, expected) in [
        ("--dry-run", "Keys to write: 1."),
        ("--yes", "a writable copy"),
    ] {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(&std::fs::read(&file).unwrap()).unwrap();
        drop(writer);
        let mut command = quoratectl(&member.client_url, "undo --plan /dev/stdin");
        let output = command
            .arg(flag)
            .stdin(Stdio::from(reader))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_contains(&text, expected);
    }
}

#[tokio::test]
async fn a_plan_that_cannot_be_kept_names_the_variable_for_its_directory() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    let good = member.put("/a", "").await;
    ctl(member, "del /a", 0);
    let mut command = quoratectl(&member.client_url, &format!("undo /a --rev {good}"));
    command.env("TMPDIR", directory.path());
    let prompt = Prompt::of(command);
    directory.close().unwrap();
    assert_contains(&prompt.reply("yes", 1), "Nothing was written. Set TMPDIR");
}
