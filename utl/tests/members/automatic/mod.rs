//! Backups that members make by themselves, and what `quorateutl backup` makes of them.

mod faults;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_backup::Moment;
use quorate_proto::etcdserverpb as pb;
use tempfile::TempDir;

use crate::backup::{printed, refused};
use crate::cluster::{leader, start};
use crate::support::Member;

/// A place for backups: a folder, or a bucket on the S3 server that `ci/backup.sh` starts, which keeps objects as files.
struct Space {
    address: String,
    /// Where the objects are as files.
    folder: PathBuf,
    _directory: TempDir,
}

impl Space {
    fn new() -> Self {
        let Some(bucket) = std::env::var_os("QUORATE_TEST_BUCKET") else {
            let directory = TempDir::new().expect("a directory");
            let folder = directory.path().join("place");
            return Self {
                address: text(&folder).to_owned(),
                folder,
                _directory: directory,
            };
        };
        let directory = TempDir::new_in(&bucket).expect("a directory");
        let folder = directory.path().to_owned();
        let names = [Path::new(&bucket), &folder].map(|path| path.file_name().expect("a name"));
        let [bucket, prefix] = names.map(|name| name.to_str().expect("UTF-8"));
        Self {
            address: format!("s3://{bucket}/{prefix}"),
            folder,
            _directory: directory,
        }
    }
}

/// What may be lost with a whole cluster.
const LOSS_MAX: Duration = Duration::from_secs(10);

/// What a member logs when there is something to restore from.
const IMAGED: &str = "uploaded a full snapshot to the backup target";

const KEYS: usize = 50;

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn backed_up_to(place: &Space, members: Vec<Member>) -> Vec<Member> {
    let members = members.into_iter();
    let flags = ["--backup-dir", &place.address];
    members.map(|member| member.with(&flags)).collect()
}

async fn put(member: &Member, number: usize) -> Result<i64, tonic::Status> {
    let request = pb::PutRequest {
        key: format!("key{}", number % KEYS).into(),
        value: number.to_string().into(),
        ..pb::PutRequest::default()
    };
    let answer = member.kv().await.put(request).await?.into_inner();
    Ok(answer.header.expect("a header").revision)
}

async fn hash(member: &Member, revision: i64) -> u32 {
    let mut maintenance = member.maintenance().await;
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision }).await;
    hash.expect("it serves").into_inner().hash
}

/// The numbers that the keys hold, sorted.
async fn numbers(member: &Member) -> Vec<usize> {
    let request = pb::RangeRequest {
        key: "key".into(),
        range_end: "kez".into(),
        ..pb::RangeRequest::default()
    };
    let found = member.kv().await.range(request).await.expect("it serves");
    let values = found.into_inner().kvs.into_iter().map(|kv| kv.value);
    let number = |value: bytes::Bytes| std::str::from_utf8(&value).ok()?.parse().ok();
    let mut numbers: Vec<_> = values.map(|it| number(it).expect("a number")).collect();
    numbers.sort_unstable();
    numbers
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let mut looks = tokio::time::interval(Duration::from_millis(100));
    let looking = async {
        while !is_so() {
            looks.tick().await;
        }
    };
    let seen = tokio::time::timeout(Duration::from_secs(60), looking).await;
    seen.expect(what);
}

/// Restores the first data of a member that has lost its own.
fn restore(place: &Space, member: &Member, more: &[&str]) -> String {
    let data = member.data_dir();
    let _ = std::fs::remove_dir_all(&data);
    let cluster = format!("{}={}", member.name, member.peer_url);
    let mut arguments = vec![
        "backup",
        "restore",
        &place.address,
        "--data-dir",
        text(&data),
    ];
    arguments.extend(["--name", &member.name, "--initial-cluster", &cluster]);
    arguments.extend(["--initial-advertise-peer-urls", &member.peer_url]);
    arguments.extend(more);
    printed(Path::new("."), &arguments)
}

/// All objects of a place whose names begin so. One that is still written is none.
fn objects(place: &Space, prefix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![place.folder.clone()];
    while let Some(directory) = pending.pop() {
        // There is no folder before the first object.
        for entry in std::fs::read_dir(directory).into_iter().flatten() {
            let path = entry.expect("listed").path();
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

// Polling the backup blocks this thread, so the writer task needs its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_that_is_lost_whole_lacks_at_most_ten_seconds_of_writes() {
    let place = &Space::new();
    let mut members = backed_up_to(place, Member::cluster(1));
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
    member.wait_for_log(IMAGED);
    until("every key was overwritten", || {
        let newest = &faults::timelines(place)[0]["toRevision"];
        newest.as_u64() > Some(3 * KEYS as u64)
    })
    .await;
    let killed = Instant::now();
    member.kill();
    let acknowledged = writing.await.expect("it ends with the member");
    std::fs::remove_dir_all(member.data_dir()).expect("it was there");

    let words = restore(place, &member, &[]);
    member.start();
    let found = numbers(&member).await;
    let last = *found.last().expect("there are keys");
    // The last write may have been made although it was not acknowledged.
    assert!(last <= acknowledged.len(), "{last} never was");
    assert!(last > 2 * KEYS, "{words}");
    let expected: Vec<_> = (last + 1 - KEYS..=last).collect();
    assert_eq!(
        found, expected,
        "all writes up to the last one, and no other"
    );
    if let Some(first_lost) = acknowledged.get(last + 1) {
        let lost = killed.saturating_duration_since(*first_lost);
        assert!(lost < LOSS_MAX, "{lost:?} are lost");
    }
}

/// The backup of a member that wrote 40 keys, was started again, compacted, and wrote more; with the hashes of the
/// revisions 30 and of the last one, and a moment in between at which 41 was the last.
async fn written(place: &Space) -> (Member, u32, (i64, u32), String) {
    let mut member = backed_up_to(place, Member::cluster(1)).remove(0);
    member.start();
    member.wait_for_log(IMAGED);
    for number in 0..40 {
        put(&member, number).await.expect("it serves");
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
    kv.compact(compaction).await.expect("it serves");
    let mut lease = member.lease().await;
    let grant = pb::LeaseGrantRequest { ttl: 5000, id: 77 };
    lease.lease_grant(grant).await.expect("it serves");
    let mut last = 0;
    for number in 40..90 {
        last = put(&member, number).await.expect("it serves");
    }
    let end = hash(&member, last).await;
    assert!(member.terminate().success());
    (member, middle, (last, end), between)
}

#[tokio::test]
async fn every_revision_and_moment_comes_back_as_it_was() {
    let place = &Space::new();
    let (mut member, middle, (last, end), between) = written(place).await;
    assert_eq!(
        objects(place, "image-").len(),
        1,
        "the backup went on after the restart"
    );
    let here = Path::new(".");
    let verified = printed(here, &["backup", "verify", &place.address, "--all"]);
    assert!(verified.contains("is valid"), "{verified}");
    assert!(
        verified.contains(&format!("revision {last} ")),
        "{verified}"
    );
    assert!(
        verified.contains(&format!("HashKV:   {end} ")),
        "{verified}"
    );
    let listed = printed(here, &["backup", "list", &place.address, "-w", "json"]);
    assert!(
        listed.contains(&format!(r#""toRevision":{last}"#)),
        "{listed}"
    );

    let image = member.data_dir().join("member/snap/db");
    let words = restore(place, &member, &["--revision", "30"]);
    assert!(words.starts_with("Restored revision 30 as of "), "{words}");
    let hashed = printed(here, &["hashkv", text(&image)]);
    assert_eq!(hashed, format!("{middle}, 30, -1\n"));
    let words = restore(place, &member, &["--time", &between]);
    assert!(words.starts_with("Restored revision 41 as of "), "{words}");

    restore(place, &member, &[]);
    member.start();
    assert_eq!(hash(&member, last).await, end);
    let mut lease = member.lease().await;
    let leases = lease.lease_leases(pb::LeaseLeasesRequest {}).await;
    assert_eq!(leases.expect("it serves").into_inner().leases[0].id, 77);
    // It has the ids of the lost one, and its log begins anew: that must not be taken for the old log.
    member.wait_for_log(IMAGED);
    let after = put(&member, 90).await.expect("it serves");
    assert!(member.terminate().success());
    let words = restore(place, &member, &[]);
    assert!(
        words.starts_with(&format!("Restored revision {after} ")),
        "{words}"
    );
}

#[tokio::test]
async fn a_restart_without_a_write_takes_no_new_image() {
    let place = &Space::new();
    let mut member = backed_up_to(place, Member::cluster(1)).remove(0);
    member.start();
    member.wait_for_log(IMAGED);
    assert!(member.terminate().success());
    member.start();
    member.wait_for_log("resumed continuous backup");
}

#[tokio::test]
async fn damage_and_gaps_are_told_by_name_and_nothing_is_made() {
    let place = &Space::new();
    let (member, ..) = written(place).await;
    let data = member.data_dir().with_file_name("restored");
    let here = Path::new(".");
    let refusal = |more: &[&str]| {
        let arguments = [
            "backup",
            "restore",
            &place.address,
            "--data-dir",
            text(&data),
        ];
        let words = refused(here, &[&arguments, more].concat(), 1);
        assert!(!data.exists(), "{words}");
        words
    };
    let name = |path: &Path| {
        path.file_name()
            .expect("a file")
            .to_str()
            .expect("UTF-8")
            .to_owned()
    };
    let segments = objects(place, "log-");
    assert!(segments.len() >= 2, "{segments:?}");

    let whole = std::fs::read(&segments[0]).expect("it is there");
    std::fs::write(&segments[0], &whole[..whole.len() / 2]).expect("room");
    let words = refusal(&[]);
    assert!(
        words.contains(&name(&segments[0])) && words.contains("is damaged"),
        "{words}"
    );
    std::fs::remove_file(&segments[0]).expect("it is there");
    let words = refusal(&[]);
    assert!(
        words.contains("is missing, so the later entries cannot be applied"),
        "{words}"
    );
    std::fs::write(&segments[0], &whole).expect("room");
    assert!(refusal(&["--revision", "1000"]).contains("which ends at revision"));
    let image = &objects(place, "image-")[0];
    let mut content = std::fs::read(image).expect("it is there");
    content[5000] ^= 1;
    std::fs::write(image, content).expect("room");
    let words = refusal(&[]);
    assert!(
        words.contains(&name(image)) && words.contains("is damaged"),
        "{words}"
    );
    let nothing = TempDir::new().expect("a directory");
    let words = refused(here, &["backup", "list", text(nothing.path())], 1);
    assert!(words.contains("no backups found in"), "{words}");
}

#[tokio::test]
async fn the_next_leader_goes_on_with_the_backup() {
    let place = &Space::new();
    let mut members = backed_up_to(place, Member::cluster(3));
    start(&mut members);
    let first = leader(&members).await;
    members[first].wait_for_log(IMAGED);
    for number in 0..KEYS {
        put(&members[first], number).await.expect("it leads");
    }
    until("the log follows", || !objects(place, "log-").is_empty()).await;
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
    let status = status.expect("it serves").into_inner();
    let leads = usize::from(status.header.expect("a header").member_id != status.leader);
    members[leads].wait_for_log("resumed continuous backup");
    let end = format!(r#""toRevision":{last}"#);
    let list = ["backup", "list", &place.address, "-w", "json"];
    until("all is backed up", || {
        printed(Path::new("."), &list).contains(&end)
    })
    .await;
    let verified = printed(Path::new("."), &["backup", "verify", &place.address]);
    assert!(
        verified.contains(&format!("revision {last} ")),
        "{verified}"
    );
    assert_eq!(objects(place, "image-").len(), 1, "one log, one image");
}

#[tokio::test]
async fn a_place_that_refuses_costs_the_member_nothing_and_is_told() {
    let place = &Space::new();
    let _ = std::fs::remove_dir(&place.folder);
    std::fs::write(&place.folder, "a file is no folder").expect("room");
    let mut member = backed_up_to(place, Member::cluster(1)).remove(0);
    member.start();
    member.wait_for_log("cannot write to the backup target; retrying");
    for number in 0..KEYS {
        put(&member, number).await.expect("it serves");
    }
    std::fs::remove_file(&place.folder).expect("it is there");
    member.wait_for_log(IMAGED);
    member.wait_for_log("backup uploads are succeeding again");
    assert!(member.terminate().success());
    let verified = printed(Path::new("."), &["backup", "verify", &place.address]);
    assert!(verified.contains("50 keys"), "{verified}");
}
