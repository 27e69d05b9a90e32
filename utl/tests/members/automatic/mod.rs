//! Tests automatic backups end to end: members write them, and `quorateutl backup` lists, verifies
//! and restores them.

mod faults;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_backup::Moment;
use quorate_proto::etcdserverpb as pb;
use tempfile::TempDir;

use crate::backup::{run_failing, run_ok};
use crate::cluster::{leader, start};
use crate::support::Member;

/// A backup target for one test: a local directory, or a bucket prefix on the S3 server that
/// `ci/backup.sh` starts. That server stores objects as files.
struct TestTarget {
    address: String,
    /// The directory in which the target's objects are stored as files.
    root: PathBuf,
    _directory: TempDir,
}

impl TestTarget {
    fn new() -> Self {
        let Some(bucket) = std::env::var_os("QUORATE_TEST_BUCKET") else {
            let directory = TempDir::new().unwrap();
            let root = directory.path().join("place");
            return Self {
                address: path_str(&root).to_owned(),
                root,
                _directory: directory,
            };
        };
        let directory = TempDir::new_in(&bucket).unwrap();
        let root = directory.path().to_owned();
        let names = [Path::new(&bucket), &root].map(|path| path.file_name().unwrap());
        let [bucket, prefix] = names.map(|name| name.to_str().unwrap());
        Self {
            address: format!("s3://{bucket}/{prefix}"),
            root,
            _directory: directory,
        }
    }
}

/// The recovery point objective: the longest period of writes that losing the whole cluster may
/// cost.
const LOSS_MAX: Duration = Duration::from_secs(10);

/// The message that a member logs once its backup is restorable.
const SNAPSHOT_UPLOADED: &str = "uploaded a full snapshot to the backup target";

const KEYS: usize = 50;

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn backed_up_to(target: &TestTarget, members: Vec<Member>) -> Vec<Member> {
    let members = members.into_iter();
    let flags = ["--backup-dir", &target.address];
    members.map(|member| member.with(&flags)).collect()
}

async fn put(member: &Member, number: usize) -> Result<i64, tonic::Status> {
    let request = pb::PutRequest {
        key: format!("key{}", number % KEYS).into(),
        value: number.to_string().into(),
        ..pb::PutRequest::default()
    };
    let response = member.kv().await.put(request).await?.into_inner();
    Ok(response.header.unwrap().revision)
}

async fn hash(member: &Member, revision: i64) -> u32 {
    let mut maintenance = member.maintenance().await;
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision }).await;
    hash.unwrap().into_inner().hash
}

/// Returns the numbers that the test keys currently hold as values, in ascending order.
async fn stored_numbers(member: &Member) -> Vec<usize> {
    let request = pb::RangeRequest {
        key: "key".into(),
        range_end: "kez".into(),
        ..pb::RangeRequest::default()
    };
    let found = member.kv().await.range(request).await.unwrap();
    let values = found.into_inner().kvs.into_iter().map(|kv| kv.value);
    let number = |value: bytes::Bytes| std::str::from_utf8(&value).ok()?.parse().ok();
    let mut parsed: Vec<_> = values.map(|it| number(it).unwrap()).collect();
    parsed.sort_unstable();
    parsed
}

async fn until(description: &str, condition: impl Fn() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let polling = async {
        while !condition() {
            ticks.tick().await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), polling).await;
    result.expect(description);
}

/// Deletes a member's data directory and restores it from the backup. Returns the command's stdout.
fn restore(target: &TestTarget, member: &Member, extra_flags: &[&str]) -> String {
    let data = member.data_dir();
    let _ = std::fs::remove_dir_all(&data);
    let cluster = format!("{}={}", member.name, member.peer_url);
    let mut arguments = vec![
        "backup",
        "restore",
        &target.address,
        "--data-dir",
        path_str(&data),
    ];
    arguments.extend(["--name", &member.name, "--initial-cluster", &cluster]);
    arguments.extend(["--initial-advertise-peer-urls", &member.peer_url]);
    arguments.extend(extra_flags);
    run_ok(Path::new("."), &arguments)
}

/// Returns the objects in `target` whose names start with `prefix`, excluding unfinished uploads.
fn objects(target: &TestTarget, prefix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![target.root.clone()];
    while let Some(directory) = pending.pop() {
        // The directory does not exist until the first object is written.
        for entry in std::fs::read_dir(directory).into_iter().flatten() {
            let path = entry.unwrap().path();
            let name = path.file_name().and_then(|name| name.to_str());
            if path.is_dir() {
                pending.push(path);
            } else if name.is_some_and(|it| it.starts_with(prefix) && !it.ends_with(".part")) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

// Polling the backup blocks this thread, so the writer task needs a worker thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn total_cluster_loss_loses_at_most_ten_seconds_of_writes() {
    let target = &TestTarget::new();
    let mut members = backed_up_to(target, Member::cluster(1));
    let mut member = members.remove(0);
    member.start();
    let mut kv = member.kv().await;
    let writing = tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        loop {
            let number = acknowledged.len();
            let request = pb::PutRequest {
                key: format!("key{}", number % KEYS).into(),
                value: number.to_string().into(),
                ..pb::PutRequest::default()
            };
            match kv.put(request).await {
                Ok(_) => acknowledged.push(Instant::now()),
                Err(_) => return acknowledged,
            }
        }
    });
    member.wait_for_log(SNAPSHOT_UPLOADED);
    until("every key was overwritten", || {
        let newest = &faults::timelines(target)[0]["toRevision"];
        newest.as_u64() > Some(3 * KEYS as u64)
    })
    .await;
    let killed = Instant::now();
    member.kill();
    let acknowledged = writing.await.unwrap();
    std::fs::remove_dir_all(member.data_dir()).unwrap();

    let output = restore(target, &member, &[]);
    member.start();
    let found = stored_numbers(&member).await;
    let last = *found.last().unwrap();
    // The last write may have been committed without being acknowledged.
    assert!(last <= acknowledged.len(), "write {last} was never issued");
    assert!(last > 2 * KEYS, "{output}");
    let expected: Vec<_> = (last + 1 - KEYS..=last).collect();
    assert_eq!(
        found, expected,
        "the restored writes must be a prefix of the history"
    );
    if let Some(first_lost) = acknowledged.get(last + 1) {
        let lost = killed.saturating_duration_since(*first_lost);
        assert!(lost < LOSS_MAX, "lost {lost:?} of writes");
    }
}

/// Creates a backup from a member that writes 40 keys, restarts, compacts, and writes 50 more.
///
/// Returns the stopped member, the hash at revision 30, the last revision with its hash, and a time
/// at which the revision was 41.
async fn write_backup_history(target: &TestTarget) -> (Member, u32, (i64, u32), String) {
    let mut member = backed_up_to(target, Member::cluster(1)).remove(0);
    member.start();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    for number in 0..40 {
        put(&member, number).await.unwrap();
    }
    let middle = hash(&member, 30).await;
    assert!(member.terminate().success());
    let between = Moment::now().to_string();

    member.start();
    let mut kv = member.kv().await;
    let compaction = pb::CompactionRequest {
        revision: 35,
        physical: true,
    };
    kv.compact(compaction).await.unwrap();
    let mut lease = member.lease().await;
    let grant = pb::LeaseGrantRequest { ttl: 5000, id: 77 };
    lease.lease_grant(grant).await.unwrap();
    let mut last = 0;
    for number in 40..90 {
        last = put(&member, number).await.unwrap();
    }
    let end = hash(&member, last).await;
    assert!(member.terminate().success());
    (member, middle, (last, end), between)
}

#[tokio::test]
async fn restore_by_revision_or_time_reproduces_the_state() {
    let target = &TestTarget::new();
    let (mut member, middle, (last, end), between) = write_backup_history(target).await;
    assert_eq!(
        objects(target, "image-").len(),
        1,
        "the backup continues after a restart without a new snapshot"
    );
    let here = Path::new(".");
    let verified = run_ok(here, &["backup", "verify", &target.address, "--all"]);
    assert!(verified.contains("is valid"), "{verified}");
    assert!(
        verified.contains(&format!("revision {last} ")),
        "{verified}"
    );
    assert!(
        verified.contains(&format!("HashKV:   {end} ")),
        "{verified}"
    );
    let listed = run_ok(here, &["backup", "list", &target.address, "-w", "json"]);
    assert!(
        listed.contains(&format!(r#""toRevision":{last}"#)),
        "{listed}"
    );

    let database = member.data_dir().join("member/snap/db");
    let output = restore(target, &member, &["--revision", "30"]);
    assert!(
        output.starts_with("Restored revision 30 as of "),
        "{output}"
    );
    let hashed = run_ok(here, &["hashkv", path_str(&database)]);
    assert_eq!(hashed, format!("{middle}, 30, -1\n"));
    let output = restore(target, &member, &["--time", &between]);
    assert!(
        output.starts_with("Restored revision 41 as of "),
        "{output}"
    );

    restore(target, &member, &[]);
    member.start();
    assert_eq!(hash(&member, last).await, end);
    let mut lease = member.lease().await;
    let leases = lease.lease_leases(pb::LeaseLeasesRequest {}).await;
    assert_eq!(leases.unwrap().into_inner().leases[0].id, 77);
    // The restored member has the same IDs as before but a new Raft log, which must not be mistaken
    // for a continuation of the old one.
    member.wait_for_log(SNAPSHOT_UPLOADED);
    let after = put(&member, 90).await.unwrap();
    assert!(member.terminate().success());
    let output = restore(target, &member, &[]);
    assert!(
        output.starts_with(&format!("Restored revision {after} ")),
        "{output}"
    );
}

#[tokio::test]
async fn idle_restart_resumes_the_existing_backup() {
    let target = &TestTarget::new();
    let mut member = backed_up_to(target, Member::cluster(1)).remove(0);
    member.start();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    assert!(member.terminate().success());
    member.start();
    member.wait_for_log("resumed continuous backup");
}

#[tokio::test]
async fn corrupt_or_missing_objects_fail_the_restore_cleanly() {
    let target = &TestTarget::new();
    let (member, ..) = write_backup_history(target).await;
    let data = member.data_dir().with_file_name("restored");
    let here = Path::new(".");
    let restore_error = |extra_flags: &[&str]| {
        let arguments = [
            "backup",
            "restore",
            &target.address,
            "--data-dir",
            path_str(&data),
        ];
        let output = run_failing(here, &[&arguments, extra_flags].concat(), 1);
        assert!(!data.exists(), "{output}");
        output
    };
    let name = |path: &Path| path.file_name().unwrap().to_str().unwrap().to_owned();
    let segments = objects(target, "log-");
    assert!(segments.len() >= 2, "{segments:?}");

    let original = std::fs::read(&segments[0]).unwrap();
    std::fs::write(&segments[0], &original[..original.len() / 2]).unwrap();
    let output = restore_error(&[]);
    assert!(
        output.contains(&name(&segments[0])) && output.contains("is damaged"),
        "{output}"
    );
    std::fs::remove_file(&segments[0]).unwrap();
    let output = restore_error(&[]);
    assert!(
        output.contains("is missing, so the later entries cannot be applied"),
        "{output}"
    );
    std::fs::write(&segments[0], &original).unwrap();
    assert!(restore_error(&["--revision", "1000"]).contains("which ends at revision"));
    let snapshot = &objects(target, "image-")[0];
    let mut content = std::fs::read(snapshot).unwrap();
    content[5000] ^= 1;
    std::fs::write(snapshot, content).unwrap();
    let output = restore_error(&[]);
    assert!(
        output.contains(&name(snapshot)) && output.contains("is damaged"),
        "{output}"
    );
    let empty = TempDir::new().unwrap();
    let output = run_failing(here, &["backup", "list", path_str(empty.path())], 1);
    assert!(output.contains("no backups found in"), "{output}");
}

#[tokio::test]
async fn new_leader_continues_the_backup() {
    let target = &TestTarget::new();
    let mut members = backed_up_to(target, Member::cluster(3));
    start(&mut members);
    let first = leader(&members).await;
    members[first].wait_for_log(SNAPSHOT_UPLOADED);
    for number in 0..KEYS {
        put(&members[first], number).await.unwrap();
    }
    until("the log follows", || !objects(target, "log-").is_empty()).await;
    members[first].kill();
    let members: Vec<_> = members
        .into_iter()
        .enumerate()
        .filter(|(number, _)| *number != first)
        .map(|(_, member)| member)
        .collect();
    let mut last = 0;
    let mut number = KEYS;
    while number < 2 * KEYS {
        // There may be no leader yet.
        if let Ok(revision) = put(&members[0], number).await {
            (last, number) = (revision, number + 1);
        }
    }
    let status = members[0]
        .maintenance()
        .await
        .status(pb::StatusRequest {})
        .await;
    let status = status.unwrap().into_inner();
    let new_leader = usize::from(status.header.unwrap().member_id != status.leader);
    members[new_leader].wait_for_log("resumed continuous backup");
    let end = format!(r#""toRevision":{last}"#);
    let list = ["backup", "list", &target.address, "-w", "json"];
    until("all is backed up", || {
        run_ok(Path::new("."), &list).contains(&end)
    })
    .await;
    let verified = run_ok(Path::new("."), &["backup", "verify", &target.address]);
    assert!(
        verified.contains(&format!("revision {last} ")),
        "{verified}"
    );
    assert_eq!(
        objects(target, "image-").len(),
        1,
        "the new leader needs no new snapshot"
    );
}

#[tokio::test]
async fn unwritable_target_is_logged_and_does_not_block_writes() {
    let target = &TestTarget::new();
    let _ = std::fs::remove_dir(&target.root);
    std::fs::write(&target.root, "a file is no folder").unwrap();
    let mut member = backed_up_to(target, Member::cluster(1)).remove(0);
    member.start();
    member.wait_for_log("cannot write to the backup target; retrying");
    for number in 0..KEYS {
        put(&member, number).await.unwrap();
    }
    std::fs::remove_file(&target.root).unwrap();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    member.wait_for_log("backup uploads are succeeding again");
    assert!(member.terminate().success());
    let verified = run_ok(Path::new("."), &["backup", "verify", &target.address]);
    assert!(verified.contains("50 keys"), "{verified}");
}
