//! Runs `quorateutl history` on the backups and data directories of real members.

use std::path::Path;

use quorate_backup::{Moment, snapshot_path};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::{Member, Signal, assert_contains, requests, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::undo::{add_user, compact, ctl, etcd, fill, put_with_lease, quoratectl, revision};
use crate::{quorateutl, restore_member, run_failing, run_ok};

const SNAPSHOT_UPLOADED: &str = "uploaded a full snapshot to the backup target";

/// Starts `member` with backups in `target`, and waits until they are restorable.
pub(crate) fn backed_up(member: Member, target: &TempDir) -> Member {
    let member = member.with_flag("--backup-dir", target.path().display());
    let member = member.started();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    member
}

pub(crate) async fn wait_for_backup(target: &TempDir, revision: i64) {
    let revision = format!("--revision={revision}");
    wait_until("the backup has the revision", async || {
        let export = ["backup", "export", ".", "key", &revision];
        quorateutl(target, &export).status.success()
    })
    .await;
}

fn history(source: impl AsRef<Path>, arguments: &str) -> String {
    let command = ["history", "."].into_iter().chain(arguments.split(' '));
    run_ok(source, &Vec::from_iter(command))
}

/// Returns the table's rows without the time, and with single spaces.
fn rows(source: impl AsRef<Path>, arguments: &str) -> Vec<String> {
    let row = |line: &str| {
        let mut words: Vec<_> = line.split_whitespace().collect();
        words.remove(1);
        words.join(" ")
    };
    history(source, arguments)
        .lines()
        .skip(1)
        .map(row)
        .collect()
}

fn json_lines(source: impl AsRef<Path>, arguments: &str) -> Vec<Value> {
    let output = history(source, &format!("{arguments} -w json"));
    let lines = output
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    lines.collect()
}

/// Makes changes with every cause, compacts, and returns the last revision.
async fn make_changes(member: &Member) -> i64 {
    fill(member, "/app/", 100).await;
    put_with_lease(member, "/app/lock", 7).await;
    ctl(member, "lease revoke 7", 0);
    // Only the branch that runs may be listed.
    let put = |key| requests::operation(Request::RequestPut(requests::put(key, "\x1b[2J")));
    let txn = pb::TxnRequest {
        failure: vec![put("/app/untaken")],
        success: vec![put("/app/\x1b[2J"), put("/elsewhere")],
        compare: Vec::new(),
    };
    member.kv().txn(txn).await.unwrap();
    compact(member).await;

    ctl(member, "role add nothing", 0);
    let alice = add_user(member, "alice", "nothing");
    let [eve, root] = ["\x1b[2Jeve", "root"].map(|name| add_user(member, name, "root"));
    ctl(member, "auth enable", 0);
    // Neither a denied request nor one that finds no key is a change.
    ctl(member, &format!("{alice} del /app/ --prefix"), 1);
    ctl(member, &format!("{eve} del /app/0 --prefix"), 0);
    ctl(member, &format!("{root} del /app/0 --prefix"), 0);
    ctl(member, &format!("{root} put /app/00001 again"), 0);
    ctl(member, &format!("{root} auth disable"), 0);
    compact(member).await;
    revision(member).await
}

const CHANGES: [&str; 6] = [
    "2 - transaction 100 puts under /app/000",
    "3 - put put /app/lock",
    "4 - lease-revoke delete /app/lock (lease 0000000000000007)",
    r#"5 - transaction put "/app/\x1b[2J""#,
    r#"7 "\x1b[2Jeve" delete 100 deletes under /app/000"#,
    "8 root put put /app/00001",
];

#[tokio::test]
async fn a_backup_shows_who_changed_a_key_and_when() {
    let (target, started) = (&TempDir::new().unwrap(), Moment::now());
    let mut member = backed_up(Member::single(), target);
    wait_for_backup(target, make_changes(&member).await).await;
    assert_eq!(rows(target, "/app/ --prefix"), CHANGES);
    assert_eq!(rows(target, "/app/ --prefix --all").len(), 204);
    assert_eq!(
        rows(target, "/app/ --prefix --since-revision 7"),
        CHANGES[4..]
    );
    assert_eq!(rows(target, "/app/ --prefix --since 1h"), CHANGES);
    let locks = "/ --prefix --match *lock,*none --deletes-only";
    assert_eq!(rows(target, locks), CHANGES[2..3]);
    let values = rows(target, r#""/app/\x1b[2J" --quoted --values"#);
    assert_eq!(values, [format!(r#"{} = "\x1b[2J""#, CHANGES[3])]);
    assert_contains(
        &history(target, "/app/00001 --values"),
        r#"/app/00001 was "v""#,
    );

    let mut lines = json_lines(target, "/app/ --prefix --since-revision 7");
    for line in &mut lines {
        let time: Moment = line["time"].take().as_str().unwrap().parse().unwrap();
        assert!(started <= time && time <= Moment::now());
        // A stall of the machine makes a time imprecise.
        line.as_object_mut().unwrap().remove("earliestTime");
    }
    let expected = json!([
        {"type": "summary", "revision": 7, "lastRevision": 7, "time": null, "user": "\x1b[2Jeve",
            "cause": "delete", "puts": 0, "deletes": 100, "prefix": "L2FwcC8wMDA="},
        {"type": "put", "revision": 8, "time": null, "user": "root", "cause": "put",
            "key": "L2FwcC8wMDAwMQ=="},
    ]);
    assert_eq!(Value::Array(lines), expected);

    member.terminate();
    let restarted = Moment::now();
    member.start();
    wait_for_backup(target, member.put("/app/late", "").await).await;
    let since = format!("/app/ --prefix --since {restarted}");
    assert_eq!(rows(target, &since), ["10 - put put /app/late"]);
}

#[tokio::test]
async fn every_change_is_listed_once_across_snapshots_and_a_gap() {
    let target = &TempDir::new().unwrap();
    let mut member = backed_up(Member::single(), target);
    let only_entry = |directory: &Path| {
        let entries = directory.read_dir().unwrap().map(|it| it.unwrap().path());
        entries.filter(|it| !it.ends_with("heads")).min().unwrap()
    };
    let timeline = only_entry(&only_entry(target.path()));
    let mut last = 0;
    for _ in 0..3 {
        last = member.put("key", "").await;
        wait_for_backup(target, last).await;
        // A member would take at least a minute to upload its next snapshot.
        let index = member.status().await.raft_applied_index;
        let path = snapshot_path(timeline.to_str().unwrap(), index, last, Moment::now());
        ctl(&member, &format!("snapshot save {path}"), 0);
    }
    member.terminate();
    let expected = Vec::from_iter((2..=last).map(|it| format!("{it} - put put key")));
    assert_eq!(rows(target, "key"), expected);

    let files = timeline.read_dir().unwrap().map(|it| it.unwrap().path());
    let segments = files.filter(|it| it.to_str().unwrap().contains("-r2-"));
    for segment in segments.filter(|it| it.extension().is_some_and(|it| it == "pb")) {
        std::fs::remove_file(segment).unwrap();
    }
    let output = quorateutl(target, &["history", ".", "key"]);
    assert_contains(
        &String::from_utf8_lossy(&output.stderr),
        "lacks Raft log entry",
    );
    assert_eq!(rows(target, "key")[0], "2 - - put key");
    assert_eq!(rows(target, "key")[1..], expected[1..]);
}

#[tokio::test]
async fn changes_from_before_the_backup_are_not_listed_as_recent() {
    let (target, mut member) = (&TempDir::new().unwrap(), Member::single().started());
    let last = member.put("key", "").await;
    member.terminate();
    let member = backed_up(member, target);
    let error = run_failing(target, &["history", ".", "key", "--since=1h"], 1);
    assert_contains(&error, "no times for the changes before");

    // A quiet cluster's next snapshot has the same revision.
    let since = Moment::now();
    let cluster = target.path().read_dir().unwrap().next().unwrap().unwrap();
    let entries = cluster.path().read_dir().unwrap();
    let timeline = entries.map(|it| it.unwrap().path()).min().unwrap();
    let index = member.status().await.raft_applied_index;
    let path = snapshot_path(timeline.to_str().unwrap(), index, last, Moment(since.0 + 1));
    ctl(&member, &format!("snapshot save {path}"), 0);
    wait_for_backup(target, member.put("key", "").await).await;
    let listed = rows(target, &format!("key --since {since}"));
    assert_eq!(listed, ["3 - put put key"]);
}

#[test]
fn a_backup_that_has_stopped_does_not_report_that_nothing_has_changed() {
    let target = "tests/data/backup-0.1.0/place";
    for flags in ["--since=1h", "--deletes-only"] {
        let error = run_failing(target, &["history", ".", "none", flags], 1);
        assert_contains(&error, "the backup ends at 2026-12-26T11:44:59.241Z");
    }
    let timeline = "--timeline=20261226T114450.732Z-8e9e05c52164694d";
    assert_eq!(history(target, &format!("none {timeline}")), "");
}

#[tokio::test]
async fn an_expiry_has_no_user_and_a_write_before_a_crash_has_no_exact_time() {
    let target = &TempDir::new().unwrap();
    let mut member = backed_up(Member::single(), target);
    let root = add_user(&member, "root", "root");
    put_with_lease(&member, "leased", 7).await;
    ctl(&member, "auth enable", 0);
    // An expiry puts the same entry in the Raft log.
    ctl(&member, &format!("{root} lease revoke 7"), 0);
    ctl(&member, &format!("{root} auth disable"), 0);
    wait_for_backup(target, 3).await;
    assert_eq!(json_lines(target, "leased")[1]["user"], Value::Null);

    // The restarted member cannot tell when a write was made that it has not uploaded.
    member.terminate();
    let backup_flags = std::mem::take(&mut member.args);
    member.start();
    let revision = member.put("key", "").await;
    let written = Moment::now();
    member.kill();
    member.args = backup_flags;
    member.start();
    wait_for_backup(target, revision).await;
    let line = &json_lines(target, "key")[0];
    let [earliest, latest] = ["earliestTime", "time"].map(|it| line[it].as_str().unwrap());
    assert!(earliest.parse::<Moment>().unwrap() <= written);
    assert_contains(&history(target, "key"), &format!("{earliest}..{latest}"));
}

async fn check_data_directory(mut member: Member) {
    make_changes(&member).await;
    // etcd does not exit with status 0.
    member.signal(Signal::TERM);
    member.wait_exit();
    assert_eq!(rows(&member.data_dir, "/app/ --prefix"), CHANGES);
    let lines = json_lines(member.data_dir.join("member"), "/app/lock");
    assert_eq!(lines[1]["time"], Value::Null);
    assert_eq!(lines[1]["lease"], "0000000000000007");
}

#[tokio::test]
async fn a_complete_wal_shows_every_change_without_times() {
    check_data_directory(Member::single().started()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn history_reads_a_data_directory_of_etcd() {
    check_data_directory(etcd().started()).await;
}

#[tokio::test]
async fn changes_that_only_the_checkpoint_has_are_listed_without_a_cause() {
    let (mut member, directory) = (Member::single().started(), TempDir::new().unwrap());
    member.put("key", "").await;
    let snapshot = directory.path().join("snapshot.db");
    let mut save = quoratectl(&member.client_url, "snapshot save");
    assert!(save.arg(&snapshot).output().unwrap().status.success());
    member.kill();
    member.wipe().unwrap();
    let restore = ["snapshot", "restore", snapshot.to_str().unwrap()];
    restore_member(&restore, std::slice::from_ref(&member), 0);
    assert_eq!(rows(&member.data_dir, "key"), ["2 - - put key"]);

    member.start();
    ctl(&member, "del key", 0);
    let running = run_failing(
        &member.data_dir,
        &["history", ".", "key", "--timeout=1ms"],
        1,
    );
    assert_contains(&running, "read the copy");
    member.kill();
    let expected = ["2 - - put key", "3 - delete delete key"];
    assert_eq!(rows(&member.data_dir, "key"), expected);
}

#[test]
fn invalid_arguments_are_rejected() {
    let directory = TempDir::new().unwrap();
    std::fs::create_dir_all(directory.path().join("data/member/snap")).unwrap();
    std::fs::create_dir(directory.path().join("empty")).unwrap();
    for (arguments, code, message) in [
        ("empty", 128, "two arguments"),
        ("empty key", 1, "no backups found"),
        ("empty key --since noon", 128, "or a duration"),
        ("empty key --quoted", 128, "string literal"),
        ("empty key --match a", 128, "requires --prefix"),
        ("data key", 1, "--wal-dir"),
        ("data key --since 1h", 128, "only to a backup"),
    ] {
        let command = Vec::from_iter(["history"].into_iter().chain(arguments.split(' ')));
        assert_contains(&run_failing(&directory, &command, code), message);
    }
}
