//! Tests for receiving, installing and sending snapshots, including under power loss.

use super::*;
use crate::checkpoint::bolt::MemoryFile;
use crate::checkpoint::crash_disk::{CrashDisk, LOSSES, contents};
use crate::checkpoint::{load, write_database};

fn snapshot_bytes(index: u64) -> Vec<u8> {
    let (file, _) =
        write_database(MemoryFile::default(), &contents(index), std::iter::empty()).unwrap();
    file.0
}

/// Returns a disk with a durably installed snapshot at `index`.
fn disk_with(index: u64) -> CrashDisk {
    let disk = CrashDisk::default();
    receive(&disk, index).unwrap();
    disk
}

/// Receives and installs a snapshot at `index`, as a follower does when Raft accepts it.
fn receive(disk: &CrashDisk, index: u64) -> Result<(), DiskError> {
    let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(index), index)?;
    for part in snapshot_bytes(index).chunks(1000) {
        writer.write(part)?;
    }
    let (path, content) = writer.finish()?;
    let loaded = load(content.bytes().clone()).unwrap();
    Install::new(path, &loaded.contents).commit(&mut disk.clone())
}

fn installed_index(disk: &CrashDisk) -> u64 {
    let content = disk.content(DATABASE).unwrap();
    let loaded = load(content).unwrap();
    loaded.contents.consistent_index.0
}

/// Returns the names of snapshot files that are partial or not installed.
fn leftovers(disk: &CrashDisk) -> Vec<String> {
    let names = disk.list(DIRECTORY).unwrap();
    let is_transfer_file =
        |name: &String| name.starts_with(UNFINISHED_PREFIX) || name.ends_with(RECEIVED_SUFFIX);
    names.into_iter().filter(is_transfer_file).collect()
}

#[test]
fn install_is_atomic_under_power_loss() {
    let (mut old_count, mut new_count) = (0, 0);
    for operations in 0.. {
        let disk = disk_with(10);
        disk.cut_power_after(operations);
        let crashed = receive(&disk, 300).is_err();
        for loss in LOSSES {
            let mut disk = disk.after_power_loss(loss);
            recover_snapshots(&mut disk, Index(10)).unwrap();
            let index = installed_index(&disk);
            assert!(
                index == 300 || (crashed && index == 10),
                "step {operations}, {loss:?}: {index}"
            );
            *(if index == 300 {
                &mut new_count
            } else {
                &mut old_count
            }) += 1;
            let stray = leftovers(&disk);
            assert!(stray.is_empty(), "step {operations}, {loss:?}: {stray:?}");
            receive(&disk, 301).unwrap();
            assert_eq!(installed_index(&disk), 301);
        }
        if !crashed {
            break;
        }
    }
    assert!(
        old_count > 20 && new_count > 10,
        "{old_count} old and {new_count} new checkpoints"
    );
}

#[test]
fn abandoned_and_discarded_snapshots_are_removed() {
    let disk = disk_with(10);
    let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(20), 1).unwrap();
    writer.write(b"half of").unwrap();
    assert_eq!(writer.length(), 7);
    writer.abandon().unwrap();
    assert!(leftovers(&disk).is_empty());

    let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(20), 2).unwrap();
    writer.write(&snapshot_bytes(20)).unwrap();
    let (path, content) = writer.finish().unwrap();
    assert_eq!(leftovers(&disk).len(), 1);
    let install = Install::new(path, &load(content.bytes().clone()).unwrap().contents);
    assert_eq!(install.index(), Index(20));
    install.discard(&mut disk.clone()).unwrap();
    install.discard(&mut disk.clone()).unwrap();
    assert!(leftovers(&disk).is_empty());
    assert_eq!(installed_index(&disk), 10);
}

#[test]
fn concurrent_snapshots_do_not_interfere() {
    let disk = disk_with(10);
    let received = |index, number| {
        let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(index), number).unwrap();
        writer.write(&snapshot_bytes(index)).unwrap();
        let (path, content) = writer.finish().unwrap();
        Install::new(path, &load(content.bytes().clone()).unwrap().contents)
    };
    // While the first snapshot awaits installation, a second one is received, discarded and
    // received again.
    let first = received(20, 1);
    received(30, 2).discard(&mut disk.clone()).unwrap();
    let second = received(30, 3);
    first.commit(&mut disk.clone()).unwrap();
    assert_eq!(installed_index(&disk), 20);
    second.commit(&mut disk.clone()).unwrap();
    assert_eq!(installed_index(&disk), 30);
    assert!(leftovers(&disk).is_empty());
}

#[test]
fn startup_installs_a_snapshot_that_etcd_recorded_in_its_wal() {
    let received = format!("{DIRECTORY}/{:016x}.snap.db", 20);
    for (recorded, expected) in [(20, 20), (10, 10)] {
        let mut disk = disk_with(10);
        let mut file = disk.create(&received, 0).unwrap();
        file.write_at(0, &snapshot_bytes(20)).unwrap();
        recover_snapshots(&mut disk, Index(recorded)).unwrap();
        assert_eq!(installed_index(&disk), expected);
        assert!(leftovers(&disk).is_empty());
    }
}

#[test]
fn open_snapshot_returns_checkpoint_and_membership() {
    let disk = disk_with(10);
    let (sent, membership) = open_snapshot(&mut disk.clone(), Index(10), Term(2)).unwrap();
    assert_eq!(sent, snapshot_bytes(10));
    let text = String::from_utf8(membership.to_vec()).unwrap();
    assert!(text.contains("/0/members/1/raftAttributes"), "{text}");
    let (_, unknown) = open_snapshot(&mut disk.clone(), Index(11), Term(2)).unwrap();
    assert!(unknown.is_empty());
}
