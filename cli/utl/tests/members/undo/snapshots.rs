//! Finds and undoes a mistake without a continuous backup.

use quorate_testkit::{Member, assert_contains};
use tempfile::TempDir;

use super::{compact, ctl, ctl_at, etcd, fill, grpc_proxy, revision, state};
use crate::{restore_member, run_failing, run_ok};

fn save(member: &Member, directory: &TempDir) -> String {
    let file = directory.path().join("nightly.db").display().to_string();
    ctl(member, &format!("snapshot save {file}"), 0);
    file
}

async fn check_snapshot(member: &Member) {
    let directory = TempDir::new().unwrap();
    let (proxy, _process) = grpc_proxy(member).await;
    fill(member, "/app/", 300).await;
    let expected = state(member).await;
    let file = save(member, &directory);
    for endpoint in [&member.client_url, &proxy] {
        ctl(member, "del /app/ --prefix", 0);
        compact(member).await;
        let undo = format!("undo /app/ --prefix --backup {file} --yes");
        let output = ctl_at(endpoint, &undo, 0);
        assert_contains(&output, "read from the snapshot");
        assert_contains(&output, "the storage quota has space for");
        assert_eq!(state(member).await, expected);
    }

    // A later deletion stays, although the proxy reports no progress.
    let good = revision(member).await;
    ctl(member, "del /app/00000 /app/00200", 0);
    ctl(member, "del /app/00299", 0);
    let undo = format!("undo /app/ --prefix --rev {good} --yes --unchanged-since");
    let output = ctl_at(&proxy, &format!("{undo} {}", good + 1), 0);
    assert_contains(&output, "decides): 1\n  /app/00299\n");
    assert_contains(&output, "Wrote 200 of 200 keys.");
    assert_contains(&ctl_at(&proxy, "history /app/", 1), "member's endpoint");
}

async fn check_history(member: &Member) {
    member.put("/log/old", "").await;
    compact(member).await;
    let first = member.put("/log/a", "value").await;
    fill(member, "/log/bulk/", 50).await;
    ctl(member, "del /log/ --prefix", 0);
    member.put("/elsewhere", "").await;
    let history = |flags: &str, code: i32| {
        let output = ctl(member, &format!("history /log/{flags}"), code);
        Vec::from_iter(output.split_whitespace()).join(" ")
    };
    let deletion = format!("{} - - - 52 deletes under /log/ Searched", first + 2);
    let puts = format!("{first}-{} - - - 51 puts under /log/", first + 1);
    let expected = format!("CHANGE {puts} {deletion}");
    assert_contains(&history(" --prefix", 0), &expected);
    assert_contains(&history(" --prefix", 0), "Earlier revisions are compacted");
    let deletions = history(" --prefix --deletes-only", 0);
    assert_contains(&deletions, &format!("CHANGE {deletion}"));
    assert_contains(&history("a --values", 0), r#"delete /log/a was "value""#);
    assert_contains(&history("none", 0), "No change was found");
    assert_contains(&history("a --since-revision 2", 1), "have been compacted");
}

#[tokio::test]
async fn a_prefix_returns_from_a_snapshot_directly_and_through_a_proxy() {
    check_snapshot(&Member::single().started()).await;
}

#[tokio::test]
async fn a_running_cluster_lists_its_uncompacted_changes() {
    check_history(&Member::single().started()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn snapshots_and_history_work_on_etcd_and_its_proxy() {
    let member = etcd().started();
    check_snapshot(&member).await;
    check_history(&member).await;
}

#[tokio::test]
async fn a_snapshot_answers_only_for_its_own_revisions_and_cluster() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    member.put("/a", "compacted").await;
    compact(member).await;
    let older = member.put("/a", "older").await;
    let last = member.put("/a", "newer").await;
    let file = save(member, &directory);
    ctl(member, "del /a", 0);
    assert_contains(&run_ok(".", &["history", &file, "/a", "--values"]), "older");
    let error = run_failing(".", &["history", &file, "/a", "--since-revision=6"], 1);
    assert_contains(&error, "ends before revision 6");

    let undo = format!("undo /a --backup {file} --yes");
    for revision in [2, last + 1] {
        let output = ctl(member, &format!("{undo} --rev {revision}"), 1);
        assert_contains(&output, "only revisions 3 to 5; omit --rev to use the last");
    }
    let output = ctl(member, &format!("{undo} --time 1m"), 1);
    assert_contains(&output, "--time applies only to an automatic backup");
    ctl(member, &format!("{undo} --rev {older}"), 0);
    assert_eq!(member.get("/a").await.unwrap(), "older");

    let other = &Member::single().started();
    assert_contains(&ctl(other, &undo, 1), "its revision is higher");
    fill(other, "other", 1000).await;
    assert_contains(&ctl(other, &undo, 1), "no member in common");
    ctl(other, &format!("{undo} --allow-other-cluster"), 0);
    assert_eq!(other.get("/a").await.unwrap(), "newer");
}

#[tokio::test]
async fn a_copied_db_file_is_used_with_its_wal_or_on_request() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    member.put("/app/password", "old").await;
    member.defragment().await;
    member.put("/app/password", "current").await;
    member.put("/app/added", "current").await;
    let expected = state(member).await;
    let mut copy = std::process::Command::new("sh");
    copy.args([
        "-ec",
        "mkdir snap wal; cp $0/snap/db snap; cp $0/wal/*.wal wal",
    ]);
    let copy = copy.arg(member.data_dir.join("member"));
    assert!(copy.current_dir(&directory).status().unwrap().success());
    ctl(member, "del /app/ --prefix", 0);
    compact(member).await;
    let file = directory.path().join("snap/db");
    let undo = format!("undo /app/ --prefix --backup {} --yes", file.display());
    ctl(member, &undo, 0);
    assert_eq!(state(member).await, expected);

    std::fs::remove_dir_all(directory.path().join("wal")).unwrap();
    ctl(member, "del /app/ --prefix", 0);
    assert_contains(&ctl(member, &undo, 1), "holds revision 2 as of ");
    assert!(!member.has_key("/app/password").await);
    ctl(member, &format!("{undo} --allow-stale-db"), 0);
    assert_eq!(member.get("/app/password").await.unwrap(), "old");
}

#[tokio::test]
async fn the_backup_commands_accept_an_intact_snapshot() {
    let (mut member, directory) = (Member::single().started(), TempDir::new().unwrap());
    member.put("/a", "saved").await;
    let file = save(&member, &directory);
    assert_contains(&run_ok(".", &["backup", "verify", &file]), "is valid");
    member.kill();
    member.wipe().unwrap();
    let restore = ["backup", "restore", &file];
    restore_member(&restore, std::slice::from_ref(&member), 0);
    member.start();
    assert_eq!(member.get("/a").await.unwrap(), "saved");

    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    assert_contains(&run_failing(".", &["history", &file, "/a"], 1), "damaged");
    std::fs::write(&file, &bytes[..4096]).unwrap();
    let error = run_failing(".", &["history", &file, "/a"], 1);
    assert_contains(&error, "not a complete");
    let error = run_failing(".", &["backup", "verify", &file], 1);
    assert_contains(&error, "has no checksum");
}

#[tokio::test]
async fn the_errors_name_the_flag_that_restores_a_compacted_deletion() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    member.put("/job", "").await;
    let mistake = fill(member, "/app/", 3).await + 1;
    let file = save(member, &directory);
    ctl(member, "del /app/ --prefix", 0);
    compact(member).await;
    let compacted = revision(member).await;
    ctl(member, "del /job", 0);
    let undo = format!("undo / --prefix --backup {file} --yes");
    let flag = format!("--unchanged-since={compacted}");
    let output = ctl(member, &undo, 1);
    assert_contains(&output, &format!("Unknown revisions up to {compacted}"));
    assert_contains(&output, &flag);
    let too_early = format!("{undo} --unchanged-since {}", mistake - 1);
    assert_contains(&ctl(member, &too_early, 1), &flag);
    assert_contains(&ctl(member, &format!("{undo} {flag}"), 0), "Wrote 3 of 3");
}

#[tokio::test]
async fn a_deletion_after_a_reverted_put_returns_only_on_request() {
    let (member, directory) = (&Member::single().started(), TempDir::new().unwrap());
    member.put("/grant", "admin").await;
    member.put("/config", "good").await;
    let file = save(member, &directory);
    let mistake = member.put("/config", "wrong").await;
    ctl(member, "del /grant", 0);
    let undo = format!("undo / --prefix --backup {file} --overwrite --yes");
    assert_contains(&ctl(member, &undo, 1), "Nothing to write.");
    ctl(member, &format!("{undo} --unchanged-since {mistake}"), 0);
    assert_eq!(ctl(member, "get / --prefix", 0), "/config\ngood\n");
}
