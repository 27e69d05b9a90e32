//! Tests `snapshot restore`, `snapshot status`, `hashkv`, `defrag` and `migrate` on valid and
//! corrupt files.

use std::path::{Path, PathBuf};

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::open_watch;
use quorate_testkit::{Cluster, Member, assert_contains, requests};
use tempfile::TempDir;

use crate::{quorateutl, restore_member, run_failing, run_ok, runbooks};

/// Saves a snapshot of a temporary member as `backup.db`. Returns the file's directory and the
/// member's KV hash.
pub(crate) async fn save_snapshot() -> (TempDir, u32) {
    let mut member = Member::single().started();
    let mut kv = member.kv();
    for number in 0..60 {
        let put = requests::put(&format!("key{}", number % 20), format!("value{number}"));
        kv.put(put).await.unwrap();
    }
    let delete = requests::delete("key7", "");
    kv.delete_range(delete).await.unwrap();
    member.grant_lease(77).await;

    let mut maintenance = member.maintenance();
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    let mut content = Vec::new();
    while let Some(message) = stream.message().await.unwrap() {
        content.extend_from_slice(&message.blob);
    }
    let hash = member.hash_kv(0).await;
    member.terminate();
    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("backup.db"), content).unwrap();
    (directory, hash)
}

fn list_directory(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

/// Restores `backup.db` into the data directory of each member. The members must not have been
/// started.
fn restore(directory: &Path, members: &[Member], extra_flags: &[&str]) {
    for index in 0..members.len() {
        runbooks::restore(directory, members, index, extra_flags);
    }
}

#[tokio::test]
async fn snapshot_restores_to_a_three_member_cluster() {
    let (directory, hash) = save_snapshot().await;
    let directory = directory.path();
    let before = std::fs::read(directory.join("backup.db")).unwrap();
    let status = ["snapshot", "status", "backup.db", "-w", "json"];
    let status = run_ok(directory, &status);
    assert_contains(&status, r#""revision":62,"totalKey":19,"#);
    assert_eq!(
        run_ok(directory, &["hashkv", "backup.db"]),
        format!("{hash}, 62, -1\n")
    );
    assert!(
        std::fs::read(directory.join("backup.db")).unwrap() == before,
        "inspecting a snapshot must not modify it"
    );

    let mut members = Cluster::temporary(3);
    restore(directory, &members, &[]);
    members.start();
    for member in members.iter() {
        assert_eq!(member.hash_kv(62).await, hash);
        let mut lease = member.lease();
        let leases = lease.lease_leases(pb::LeaseLeasesRequest {}).await;
        let leases = leases.unwrap().into_inner().leases;
        assert_eq!(leases, [pb::LeaseStatus { id: 77 }]);
    }
    assert_eq!(members[0].member_list().await.len(), 3);
    assert_eq!(members[1].put("after", "").await, 63);
}

#[tokio::test]
async fn restore_logs_each_added_member() {
    let (directory, _) = save_snapshot().await;
    let file = directory.path().join("backup.db");
    let members = Cluster::temporary(3);
    let command = ["snapshot", "restore", file.to_str().unwrap()];
    let (_, log) = restore_member(&command, &members, 0);
    assert_eq!(log.matches("\tadded member\t").count(), 3, "{log}");
    for member in members.iter() {
        let urls = format!(r#""added-peer-peer-urls": ["{}"]"#, member.peer_url);
        assert_contains(&log, &urls);
    }
}

#[tokio::test]
async fn member_joining_a_restored_cluster_receives_the_restored_data() {
    let (directory, hash) = save_snapshot().await;
    let mut members = Cluster::temporary(1);
    restore(directory.path(), &members, &[]);
    members[0].start();
    let mut joining = Member::temporary(7).joining(&members);
    members[0].add_member(&joining, false).await;
    joining.start();
    assert_eq!(joining.hash_kv(62).await, hash);
}

#[tokio::test]
async fn bumped_revisions_are_marked_compacted() {
    let (directory, _) = save_snapshot().await;
    let mut members = Cluster::temporary(1);
    let bump = ["--bump-revision", "1000", "--mark-compacted"];
    restore(directory.path(), &members, &bump);
    let member = &mut members[0];
    member.start();
    for round in ["restored", "restarted"] {
        let mut stream = open_watch(member.channel(), "key1", 100).await;
        let created = stream.message().await.unwrap().unwrap();
        assert!(created.created, "{round}");
        let canceled = stream.message().await.unwrap().unwrap();
        assert!(canceled.canceled, "{round}: {canceled:?}");
        assert_eq!(canceled.compact_revision, 1062, "{round}");
        let found = member.range(requests::get("key1")).await;
        assert_eq!(&found.kvs[0].value[..], b"value41", "{round}");
        assert_eq!(found.header.unwrap().revision, 1062, "{round}");
        if round == "restored" {
            member.terminate();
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
        let command = ["snapshot", "restore", file, "--data-dir", "data"];
        run_failing(directory, &[&command, extra_flags].concat(), 1)
    };
    let stderr = restore("broken.db", &[]);
    assert!(stderr.starts_with("Error: expected sha256 ["), "{stderr}");
    assert_contains(&stderr, "], got [");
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
    let mut member = Member::single().started();
    member.put("key", "value").await;
    let data = member.data_dir.clone();
    let data = data.to_str().unwrap();
    let defrag = ["--timeout", "100ms", "defrag", "--data-dir", data];
    let stderr = run_failing(".", &defrag, 1);
    assert!(
        stderr.contains("timeout"),
        "a running member holds the lock: {stderr}"
    );
    member.terminate();

    let status = |path: &str| run_ok(".", &["snapshot", "status", path]);
    let migrate = |version| ["migrate", "--data-dir", data, "--target-version", version];
    let checkpoint = format!("{data}/member/snap/db");
    let before = status(&checkpoint);
    run_ok(".", &["defrag", "--data-dir", data]);
    assert_eq!(status(&checkpoint), before);
    run_ok(".", &migrate("3.5"));
    assert!(
        status(&checkpoint).ends_with(", \n"),
        "3.5 stores no storage version"
    );
    run_ok(".", &migrate("3.7"));
    assert_eq!(status(&checkpoint), before);
    assert_eq!(
        run_failing(".", &migrate("3.8"), 1),
        "Error: cannot create migration plan: version \"3.8.0\" is not supported"
    );
    assert_eq!(status(&checkpoint), before);
    let forced = quorateutl(".", &[&migrate("3.8")[..], &["--force"]].concat());
    let log = String::from_utf8(forced.stderr).unwrap();
    let line = "forcefully set storage version\t{\"storage-version\": \"3.8\"}";
    assert!(log.contains(line), "{log}");
    run_ok(".", &[&migrate("3.7")[..], &["--force"]].concat());
    member.start();
    assert_eq!(member.get("key").await.unwrap(), "value");
}
