//! Tests `snapshot restore`, `snapshot status`, `hashkv`, `defrag` and `migrate` on valid and
//! corrupt files.

use std::path::{Path, PathBuf};

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tempfile::TempDir;
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::add;
use crate::quorateutl;
use crate::support::Member;

/// Runs `quorateutl`, asserts that it succeeds, and returns its stdout.
pub(crate) fn run_ok(directory: &Path, arguments: &[&str]) -> String {
    let output = quorateutl(directory, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `quorateutl`, asserts that it exits with `code`, and returns its error message.
pub(crate) fn run_failing(directory: &Path, arguments: &[&str], code: i32) -> String {
    let output = quorateutl(directory, arguments);
    assert_eq!(
        output.status.code(),
        Some(code),
        "{arguments:?}: {output:?}"
    );
    let stderr = String::from_utf8(output.stderr).unwrap();
    let at = stderr.find("Error: ").unwrap();
    stderr[at..].trim_end().to_owned()
}

/// Saves a snapshot of a temporary member as `backup.db`. Returns the file's directory and the
/// member's KV hash.
pub(crate) async fn save_snapshot() -> (TempDir, pb::HashKvResponse) {
    let mut member = Member::alone();
    let mut kv = member.kv().await;
    for number in 0..60 {
        let put = pb::PutRequest {
            key: format!("key{}", number % 20).into(),
            value: format!("value{number}").into(),
            ..pb::PutRequest::default()
        };
        kv.put(put).await.unwrap();
    }
    let delete = pb::DeleteRangeRequest {
        key: "key7".into(),
        ..pb::DeleteRangeRequest::default()
    };
    kv.delete_range(delete).await.unwrap();
    let mut lease = member.lease().await;
    let grant = pb::LeaseGrantRequest { ttl: 5000, id: 77 };
    lease.lease_grant(grant).await.unwrap();

    let mut maintenance = member.maintenance().await;
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    let mut content = Vec::new();
    while let Some(message) = stream.message().await.unwrap() {
        content.extend_from_slice(&message.blob);
    }
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await;
    let hash = hash.unwrap().into_inner();
    assert!(member.terminate().success());
    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("backup.db"), content).unwrap();
    (directory, hash)
}

fn list_directory(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap();
    let mut list_directory: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    list_directory.sort();
    list_directory
}

/// Restores `backup.db` into the data directory of each member. The members must not have been
/// started.
fn restore(directory: &Path, members: &[Member], extra_flags: &[&str]) {
    let cluster: Vec<_> = members
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer_url))
        .collect();
    for member in members {
        let data = member.data_dir();
        let mut arguments = vec!["snapshot", "restore", "backup.db", "--data-dir"];
        let cluster = cluster.join(",");
        arguments.extend([data.to_str().unwrap(), "--name", &member.name]);
        arguments.extend(["--initial-advertise-peer-urls", &member.peer_url]);
        arguments.extend(["--initial-cluster", &cluster]);
        arguments.extend(extra_flags);
        run_ok(directory, &arguments);
    }
}

#[tokio::test]
async fn snapshot_restores_to_a_three_member_cluster() {
    let (directory, hash) = save_snapshot().await;
    let directory = directory.path();
    let before = std::fs::read(directory.join("backup.db")).unwrap();
    let status = run_ok(
        directory,
        &["snapshot", "status", "backup.db", "-w", "json"],
    );
    assert!(
        status.contains(r#""revision":62,"totalKey":19,"#),
        "{status}"
    );
    assert_eq!(
        run_ok(directory, &["hashkv", "backup.db"]),
        format!("{}, 62, -1\n", hash.hash)
    );
    assert!(
        std::fs::read(directory.join("backup.db")).unwrap() == before,
        "inspecting a snapshot must not modify it"
    );

    let mut members = Member::cluster(3);
    restore(directory, &members, &[]);
    for member in &mut members {
        member.launch();
    }
    for member in &members {
        member.wait_ready();
        let mut maintenance = member.maintenance().await;
        let found = maintenance
            .hash_kv(pb::HashKvRequest { revision: 62 })
            .await;
        assert_eq!(found.unwrap().into_inner().hash, hash.hash);
        let mut lease = member.lease().await;
        let leases = lease.lease_leases(pb::LeaseLeasesRequest {}).await;
        let leases = leases.unwrap().into_inner().leases;
        assert_eq!(
            leases.iter().map(|lease| lease.id).collect::<Vec<_>>(),
            [77]
        );
    }
    let mut membership = members[0].membership().await;
    let list = membership
        .member_list(pb::MemberListRequest::default())
        .await;
    let list = list.unwrap().into_inner().members;
    assert_eq!(list.len(), 3);
    let put = pb::PutRequest {
        key: "after".into(),
        ..pb::PutRequest::default()
    };
    let mut kv = members[1].kv().await;
    let response = kv.put(put).await.unwrap().into_inner();
    assert_eq!(response.header.unwrap().revision, 63);
}

#[tokio::test]
async fn member_joining_a_restored_cluster_receives_the_restored_data() {
    let (directory, hash) = save_snapshot().await;
    let mut members = Member::cluster(1);
    restore(directory.path(), &members, &[]);
    members[0].start();
    let mut joining = Member::joining(&members, 7);
    add(&members[0], &joining, false).await;
    joining.start();
    let mut maintenance = joining.maintenance().await;
    let found = maintenance
        .hash_kv(pb::HashKvRequest { revision: 62 })
        .await;
    assert_eq!(found.unwrap().into_inner().hash, hash.hash);
}

#[tokio::test]
async fn bumped_revisions_are_marked_compacted() {
    let (directory, _) = save_snapshot().await;
    let mut members = Member::cluster(1);
    let bump = ["--bump-revision", "1000", "--mark-compacted"];
    restore(directory.path(), &members, &bump);
    let member = &mut members[0];
    member.start();
    for round in ["restored", "restarted"] {
        let create = pb::WatchCreateRequest {
            key: "key1".into(),
            start_revision: 100,
            ..pb::WatchCreateRequest::default()
        };
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        sender.send(request).await.unwrap();
        let stream = member
            .watch()
            .await
            .watch(ReceiverStream::new(receiver))
            .await;
        let mut stream = stream.unwrap().into_inner();
        let created = stream.message().await.unwrap().unwrap();
        assert!(created.created, "{round}");
        let canceled = stream.message().await.unwrap().unwrap();
        assert!(canceled.canceled, "{round}: {canceled:?}");
        assert_eq!(canceled.compact_revision, 1062, "{round}");
        let range = pb::RangeRequest {
            key: "key1".into(),
            ..pb::RangeRequest::default()
        };
        let mut kv = member.kv().await;
        let found = kv.range(range).await.unwrap().into_inner();
        assert_eq!(&found.kvs[0].value[..], b"value41", "{round}");
        assert_eq!(found.header.unwrap().revision, 1062, "{round}");
        if round == "restored" {
            assert!(member.terminate().success());
            member.start();
        }
    }
}

#[tokio::test]
async fn invalid_restore_fails_and_creates_no_files() {
    let (directory, _) = save_snapshot().await;
    let directory = directory.path();
    let good = std::fs::read(directory.join("backup.db")).unwrap();
    let end = good.len() - 32;
    let write = |name: &str, content: &[u8]| {
        std::fs::write(directory.join(name), content).unwrap();
    };
    let mut broken = good.clone();
    broken[9000] ^= 1;
    write("broken.db", &broken);
    write("truncated.db", &good[..4096 * 4]);
    write("no-digest.db", &good[..end]);
    write("short.db", b"short");
    let mut bad_page = good.clone();
    let root = u64::from_le_bytes(good[32..40].try_into().unwrap()) as usize;
    bad_page[root * 4096..][..4096].fill(0);
    write("bad-page.db", &bad_page);
    let before = list_directory(directory);

    let restore = |file: &str, extra_flags: &[&str]| {
        let arguments = [
            &["snapshot", "restore", file, "--data-dir", "data"],
            extra_flags,
        ]
        .concat();
        run_failing(directory, &arguments, 1)
    };
    let stderr = restore("broken.db", &[]);
    assert!(stderr.starts_with("Error: expected sha256 ["), "{stderr}");
    assert!(stderr.contains("], got ["), "{stderr}");
    for file in ["truncated.db", "no-digest.db"] {
        assert_eq!(
            restore(file, &[]),
            "Error: snapshot missing hash but --skip-hash-check=false"
        );
    }
    assert_eq!(
        restore("short.db", &[]),
        "Error: seek short.db: invalid argument"
    );
    assert_eq!(
        restore("nothing.db", &[]),
        "Error: open nothing.db: no such file or directory"
    );
    for file in ["broken.db", "truncated.db", "bad-page.db"] {
        let damage = "Error: snapshot file integrity check failed. 1 errors found.\ndatabase file is damaged: ";
        let stderr = restore(file, &["--skip-hash-check"]);
        assert!(stderr.starts_with(damage), "{file}: {stderr}");
        let stderr = run_failing(directory, &["snapshot", "status", file], 1);
        assert!(stderr.starts_with(damage), "{file}: {stderr}");
    }
    let cluster = |text| ["--initial-cluster", text];
    assert_eq!(
        restore("backup.db", &cluster("other=http://localhost:2380")),
        "Error: couldn't find local name \"default\" in the initial cluster configuration"
    );
    assert_eq!(
        restore(
            "backup.db",
            &cluster("default=http://localhost:2380,b=http://localhost:2380")
        ),
        "Error: initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url"
    );
    assert_eq!(
        restore("backup.db", &cluster("default=x")),
        "Error: URL scheme must be http, https, unix, or unixs: x"
    );
    assert_eq!(
        run_failing(
            directory,
            &["snapshot", "restore", "backup.db", "--bump-revision", "1"],
            128
        ),
        "Error: --mark-compacted required if --revision-bump > 0"
    );
    assert_eq!(
        run_failing(
            directory,
            &["snapshot", "restore", "backup.db", "--data-dir", "."],
            1
        ),
        "Error: data-dir \".\" not empty or could not be read"
    );
    assert_eq!(
        restore("backup.db", &["--wal-dir", "."]),
        "Error: wal-dir \".\" exists"
    );
    assert_eq!(
        list_directory(directory),
        before,
        "a failed restore must not create or remove files"
    );
}

#[tokio::test]
async fn defrag_and_migrate_preserve_the_data() {
    let mut member = Member::alone();
    let put = pb::PutRequest {
        key: "key".into(),
        value: "value".into(),
        ..pb::PutRequest::default()
    };
    member.kv().await.put(put).await.unwrap();
    let data = member.data_dir();
    let data = data.to_str().unwrap();
    let here = Path::new(".");
    // A clean shutdown writes a checkpoint.
    assert!(member.terminate().success());
    member.start();
    let stderr = run_failing(
        here,
        &["--timeout", "100ms", "defrag", "--data-dir", data],
        1,
    );
    assert!(
        stderr.contains("timeout"),
        "a running member holds the lock: {stderr}"
    );
    assert!(member.terminate().success());

    let status = |path: &str| run_ok(here, &["snapshot", "status", path]);
    let checkpoint = format!("{data}/member/snap/db");
    let before = status(&checkpoint);
    run_ok(here, &["defrag", "--data-dir", data]);
    assert_eq!(status(&checkpoint), before);
    run_ok(
        here,
        &["migrate", "--data-dir", data, "--target-version", "3.5"],
    );
    assert!(
        status(&checkpoint).ends_with(", \n"),
        "3.5 stores no storage version"
    );
    run_ok(
        here,
        &["migrate", "--data-dir", data, "--target-version", "3.7"],
    );
    assert_eq!(status(&checkpoint), before);
    assert_eq!(
        run_failing(
            here,
            &["migrate", "--data-dir", data, "--target-version", "3.8"],
            1
        ),
        "Error: cannot create migration plan: version \"3.8.0\" is not supported"
    );
    assert_eq!(status(&checkpoint), before);
    member.start();
    let range = pb::RangeRequest {
        key: "key".into(),
        ..pb::RangeRequest::default()
    };
    let found = member.kv().await.range(range).await.unwrap();
    assert_eq!(&found.into_inner().kvs[0].value[..], b"value");
}
