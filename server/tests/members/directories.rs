//! Tests of `--data-dir` and `--wal-dir` with the kinds of paths that operators use in practice.
//! Mount points are tested separately, by `ci/processes/storage.sh`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use quorate_testkit::{Member, wait_until};

fn new_member(flags: &[&str]) -> Member {
    Member::single().with_args(flags)
}

fn path_in(root: &Path, relative: &str) -> String {
    format!("{}/{relative}", root.display())
}

async fn assert_write_survives_a_crash(member: &mut Member) {
    member.start();
    member.put("key", "").await;
    member.kill();
    member.start();
    assert!(member.has_key("key").await);
    member.terminate();
}

fn has_wal_file(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).unwrap();
    entries.any(|entry| entry.unwrap().path().extension() == Some("wal".as_ref()))
}

#[tokio::test]
async fn common_forms_of_directory_paths_work() {
    for (data, wal, resolved) in [
        ("data/", "wal//", "wal"),
        ("new/parents/data/.", "more/new/wal/.", "more/new/wal"),
        ("disk/../data", "./disk/../wal", "wal"),
        ("link/data", "link", "disk"),
        ("link", "disk", "disk"),
        ("data", "data/wal", "data/wal"),
        ("data", "data/member/wal", "data/member/wal"),
        ("disk/data", "disk", "disk"),
    ] {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir(root.join("disk")).unwrap();
        symlink("disk", root.join("link")).unwrap();
        let (data, wal) = (path_in(root, data), path_in(root, wal));
        let flags = ["--unsafe-no-fsync", "--data-dir", &data, "--wal-dir", &wal];
        assert_write_survives_a_crash(&mut new_member(&flags)).await;
        assert!(has_wal_file(&root.join(resolved)), "{wal}");
        assert!(root.join("link").is_symlink());
    }
}

#[tokio::test]
async fn relative_directories_start_at_the_working_directory() {
    let root = tempfile::tempdir().unwrap();
    let depth = std::env::current_dir().unwrap().components().count() - 1;
    let relative = PathBuf::from("../".repeat(depth)).join(root.path().strip_prefix("/").unwrap());
    let (data, wal) = (path_in(&relative, "data"), path_in(&relative, "wal"));
    assert_write_survives_a_crash(&mut new_member(&["--data-dir", &data, "--wal-dir", &wal])).await;
    assert!(has_wal_file(&root.path().join("wal")));
}

#[tokio::test]
async fn unrelated_files_are_preserved_and_the_parent_needs_only_search_permission() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let foreign = [
        "wal/backup.db",
        "wal/upload.tmp",
        "wal/lost+found/#12",
        "wal.tmp/notes",
        "data/lost+found/#12",
        "data/member/snap/lost+found/#12",
        "data/member/snap/tmp/notes",
        "data/member/snap/monday.snap.db",
    ];
    for path in foreign.map(|path| root.join(path)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "precious").unwrap();
    }
    let (data, wal) = (path_in(root, "data"), path_in(root, "wal"));
    fs::set_permissions(root, fs::Permissions::from_mode(0o100)).unwrap();
    assert_write_survives_a_crash(&mut new_member(&["--data-dir", &data, "--wal-dir", &wal])).await;
    fs::set_permissions(root, fs::Permissions::from_mode(0o700)).unwrap();
    for path in foreign {
        assert_eq!(fs::read(root.join(path)).unwrap(), b"precious", "{path}");
    }
}

#[test]
fn dangling_symlink_or_regular_file_is_rejected_and_not_modified() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    symlink("unmounted", root.join("link")).unwrap();
    fs::write(root.join("file"), "precious").unwrap();
    for flag in ["--data-dir", "--wal-dir"] {
        for (path, reason) in [
            ("link", "link is a symbolic link to unmounted"),
            ("link/below", "link is a symbolic link to unmounted"),
            ("file", "not a directory"),
        ] {
            let path = path_in(root, path);
            let log = new_member(&[flag, &path]).assert_start_fails("");
            assert!(log.to_lowercase().contains(reason), "{log}");
        }
    }
    assert_eq!(fs::read_dir(root).unwrap().count(), 2);
    assert_eq!(fs::read(root.join("file")).unwrap(), b"precious");
}

#[test]
fn two_members_cannot_share_a_wal_directory() {
    let wal = tempfile::tempdir().unwrap();
    let flags = ["--wal-dir", wal.path().to_str().unwrap()];
    let _first = new_member(&flags).started();
    new_member(&flags).assert_start_fails("each member needs its own");
}

#[test]
fn an_empty_wal_directory_does_not_hide_the_members_wal() {
    let mut member = Member::single().started();
    // Use SIGKILL, because a graceful shutdown writes a checkpoint. Without a checkpoint, only the
    // WAL shows that the member has run before.
    member.kill();
    let wal = tempfile::tempdir().unwrap();
    let mut member = member.with_flag("--wal-dir", wal.path().display());
    member.assert_start_fails("move the *.wal files to the --wal-dir");
    assert!(!has_wal_file(wal.path()));
}

#[test]
fn startup_removes_the_files_of_an_interrupted_checkpoint() {
    let mut member = Member::single().started();
    // Otherwise, the next start would write the first checkpoint under one of these names.
    member.wait_for_log("wrote a checkpoint");
    member.kill();
    let leftovers = ["snap/db.tmp", "snap/tmp.1", "wal/1.tmp"];
    let leftovers = leftovers.map(|name| member.data_dir.join("member").join(name));
    for path in &leftovers {
        fs::write(path, "half of it").unwrap();
    }
    member.start();
    assert!(!leftovers.iter().any(|path| path.exists()));
}

/// Starts a member whose last write is only in the WAL, which is in `target`, behind a link.
async fn with_linked_wal(target: &Path) -> Member {
    let member = Member::single();
    fs::create_dir_all(target).unwrap();
    fs::create_dir_all(member.data_dir.join("member")).unwrap();
    symlink(target, member.data_dir.join("member/wal")).unwrap();
    let member = member.started();
    member.defragment().await;
    member.put("last-write", "").await;
    member
}

fn has_saved_last_write(member: &Member) -> bool {
    let checkpoint = fs::read(member.data_dir.join("member/snap/db")).unwrap();
    String::from_utf8_lossy(&checkpoint).contains("last-write")
}

#[tokio::test]
async fn a_deleted_wal_directory_behind_a_link_is_created_again() {
    let root = tempfile::tempdir().unwrap();
    let target = root.path().join("wal");
    let mut member = with_linked_wal(&target).await;
    member.pause(true);
    fs::remove_dir_all(&target).unwrap();
    member.pause(false);
    wait_until("the repair", async || has_saved_last_write(&member)).await;
    member.terminate();
    member.start();
    assert!(member.has_key("last-write").await && has_wal_file(&target));
}

#[tokio::test]
async fn a_member_that_cannot_create_its_wal_directory_again_still_saves_its_data() {
    let root = tempfile::tempdir().unwrap();
    let parent = root.path().join("parent");
    let mut member = with_linked_wal(&parent.join("wal")).await;
    member.pause(true);
    fs::remove_dir_all(&parent).unwrap();
    fs::write(&parent, "").unwrap();
    member.pause(false);
    member.wait_for_log("this member stores no more writes");
    member.terminate();
    assert!(has_saved_last_write(&member));
}

#[tokio::test]
async fn a_wal_directory_that_is_emptied_for_a_restore_gets_no_new_segment() {
    for is_restore_complete in [false, true] {
        let wal = tempfile::tempdir().unwrap();
        let mut member = new_member(&["--wal-dir", wal.path().to_str().unwrap()]).started();
        member.defragment().await;
        member.pause(true);
        let files = || Vec::from_iter(fs::read_dir(&wal).unwrap().map(|it| it.unwrap().path()));
        files().iter().for_each(|it| fs::remove_file(it).unwrap());
        if is_restore_complete {
            let segment = wal.path().join("0000000000000007-0000000000000009.wal");
            fs::write(segment, "restored").unwrap();
        } else {
            fs::rename(&member.data_dir, member.data_dir.with_extension("old")).unwrap();
        }
        let restored = files();
        member.pause(false);
        member.wait_for_log("another program has replaced the WAL");
        member.terminate();
        assert_eq!(files(), restored);
    }
}
