//! Tests for receiving, installing and sending snapshots, including under power loss.

use super::*;
use crate::files::checkpoint::bolt::MemoryFile;
use crate::files::checkpoint::{load, write_database};
use crate::testing::{Loss, TestDisk, contents};

fn snapshot_bytes(index: u64) -> Vec<u8> {
    let (file, _) =
        write_database(MemoryFile::default(), &contents(index), std::iter::empty()).unwrap();
    file.0
}

/// Returns a disk with a durably installed snapshot at `index`.
fn disk_with(index: u64) -> TestDisk {
    let disk = TestDisk::with_directory(PARENT);
    receive(&disk, index).unwrap();
    disk
}

/// Receives a snapshot at Raft index `index`, without installing it. `number` identifies the
/// transfer.
fn download(disk: &TestDisk, index: u64, number: u64) -> Result<Install, DiskError> {
    let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(index), number)?;
    for part in snapshot_bytes(index).chunks(1000) {
        writer.write(part)?;
    }
    let (path, content) = writer.finish()?;
    let loaded = load(content.bytes().clone()).unwrap();
    Ok(Install::new(path, &loaded.contents))
}

/// Receives and installs a snapshot at `index`, as a follower does when Raft accepts it.
fn receive(disk: &TestDisk, index: u64) -> Result<(), DiskError> {
    download(disk, index, index)?.commit(&mut disk.clone())
}

fn installed_index(disk: &TestDisk) -> u64 {
    let loaded = load(disk.bytes(DATABASE).into()).unwrap();
    loaded.contents.consistent_index.0
}

/// Returns the names of leftover snapshot files: those that were only partly received, and those
/// that were received but not installed.
fn leftovers(disk: &TestDisk) -> Vec<String> {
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
        disk.fail_from(Some(disk.operations() + operations));
        let crashed = receive(&disk, 300).is_err();
        for loss in Loss::ALL {
            let mut disk = disk.after_loss(loss);
            recover_snapshots(&mut disk, Index(10)).unwrap();
            let index = installed_index(&disk);
            assert!(
                index == 300 || (crashed && index == 10),
                "step {operations}, {loss:?}: {index}"
            );
            old_count += usize::from(index == 10);
            new_count += usize::from(index == 300);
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

    let install = download(&disk, 20, 2).unwrap();
    assert_eq!(leftovers(&disk).len(), 1);
    assert_eq!(install.index(), Index(20));
    install.discard(&mut disk.clone()).unwrap();
    install.discard(&mut disk.clone()).unwrap();
    assert!(leftovers(&disk).is_empty());
    assert_eq!(installed_index(&disk), 10);
}

#[test]
fn concurrent_snapshots_do_not_interfere() {
    let disk = disk_with(10);
    let received = |index, number| download(&disk, index, number).unwrap();
    // While the snapshot at index 20 awaits installation, a snapshot at index 30 is received,
    // discarded and received again. Each transfer has its own file, so both snapshots can be
    // installed.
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
        disk.put(&received, &snapshot_bytes(20));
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
    let (_, without_snap) = open_snapshot(&mut disk.clone(), Index(11), Term(2)).unwrap();
    assert_eq!(without_snap, membership);
}
