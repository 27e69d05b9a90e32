//! Tests restoring into empty volumes, through symbolic links, and with non-canonical paths.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;

use crate::backup::save_snapshot;
use crate::{run_failing, run_ok};

const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Creates a directory that contains only `lost+found`, like the root of a new file system, and
/// returns its inode number.
fn volume(path: &Path) -> u64 {
    std::fs::create_dir_all(path.join("lost+found")).unwrap();
    path.metadata().unwrap().ino()
}

fn restore<'a>(file: &'a str, data: &'a str, wal: &'a str) -> [&'a str; 7] {
    [
        "snapshot",
        "restore",
        file,
        "--data-dir",
        data,
        "--wal-dir",
        wal,
    ]
}

#[tokio::test]
async fn restore_reuses_empty_volumes_for_any_path_spelling() {
    let (directory, _) = save_snapshot().await;
    // Each case lists the actual WAL directory, then the values of `--data-dir` and `--wal-dir`.
    for (number, (actual_wal, data_flag, wal_flag)) in [
        ("wal", "data", "wal"),
        ("wal", "./data/", "wal/"),
        ("wal", "data/.", "data/../wal"),
        ("wal", "link-to-data", "link-to-wal/"),
        ("data/member/wal", "data", ""),
        ("data/member/wal", "link-to-data", "data/member/wal/"),
        ("data/wal", "data", "data/wal"),
    ]
    .into_iter()
    .enumerate()
    {
        let root = directory.path().join(number.to_string());
        let (data, wal) = (root.join("data"), root.join(actual_wal));
        let inodes = [volume(&data), volume(&wal)];
        symlink(&data, root.join("link-to-data")).unwrap();
        symlink(&wal, root.join("link-to-wal")).unwrap();
        run_ok(&root, &restore("../backup.db", data_flag, wal_flag));
        assert!(data.join("member/snap/db").is_file() && wal.join(SEGMENT).is_file());
        assert_eq!(wal.read_dir().unwrap().count(), 2, "{wal_flag}");
        assert_eq!([&data, &wal].map(|it| it.metadata().unwrap().ino()), inodes);
    }
}

#[tokio::test]
async fn a_failed_restore_removes_only_what_it_created() {
    let (directory, _) = save_snapshot().await;
    let root = directory.path();
    let mut damaged = std::fs::read(root.join("backup.db")).unwrap();
    *damaged.last_mut().unwrap() ^= 1;
    std::fs::write(root.join("damaged.db"), damaged).unwrap();
    volume(&root.join("wal"));
    run_failing(root, &restore("damaged.db", "new/parents/data", "wal"), 1);
    assert!(!root.join("new").exists());
    assert_eq!(root.join("wal").read_dir().unwrap().count(), 1);
}
