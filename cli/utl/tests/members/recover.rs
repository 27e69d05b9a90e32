//! Tests `recover`, which creates a new cluster from one surviving member after permanent quorum
//! loss.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::enable_auth;
use quorate_testkit::{Cluster, Member, assert_contains, requests};

use crate::{run_failing, run_ok};

fn spawn_recover(data: &Path) -> Child {
    Command::new(env!("CARGO_BIN_EXE_quorateutl"))
        .args(["recover", "--data-dir"])
        .arg(data)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn recover(data: &Path, confirmation: &str) -> (bool, String) {
    let mut child = spawn_recover(data);
    let mut stdin = child.stdin.take().unwrap();
    // The command may exit before it prompts, which closes the pipe.
    let _ = writeln!(stdin, "{confirmation}");
    drop(stdin);
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).unwrap();
    (output.status.success(), text)
}

pub(crate) async fn count_keys(member: &Member) -> i64 {
    member.range(requests::range("k", "l")).await.count
}

#[tokio::test]
async fn confirmed_recovery_creates_a_new_cluster() {
    let mut members = Cluster::temporary(3).started();
    let mut revision = 0;
    for number in 0..50 {
        revision = members[number % 3].put(&format!("k{number}"), "v").await;
    }
    assert_eq!(
        count_keys(&members[0]).await,
        50,
        "the survivor has applied every write"
    );
    let data = members[0].data_dir.clone();
    let (succeeded, text) = recover(&data, "yes");
    assert!(
        !succeeded && text.contains("stop the member first"),
        "{text}"
    );

    members[0].terminate();
    let (succeeded, text) = recover(&data, "yes");
    assert!(
        !succeeded && text.contains("the quorum is not lost"),
        "{text}"
    );

    members[1].kill();
    members[2].kill();
    let (succeeded, text) = recover(&data, "no");
    assert!(!succeeded && text.contains("nothing was changed"), "{text}");
    assert_eq!(
        text.matches("down: connection refused").count(),
        2,
        "{text}"
    );
    let (succeeded, text) = recover(&data, "yes");
    assert!(succeeded && text.contains("Recovered in"), "{text}");

    members[0].start();
    assert_eq!(
        count_keys(&members[0]).await,
        50,
        "recovery preserves every write"
    );
    let next = members[0].put("k50", "v").await;
    assert!(next > revision + 1_000_000, "revisions are never reused");
    // An old member that restarts with its old data must be rejected by the new cluster.
    members[1].launch();
    members[1].wait_for_log("cluster ID mismatch");
    assert_eq!(members[0].member_list().await.len(), 1);
    assert_eq!(members[0].put("k51", "v").await, next + 1);
}

/// Returns a three-member cluster in which no member is running. The first member was shut down
/// gracefully, and the other two were killed.
async fn stopped_cluster() -> Cluster {
    let mut members = Cluster::temporary(3).started();
    members[0].put("k", "v").await;
    members[0].terminate();
    members[1].kill();
    members[2].kill();
    members
}

/// Asserts that `recover` fails with `reason`, and that it adds nothing to the data directory.
fn assert_refused(member: &Member, reason: &str) {
    let (succeeded, text) = recover(&member.data_dir, "yes");
    assert!(!succeeded && text.contains(reason), "{text}");
    assert_eq!(member.data_dir.read_dir().unwrap().count(), 1);
}

fn listen_at(url: &str) -> TcpListener {
    TcpListener::bind(url.trim_start_matches("http://")).unwrap()
}

#[tokio::test]
async fn member_that_rejects_status_requests_counts_as_running() {
    let mut members = Cluster::temporary(3).started();
    enable_auth(members[1].channel()).await;
    members[0].terminate();
    members[2].kill();
    assert_refused(&members[0], "a process is running at the address of");
}

#[tokio::test]
async fn any_open_port_of_any_member_prevents_recovery() {
    let members = stopped_cluster().await;
    // A listener that never responds simulates a paused process or a failed TLS handshake.
    for (url, reason) in [
        (members[1].peer_url.clone(), "may be serving clients"),
        (members[2].client_address(), "may be serving clients"),
        (members[0].peer_url.clone(), "the peer URL of this member"),
    ] {
        let _listener = listen_at(&url);
        assert_refused(&members[0], reason);
    }
}

#[tokio::test]
async fn second_survivor_cannot_be_recovered_after_the_first() {
    let mut members = stopped_cluster().await;
    let (succeeded, text) = recover(&members[1].data_dir, "yes");
    assert!(succeeded, "{text}");
    members[1].start();
    assert_refused(&members[0], "already recovered");
}

#[tokio::test]
async fn a_recovery_from_another_old_disk_reuses_no_revision() {
    let mut members = stopped_cluster().await;
    let mut latest = 0;
    for index in 0..2 {
        let (succeeded, text) = recover(&members[index].data_dir, "yes");
        assert!(succeeded, "{text}");
        members[index].start();
        let revision = members[index].put("k", "v").await;
        assert!(revision > latest, "revision {revision} follows {latest}");
        latest = revision;
        members[index].kill();
    }
}

#[tokio::test]
async fn an_explicit_increase_applies_even_if_it_is_zero() {
    let mut members = stopped_cluster().await;
    let command = ["recover", "--yes", "--data-dir=.", "--bump-revision=0"];
    run_ok(&members[0].data_dir, &command);
    members[0].start();
    assert_eq!(members[0].put("k", "v").await, 3);
}

#[tokio::test]
async fn a_member_that_returns_while_the_prompt_is_open_prevents_recovery() {
    let members = stopped_cluster().await;
    let mut child = spawn_recover(&members[0].data_dir);
    let mut stdout = child.stdout.take().unwrap();
    let mut shown = Vec::new();
    while !shown.ends_with(b"Type yes to continue: ") {
        let mut byte = [0];
        stdout.read_exact(&mut byte).unwrap();
        shown.extend(byte);
    }
    let _listener = listen_at(&members[1].peer_url);
    writeln!(child.stdin.as_mut().unwrap(), "yes").unwrap();
    let output = child.wait_with_output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_contains(&error, "may be serving clients");
}

#[tokio::test]
async fn unreachable_member_requires_assume_down() {
    let mut member = Member::single().started();
    // Add a voter that never starts. Its peer URL is a Unix socket with a relative path. `recover`
    // cannot tell whether the voter is down, because the voter could be listening in another
    // working directory. `recover` must therefore report the voter as unreachable.
    let add = pb::MemberAddRequest {
        peer_urls: vec!["unix://absent:1".to_owned()],
        is_learner: false,
    };
    let added = member.membership().member_add(add).await.unwrap();
    let id = format!("{:x}", added.into_inner().member.unwrap().id);
    member.kill();
    assert_refused(&member, &format!("--assume-down={id}"));

    let data = member.data_dir.clone();
    let command = ["recover", "--yes", "--data-dir", ".", "--assume-down"];
    let error = run_failing(&data, &[&command[..], &["other"]].concat(), 128);
    assert_contains(&error, "not the name or ID");
    run_ok(&data, &[&command[..], &[&id]].concat());
    member.start();
    member.put("k", "v").await;
}

#[tokio::test]
async fn an_interrupted_recovery_is_undone_by_the_next_run() {
    let mut members = stopped_cluster().await;
    let data = members[0].data_dir.clone();
    std::fs::write(data.join("member/snap/notes"), "").unwrap();
    assert!(recover(&data, "yes").0);
    assert!(data.join("member/snap/notes").exists());
    let new_database = std::fs::read(data.join("member/snap/db")).unwrap();
    let wrong_wal = ["recover", "--data-dir", ".", "--wal-dir", "elsewhere"];
    run_failing(&data, &wrong_wal, 1);
    assert!(std::fs::read(data.join("member/snap/db")).unwrap() == new_database);

    // Recreate the state of a recovery that was interrupted before it wrote the new WAL.
    let mut entries = data.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let old_data = entries.find(|path| !path.ends_with("member")).unwrap();
    let wal = data.join("member/wal").canonicalize().unwrap();
    std::fs::write(old_data.join("unfinished"), wal.to_str().unwrap()).unwrap();
    for segment in data.join("member/wal").read_dir().unwrap() {
        let segment = segment.unwrap().path();
        if segment.extension().is_some_and(|it| it == "wal") {
            std::fs::remove_file(segment).unwrap();
        }
    }
    let (succeeded, text) = recover(&data, "no");
    assert!(
        !succeeded && text.contains("Rolled back an interrupted recovery"),
        "{text}"
    );
    members.start();
    assert_eq!(count_keys(&members[0]).await, 1);
}

#[test]
fn members_are_probed_without_the_forward_proxy() {
    // This address reaches the local host, but is not exempt from the proxy as a loopback one is.
    let members = Cluster::temporary(3).map(|mut member| {
        member.client_url = member.client_url.replace("127.0.0.1", "0.0.0.0");
        member
    });
    let mut members = members.started();
    members[0].terminate();
    let output = Command::new(env!("CARGO_BIN_EXE_quorateutl"))
        .args(["recover", "--data-dir"])
        .arg(&members[0].data_dir)
        .env("HTTPS_PROXY", quorate_testkit::free_address())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_contains(&text, "the quorum is not lost");
}
