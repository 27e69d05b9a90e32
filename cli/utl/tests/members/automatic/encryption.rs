//! Tests encrypted backups with real members: key rollouts with leader changes, wrong keys, changed
//! objects, and recovery with the standard `age` tool.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::{Cluster, Member, assert_contains, requests, retry, wait_until};

use super::faults::copy_directory;
use super::{SNAPSHOT_UPLOADED, TestTarget, backed_up_to, objects, path_str, restore, verify};
use crate::{quorateutl, restore_member, run_failing, run_ok};

/// The sample's keys. The old one is an X25519 key, and the new one is post-quantum.
const OLD: &str = "old-key.txt";
const NEW: &str = "new-key.txt";
const OLD_ID: &str = "tsu4nlje";
const NEW_ID: &str = "xs8e0q6a";

const ALLOW: &str = "--allow-unencrypted";

fn sample(name: &str) -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    tests.join("data/backup-format-2").join(name)
}

/// Writes a key file with these keys, and returns the flag that names it.
fn key_flag(target: &TestTarget, keys: &[&str]) -> String {
    let text = keys
        .iter()
        .map(|it| fs::read_to_string(sample(it)).unwrap());
    let path = target.scratch.path().join(keys.join("+"));
    fs::write(&path, text.collect::<String>()).unwrap();
    format!("--backup-key-file={}", path.display())
}

fn restart(member: &mut Member, flag: Option<&String>) {
    member.terminate();
    member
        .args
        .retain(|it| !it.starts_with("--backup-key-file"));
    member.args.extend(flag.cloned());
    member.start();
}

async fn transfer_leadership(members: &Cluster, to: usize) {
    let target_id = members[to].id().await;
    wait_until("leadership is transferred", async || {
        // Only the leader accepts the request.
        for member in members.iter() {
            let request = pb::MoveLeaderRequest { target_id };
            let _ = member.maintenance().move_leader(request).await;
        }
        members[to].status().await.leader == target_id
    })
    .await;
}

/// Returns the revision of a write, and the hash at that revision.
async fn write(member: &Member, value: &str) -> (i64, u32) {
    let put = async || member.try_put(&format!("key-{value}"), value).await.ok();
    let revision = retry::wait_for("there is a leader", put).await;
    (revision, member.hash_kv(revision).await)
}

async fn until_restorable(target: &TestTarget, flag: &str, (_, hash): (i64, u32)) {
    wait_until("the write is restored by default", async || {
        let output = quorateutl(".", &["backup", "verify", &target.address, flag]);
        String::from_utf8_lossy(&output.stdout).contains(&format!("HashKV:   {hash} "))
    })
    .await;
}

fn contents(target: &TestTarget) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| Some((path.clone(), fs::read(path).ok()?));
    let files = objects(target, "").into_iter().filter_map(read);
    // A marker is not encrypted, so it must have no content.
    let is_marker = |(path, content): &(PathBuf, Vec<u8>)| {
        path.parent().unwrap().ends_with("members") && content == b"\n"
    };
    files.filter(|it| !is_marker(it)).collect()
}

fn is_readable(target: &TestTarget, text: &str) -> bool {
    let has_text = |it: &Vec<u8>| it.windows(text.len()).any(|it| it == text.as_bytes());
    contents(target).values().any(has_text)
}

/// Returns the objects whose names start with `prefix` and contain `part`.
fn named(target: &TestTarget, prefix: &str, part: &str) -> Vec<PathBuf> {
    let mut found = objects(target, prefix);
    found.retain(|it| path_str(it).contains(part));
    found
}

/// Runs a restore that must fail and create nothing. Returns its error.
fn restore_error(target: &TestTarget, flags: &[&str]) -> String {
    let data = target.scratch.path().join("restored");
    let command = ["backup", "restore", &target.address, "--data-dir"];
    let error = run_failing(".", &[&command, &[path_str(&data)][..], flags].concat(), 1);
    assert!(!data.exists(), "{error}");
    error
}

fn copy_of_sample() -> TestTarget {
    let target = TestTarget::new();
    copy_directory(&sample("place"), &target.root);
    target
}

#[test]
fn the_stored_sample_restores_each_state_with_the_keys_of_its_time() {
    let target = &copy_of_sample();
    let [old, new, both] = [&[OLD][..], &[NEW], &[OLD, NEW]].map(|it| key_flag(target, it));
    // The expected hashes were reported by the member that wrote the sample.
    for (flags, hash) in [
        (&[ALLOW, "--revision=11"][..], "3183573307"),
        (&[&both, ALLOW, "--revision=6"], "250737840"),
        (&[&both, "--revision=16"], "3930703962"),
        (&[&both, "--all"], "2783783990"),
        (&[&both, ALLOW, "--all"], "2783783990"),
    ] {
        assert_contains(&verify(target, flags), &format!("HashKV:   {hash} "));
    }
    let listed = run_ok(".", &["backup", "list", &target.address, &both, ALLOW]);
    for key in [OLD_ID, NEW_ID, "unencrypted"] {
        assert_contains(&listed, key);
    }
    assert_contains(&restore_error(target, &[]), "the backup is encrypted");
    let outdated = restore_error(target, &[ALLOW]);
    assert_contains(&outdated, "add --backup-key-file, or use --revision 11");
    for (flag, missing) in [(&old, NEW_ID), (&new, OLD_ID)] {
        let error = restore_error(target, &[flag]);
        assert_contains(
            &error,
            &format!("lacks the key whose public key ends in {missing}"),
        );
    }
    let error = restore_error(target, &[&both, "--revision=6"]);
    assert_contains(&error, "older than the backup");
}

#[test]
fn changed_swapped_deleted_and_unencrypted_objects_are_noticed() {
    let target = &copy_of_sample();
    let key = key_flag(target, &[NEW, OLD]);
    let [snapshot, segment] = ["image-", "log-"].map(|it| named(target, it, NEW_ID).pop().unwrap());
    let head = named(target, "2", NEW_ID).pop().unwrap();
    let original = contents(target);
    let first = |prefix, part| original[&named(target, prefix, part)[0]].clone();
    let mut changed = original[&snapshot].clone();
    changed[5000] ^= 1;
    for (path, content) in [
        (&snapshot, changed),
        (&snapshot, first("image-", OLD_ID)),
        (&snapshot, first("image-", "Z.db")),
        (&segment, first("log-", OLD_ID)),
        (&segment, first("log-", "Z.pb")),
        (&head, first("2", OLD_ID)),
    ] {
        fs::write(path, content).unwrap();
        let error = restore_error(target, &[&key, ALLOW]);
        assert_contains(&error, path.file_name().unwrap().to_str().unwrap());
        assert_contains(&error, "someone without the key has changed or replaced it");
        fs::write(path, &original[path]).unwrap();
    }

    fs::remove_file(&segment).unwrap();
    assert_contains(&restore_error(target, &[&key]), "the backup is truncated");
    fs::write(&segment, &original[&segment]).unwrap();

    let later = "log-0000000000000099-0000000000000099-r99-20990101T000000.000Z.pb";
    fs::write(segment.with_file_name(later), first("log-", "Z.pb")).unwrap();
    let error = restore_error(target, &[&key]);
    assert_contains(&error, "unencrypted objects continue until 2099");
    let error = run_failing(".", &["backup", "verify", &target.address, &key], 1);
    assert_contains(&error, "unencrypted objects continue until 2099");
    assert_contains(&verify(target, &[&key, "--revision=31"]), "2783783990");

    let warnings = |flags: &[&str]| {
        let command = ["backup", "verify", &target.address, &key];
        String::from_utf8(quorateutl(".", &[&command, flags].concat()).stderr).unwrap()
    };
    let expected = "the restored state is not authenticated";
    assert_contains(&warnings(&[ALLOW, "--revision=6"]), expected);
    for head in named(target, "2", ".age-") {
        fs::remove_file(head).unwrap();
    }
    assert_contains(&warnings(&[]), "its latest writes may be missing");
    for object in named(target, "", ".age-") {
        fs::remove_file(object).unwrap();
    }
    assert_contains(&restore_error(target, &[&key]), "no encrypted backups");
}

#[tokio::test]
async fn nothing_is_readable_and_a_member_without_the_key_changes_nothing() {
    let target = &TestTarget::new();
    let key = key_flag(target, &[OLD]);
    let mut member = backed_up_to(target, Member::single());
    member.args.push(key.clone());
    member.start();
    member.wait_for_log(SNAPSHOT_UPLOADED);
    let user = requests::user_add("secret-user");
    member.auth().user_add(user).await.unwrap();
    write(&member, "secret").await;
    // The new key's first snapshot holds the same data as the log.
    let both = key_flag(target, &[NEW, OLD]);
    restart(&mut member, Some(&both));
    member.wait_for_log(SNAPSHOT_UPLOADED);
    member.terminate();
    let before = contents(target);
    assert!(!is_readable(target, "secret"));
    assert!(before.values().all(|it| it.starts_with(b"age-encryption")));

    for (flag, error) in [(None, "is encrypted"), (Some(&key), "lacks the key")] {
        member
            .args
            .retain(|it| !it.starts_with("--backup-key-file"));
        member.args.extend(flag.cloned());
        member.start();
        write(&member, error).await;
        member.wait_for_log(error);
        member.terminate();
        assert!(contents(target) == before, "{error}");
    }

    restore(target, &member, &[&both]);
    member.start();
    assert_eq!(member.get("key-secret").await.unwrap(), "secret");
}

#[tokio::test]
async fn rolling_out_a_key_and_then_its_successor_loses_no_revision() {
    let target = &TestTarget::new();
    let [old, both] = [&[OLD][..], &[NEW, OLD]].map(|it| key_flag(target, it));
    let mut members = Cluster::temporary(3)
        .map(|member| backed_up_to(target, member))
        .started();
    let first = members.leader().await;
    members[first].wait_for_log(SNAPSHOT_UPLOADED);
    let [a, b, c] = [1, 2, 0].map(|it| (first + it) % 3);
    let mut states = vec![write(&members[first], "public").await];
    for (flag, error) in [(&old, "is encrypted"), (&both, "lacks the key")] {
        restart(&mut members[a], Some(flag));
        transfer_leadership(&members, a).await;
        members[a].wait_for_log(SNAPSHOT_UPLOADED);
        states.push(write(&members[a], "secret").await);

        // The next leader lacks the key, so its successor must upload its writes.
        transfer_leadership(&members, b).await;
        members[b].wait_for_log(error);
        states.push(write(&members[b], "secret").await);
        for index in [b, c] {
            restart(&mut members[index], Some(flag));
            transfer_leadership(&members, index).await;
            states.push(write(&members[index], "secret").await);
        }
        until_restorable(target, flag, *states.last().unwrap()).await;
    }
    members.kill();
    assert!(!is_readable(target, "secret"));
    verify(target, &[&both, ALLOW, "--all"]);
    for (number, (revision, hash)) in states.into_iter().enumerate() {
        let revision = format!("--revision={revision}");
        let flags = [&*both, &revision, ALLOW];
        let verified = verify(target, &flags[..if number == 0 { 3 } else { 2 }]);
        assert_contains(&verified, &format!("HashKV:   {hash} "));
    }
}

#[tokio::test]
async fn retention_deletes_unencrypted_objects_and_those_of_an_old_key() {
    let target = &TestTarget::new();
    let mut member = backed_up_to(target, Member::single());
    member.args.push("--backup-retention=1s".to_owned());
    member.start();
    for keys in [&[OLD][..], &[NEW, OLD]] {
        member.wait_for_log(SNAPSHOT_UPLOADED);
        write(&member, "public").await;
        restart(&mut member, Some(&key_flag(target, keys)));
    }
    let state = write(&member, "secret").await;
    wait_until("the old objects expire", async || {
        named(target, "", OLD_ID).is_empty() && !is_readable(target, "public")
    })
    .await;
    until_restorable(target, &key_flag(target, &[NEW]), state).await;
    assert!(!member.full_log().contains("history is lost"));
}

#[tokio::test]
#[ignore = "needs age and age-keygen"]
async fn the_age_tool_recovers_an_etcd_snapshot() {
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    for kind in [&[][..], &["-pq"]] {
        let target = &TestTarget::new();
        let paths = ["key.txt", "snapshot.db"].map(|it| target.scratch.path().join(it));
        let [key, snapshot] = paths.each_ref().map(|it| path_str(it));
        run("age-keygen", &[kind, &["-o", key]].concat());
        let mut member = Member::single().started();
        write(&member, "secret").await;
        member.terminate();
        let member = backed_up_to(target, member);
        let mut member = member
            .with_variable("QUORATE_BACKUP_KEY_FILE", key)
            .started();
        member.wait_for_log(SNAPSHOT_UPLOADED);
        member.terminate();

        let encrypted = &objects(target, "image-")[0];
        run(
            "age",
            &["-d", "-i", key, "-o", snapshot, path_str(encrypted)],
        );
        let mut restored = [Member::single()];
        restore_member(&["snapshot", "restore", snapshot], &restored, 0);
        restored[0].start();
        assert_eq!(restored[0].get("key-secret").await.unwrap(), "secret");
    }
}
