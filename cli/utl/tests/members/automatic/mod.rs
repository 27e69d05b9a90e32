//! Tests automatic backups end to end: members write them, and `quorateutl backup` lists, verifies
//! and restores them.

mod encryption;
mod faults;
mod histories;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_backup::Moment;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::physical_compaction;
use quorate_testkit::{Cluster, Member, assert_contains, requests, retry, wait_until};
use tempfile::TempDir;

use crate::{restore_member, run_failing, run_ok};

/// A backup target for one test: a local directory, or a bucket prefix on the S3 server that
/// `ci/processes/backup.sh` starts. That server stores objects as files.
struct TestTarget {
    address: String,
    /// The directory in which the target's objects are stored as files.
    root: PathBuf,
    /// A directory for files that do not belong in the target.
    scratch: TempDir,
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
                scratch: TempDir::new().unwrap(),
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
            scratch: TempDir::new().unwrap(),
            _directory: directory,
        }
    }
}

/// The recovery point objective. If the whole cluster is lost, the backup must contain every write
/// that is older than this duration.
const LOSS_MAX: Duration = Duration::from_secs(10);

/// The message that a member logs once its backup is restorable.
const SNAPSHOT_UPLOADED: &str = "uploaded a full snapshot to the backup target";

const KEYS: usize = 50;

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Makes `member` write its backups to `target`.
fn backed_up_to(target: &TestTarget, member: Member) -> Member {
    member.with_flag("--backup-dir", &target.address)
}

/// Starts a single member, and waits until its backup is restorable.
fn start_member(target: &TestTarget) -> Member {
    let member = backed_up_to(target, Member::single()).started();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    member
}

fn verify(target: &TestTarget, flags: &[&str]) -> String {
    let arguments = [&["backup", "verify", &target.address], flags].concat();
    run_ok(".", &arguments)
}

fn put_request(number: usize) -> pb::PutRequest {
    requests::put(&format!("key{}", number % KEYS), number.to_string())
}

async fn put(member: &Member, number: usize) -> Result<i64, tonic::Status> {
    let response = member.kv().put(put_request(number)).await?;
    Ok(response.into_inner().header.unwrap().revision)
}

/// Returns the values of the keys that [`put_request`] writes, parsed as numbers and sorted.
async fn stored_numbers(member: &Member) -> Vec<usize> {
    let found = member.range(requests::range("key", "kez")).await;
    let values = found.kvs.into_iter().map(|kv| kv.value);
    let number = |value: bytes::Bytes| std::str::from_utf8(&value).ok()?.parse().ok();
    let mut parsed: Vec<_> = values.map(|it| number(it).unwrap()).collect();
    parsed.sort_unstable();
    parsed
}

/// The flags with which a restored member keeps its IDs and revisions.
pub(crate) const UNCHANGED: [&str; 2] =
    ["--keep-revisions", "--initial-cluster-token=etcd-cluster"];

/// Deletes a member's data directory and restores it from the backup, with its IDs and revisions.
/// Returns the command's stdout.
fn restore(target: &TestTarget, member: &Member, extra_flags: &[&str]) -> String {
    let _ = std::fs::remove_dir_all(&member.data_dir);
    let command = ["backup", "restore", &target.address];
    let command = [&command[..], &UNCHANGED, extra_flags].concat();
    restore_member(&command, std::slice::from_ref(member), 0).0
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

// The test blocks its own thread while it polls the backup, so the task that writes keys needs a
// separate worker thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn total_cluster_loss_loses_at_most_ten_seconds_of_writes() {
    let target = &TestTarget::new();
    let mut member = backed_up_to(target, Member::single()).started();
    let mut kv = member.kv();
    let writing = tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        loop {
            match kv.put(put_request(acknowledged.len())).await {
                Ok(_) => acknowledged.push(Instant::now()),
                Err(_) => return acknowledged,
            }
        }
    });
    member.wait_for_log(SNAPSHOT_UPLOADED);
    wait_until("every key was overwritten", async || {
        let newest = &faults::timelines(target)[0]["toRevision"];
        newest.as_u64() > Some(3 * KEYS as u64)
    })
    .await;
    let killed = Instant::now();
    member.kill();
    let acknowledged = writing.await.unwrap();
    std::fs::remove_dir_all(&member.data_dir).unwrap();

    let output = restore(target, &member, &[]);
    member.start();
    let found = stored_numbers(&member).await;
    let last = *found.last().unwrap();
    // Writes are numbered from 0, so the last acknowledged write is `acknowledged.len() - 1`.
    // `last` can be one higher: the write that was in flight when the member was killed may have
    // been committed without being acknowledged.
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

/// Creates a backup by running a member that performs 40 puts, restarts, compacts, and performs 50
/// more puts. Returns, in this order:
///
/// - The stopped member.
/// - The KV hash at revision 30.
/// - The last revision and its KV hash.
/// - The time of the restart. The revision at that time was 41.
async fn write_backup_history(target: &TestTarget) -> (Member, u32, (i64, u32), String) {
    let mut member = start_member(target);
    for number in 0..40 {
        put(&member, number).await.unwrap();
    }
    let middle_hash = member.hash_kv(30).await;
    member.terminate();
    let restart_time = Moment::now().to_string();

    member.start();
    member.kv().compact(physical_compaction(35)).await.unwrap();
    member.grant_lease(77).await;
    let mut last = 0;
    for number in 40..90 {
        last = put(&member, number).await.unwrap();
    }
    let end_hash = member.hash_kv(last).await;
    member.terminate();
    (member, middle_hash, (last, end_hash), restart_time)
}

#[tokio::test]
async fn restore_by_revision_or_time_reproduces_the_state() {
    let target = &TestTarget::new();
    let (mut member, middle_hash, (last, end_hash), restart_time) =
        write_backup_history(target).await;
    assert_eq!(
        objects(target, "image-").len(),
        1,
        "the backup continues after a restart without a new snapshot"
    );
    let verified = verify(target, &["--all"]);
    assert_contains(&verified, "is valid");
    assert_contains(&verified, &format!("revision {last} "));
    assert_contains(&verified, &format!("HashKV:   {end_hash} "));
    let listed = run_ok(".", &["backup", "list", &target.address, "-w", "json"]);
    assert_contains(&listed, &format!(r#""toRevision":{last}"#));

    let database = member.data_dir.join("member/snap/db");
    let output = restore(target, &member, &["--revision", "30"]);
    assert!(
        output.starts_with("Restored revision 30 as of "),
        "{output}"
    );
    let hashed = run_ok(".", &["hashkv", path_str(&database)]);
    assert_eq!(hashed, format!("{middle_hash}, 30, -1\n"));
    let output = restore(target, &member, &["--time", &restart_time]);
    assert!(
        output.starts_with("Restored revision 41 as of "),
        "{output}"
    );

    restore(target, &member, &[]);
    member.start();
    assert_eq!(member.hash_kv(last).await, end_hash);
    let mut lease = member.lease();
    let leases = lease.lease_leases(pb::LeaseLeasesRequest {}).await;
    assert_eq!(leases.unwrap().into_inner().leases[0].id, 77);
    // The restored member has the same member and cluster IDs as before, but a new Raft log. It
    // must upload a new snapshot instead of continuing the backup of the old log.
    member.wait_for_log(SNAPSHOT_UPLOADED);
    let after = put(&member, 90).await.unwrap();
    member.terminate();
    let output = restore(target, &member, &[]);
    assert!(
        output.starts_with(&format!("Restored revision {after} ")),
        "{output}"
    );
}

#[tokio::test]
async fn idle_restart_resumes_the_existing_backup() {
    let target = &TestTarget::new();
    let mut member = start_member(target);
    member.terminate();
    member.start();
    member.wait_for_log("resumed continuous backup");
}

#[tokio::test]
async fn corrupt_or_missing_objects_fail_the_restore_cleanly() {
    let target = &TestTarget::new();
    let (member, ..) = write_backup_history(target).await;
    let data = member.data_dir.with_file_name("restored");
    let restore_error = |extra_flags: &[&str]| {
        let command = ["backup", "restore", &target.address];
        let arguments = [&command[..], &["--data-dir", path_str(&data)], extra_flags].concat();
        let output = run_failing(".", &arguments, 1);
        assert!(!data.exists(), "{output}");
        output
    };
    let name = |path: &Path| path.file_name().unwrap().to_str().unwrap().to_owned();
    let segments = objects(target, "log-");
    assert!(segments.len() >= 2, "{segments:?}");

    let original = std::fs::read(&segments[0]).unwrap();
    std::fs::write(&segments[0], &original[..original.len() / 2]).unwrap();
    let output = restore_error(&[]);
    assert_contains(&output, &name(&segments[0]));
    assert_contains(&output, "is damaged");
    std::fs::remove_file(&segments[0]).unwrap();
    let output = restore_error(&[]);
    assert_contains(
        &output,
        "is missing, so the later entries cannot be applied",
    );
    std::fs::write(&segments[0], &original).unwrap();
    assert!(restore_error(&["--revision", "1000"]).contains("which ends at revision"));
    let snapshot = &objects(target, "image-")[0];
    let mut content = std::fs::read(snapshot).unwrap();
    content[5000] ^= 1;
    std::fs::write(snapshot, content).unwrap();
    let output = restore_error(&[]);
    assert_contains(&output, &name(snapshot));
    assert_contains(&output, "is damaged");
    let empty = TempDir::new().unwrap();
    let output = run_failing(".", &["backup", "list", path_str(empty.path())], 1);
    assert_contains(&output, "no backups found in");
}

#[tokio::test]
async fn new_leader_continues_the_backup() {
    let target = &TestTarget::new();
    let mut members = Cluster::temporary(3)
        .map(|member| backed_up_to(target, member))
        .started();
    let first = members.leader().await;
    members[first].wait_for_log(SNAPSHOT_UPLOADED);
    for number in 0..KEYS {
        put(&members[first], number).await.unwrap();
    }
    let has_segment = async || !objects(target, "log-").is_empty();
    wait_until("a segment is uploaded", has_segment).await;
    members.remove(first).kill();
    let mut last = 0;
    for number in KEYS..2 * KEYS {
        let write = async || put(&members[0], number).await.ok();
        last = retry::wait_for("there is a leader", write).await;
    }
    let status = members[0].status().await;
    let new_leader = usize::from(status.header.unwrap().member_id != status.leader);
    members[new_leader].wait_for_log("resumed continuous backup");
    let last_revision = format!(r#""toRevision":{last}"#);
    let list = ["backup", "list", &target.address, "-w", "json"];
    let is_complete = async || run_ok(".", &list).contains(&last_revision);
    wait_until("every write is backed up", is_complete).await;
    let verified = verify(target, &[]);
    assert_contains(&verified, &format!("revision {last} "));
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
    std::fs::write(&target.root, "not a directory").unwrap();
    let mut member = backed_up_to(target, Member::single()).started();
    member.wait_for_log("cannot write to the backup target; retrying");
    for number in 0..KEYS {
        put(&member, number).await.unwrap();
    }
    std::fs::remove_file(&target.root).unwrap();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    member.wait_for_log("backup uploads are succeeding again");
    member.terminate();
    let verified = verify(target, &[]);
    assert_contains(&verified, "50 keys");
}
