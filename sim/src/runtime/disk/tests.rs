//! Tests of the simulated disk's durability guarantees and injected faults.

use std::collections::BTreeSet;

use quorate_core::primitives::disk::{Disk as _, DiskErrorKind, DiskFile as _};

use super::*;
use crate::runtime::random::Purpose;

fn disk(seed: u64) -> SimDisk {
    SimDisk::new(Stream::new(seed, Purpose::Disk, 1), DiskFaults::default())
}

/// Creates a disk with a durable file `f` that holds 2048 copies of `byte`.
fn disk_with_file(seed: u64, byte: u8) -> SimDisk {
    let mut disk = disk(seed);
    disk.create("f", 2048).unwrap();
    write_and_sync(&mut disk, "f", 0, &[byte; 2048]);
    disk.sync_directory("").unwrap();
    disk
}

const WAL: &str = "member/wal/log";

/// Creates a disk with a durable WAL segment that holds 2048 copies of the byte 1.
fn disk_with_wal(seed: u64) -> SimDisk {
    let mut disk = disk(seed);
    disk.make_directory("member/wal").unwrap();
    for directory in ["", "member"] {
        disk.sync_directory(directory).unwrap();
    }
    disk.create(WAL, 2048).unwrap();
    write_and_sync(&mut disk, WAL, 0, &[1; 2048]);
    disk.sync_directory("member/wal").unwrap();
    disk
}

fn content(disk: &mut SimDisk, path: &str) -> Option<Vec<u8>> {
    Some(disk.open(path).ok()?.read().unwrap().to_vec())
}

fn write_and_sync(disk: &mut SimDisk, path: &str, offset: u64, bytes: &[u8]) {
    let mut file = disk.open(path).unwrap();
    file.write_at(offset, bytes).unwrap();
    file.sync().unwrap();
}

#[test]
fn synced_data_survives_power_loss() {
    for seed in 0..100 {
        let mut disk = disk_with_file(seed, 7).lose_power();
        assert_eq!(content(&mut disk, "f"), Some(vec![7; 2048]));
    }
}

#[test]
fn unsynced_sectors_survive_independently() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..2000 {
        let mut disk = disk_with_file(seed, 1);
        disk.open("f").unwrap().write_at(0, &[2; 2048]).unwrap();
        let mut disk = disk.lose_power();
        let after = content(&mut disk, "f").unwrap();
        let sectors: Vec<u8> = after.chunks(SECTOR_BYTES).map(|sector| sector[0]).collect();
        for (sector, first) in after.chunks(SECTOR_BYTES).zip(&sectors) {
            assert!(sector.iter().all(|byte| byte == first), "a sector was torn");
        }
        outcomes.insert(sectors);
    }
    assert_eq!(
        outcomes.len(),
        16,
        "all 16 combinations of old and new contents in four sectors must occur"
    );
}

#[test]
fn sectors_are_torn_when_enabled() {
    let mut torn = 0;
    for seed in 0..200 {
        let mut disk = disk_with_file(seed, 1);
        disk.set_torn(300_000);
        disk.open("f").unwrap().write_at(0, &[2; 2048]).unwrap();
        let after = content(&mut disk.lose_power(), "f").unwrap();
        let is_torn = |sector: &&[u8]| sector.iter().any(|byte| *byte != sector[0]);
        torn += after.chunks(SECTOR_BYTES).filter(is_torn).count();
    }
    assert!(torn > 0);
}

#[test]
fn process_crash_keeps_unsynced_writes() {
    let mut before = disk_with_file(1, 1);
    let mut file = before.open("f").unwrap();
    file.write_at(100, &[9; 10]).unwrap();
    let mut after = before.crash();
    assert_eq!(content(&mut after, "f").unwrap()[100..110], [9; 10]);
    assert!(file.write_at(0, &[3]).is_err(), "the process has crashed");
    assert!(before.create("g", 0).is_err());
    assert_eq!(content(&mut after, "f").unwrap()[0], 1);
}

#[test]
fn rename_is_durable_only_after_directory_sync() {
    let (mut kept, mut lost) = (0, 0);
    for seed in 0..100 {
        let mut disk = disk_with_file(seed, 1);
        disk.rename("f", "g").unwrap();
        let mut disk = disk.lose_power();
        match (content(&mut disk, "f"), content(&mut disk, "g")) {
            (Some(_), None) => lost += 1,
            (None, Some(_)) => kept += 1,
            both => panic!("a rename is atomic: {both:?}"),
        }
    }
    assert!(kept > 0 && lost > 0);
    let mut disk = disk_with_file(1, 1);
    disk.rename("f", "g").unwrap();
    disk.sync_directory("").unwrap();
    assert!(content(&mut disk.lose_power(), "g").is_some());
}

#[test]
fn synced_file_can_vanish_without_directory_sync() {
    let gone = (0..100).filter(|&seed| {
        let mut disk = disk(seed);
        disk.create("f", 8).unwrap().sync().unwrap();
        content(&mut disk.lose_power(), "f").is_none()
    });
    assert!(gone.count() > 0);
}

#[test]
fn cross_directory_rename_needs_both_synced() {
    let mut disk = disk(1);
    disk.make_directory("a/b").unwrap();
    disk.create("a/b/f", 8).unwrap().sync().unwrap();
    for directory in ["", "a", "a/b"] {
        disk.sync_directory(directory).unwrap();
    }
    disk.rename("a/b/f", "f").unwrap();
    disk.sync_directory("").unwrap();
    assert_eq!(content(&mut disk.durable_copy(), "f"), None);
    disk.sync_directory("a/b").unwrap();
    assert!(content(&mut disk.durable_copy(), "f").is_some());
    assert_eq!(disk.list("a/b").unwrap(), Vec::<String>::new());
}

#[test]
fn retried_sync_succeeds_but_can_lose_data() {
    let mut lost = 0;
    for seed in 0..50 {
        let mut disk = disk_with_file(seed, 1);
        let mut file = disk.open("f").unwrap();
        file.write_at(0, &[2; 2048]).unwrap();
        disk.fail_next_sync();
        assert!(file.sync().is_err());
        let cached = content(&mut disk, "f").unwrap();
        assert_eq!(cached, [2; 2048], "the page cache still holds the write");
        file.sync().unwrap();
        lost += usize::from(content(&mut disk.lose_power(), "f").unwrap() != [2; 2048]);
    }
    assert!(lost > 0);
}

#[test]
fn failed_directory_sync_leaves_a_new_name_unsynced() {
    let mut lost = 0;
    for seed in 0..50 {
        let mut disk = disk_with_file(seed, 1);
        disk.fail_next_directory_sync();
        disk.create("g", 0).unwrap().sync().unwrap();
        assert!(disk.sync_directory("").is_err());
        lost += usize::from(content(&mut disk.lose_power(), "g").is_none());
    }
    assert!(lost > 0);
}

#[test]
fn crash_point_fails_its_operation_and_all_later_ones() {
    let mut disk = disk_with_file(3, 1);
    disk.set_crash_point(1);
    let mut file = disk.open("f").unwrap();
    file.write_at(0, &[2; 8]).unwrap();
    assert!(!disk.is_powered_off());
    assert!(file.write_at(0, &[3; 2048]).is_err());
    assert!(disk.is_powered_off());
    assert!(file.sync().is_err() && file.read().is_err() && disk.list("").is_err());
    let mut disk = disk.lose_power();
    assert!(!disk.is_powered_off());
    assert_eq!(content(&mut disk, "f").unwrap().len(), 2048);
}

#[test]
fn power_loss_during_a_sync_does_not_tear_the_sector_at_the_old_end_of_a_file() {
    for seed in 0..200 {
        let mut disk = disk(seed);
        let mut file = disk.create("f", 700).unwrap();
        file.sync().unwrap();
        disk.sync_directory("").unwrap();
        file.write_at(0, &[1; 2048]).unwrap();
        disk.set_crash_point(0);
        assert!(file.sync().is_err());
        let found = content(&mut disk.lose_power(), "f").unwrap();
        assert!(
            found.chunks(512).all(|it| it.first() == it.last()),
            "{seed}"
        );
    }
}

#[test]
fn full_disk_rejects_growth_but_allows_overwrites() {
    let mut disk = disk_with_file(1, 1);
    disk.set_capacity(Some(2048));
    let mut file = disk.open("f").unwrap();
    file.write_at(0, &[5; 2048]).unwrap();
    let error = file.write_at(2047, &[5; 2]).unwrap_err();
    assert_eq!(error.kind, DiskErrorKind::Full);
    assert_eq!(disk.create("g", 1).unwrap_err().kind, DiskErrorKind::Full);
    assert_eq!(disk.counts().full, 2);
}

#[test]
fn truncate_then_extend_syncs_the_zeros() {
    for seed in 0..50 {
        let mut disk = disk_with_file(seed, 1);
        let mut file = disk.open("f").unwrap();
        file.truncate(0).unwrap();
        file.truncate(2048).unwrap();
        assert_eq!(content(&mut disk, "f").unwrap(), [0; 2048]);
        file.sync().unwrap();
        assert_eq!(content(&mut disk.lose_power(), "f").unwrap(), [0; 2048]);
    }
}

#[test]
fn durable_copy_holds_synced_data_and_is_independent() {
    let mut disk = disk_with_file(1, 1);
    disk.open("f").unwrap().write_at(0, &[2; 2048]).unwrap();
    let mut copy = disk.durable_copy();
    assert_eq!(content(&mut copy, "f").unwrap(), [1; 2048]);
    copy.open("f").unwrap().write_at(0, &[3; 2048]).unwrap();
    assert_eq!(content(&mut disk, "f").unwrap(), [2; 2048]);
}

#[test]
fn bit_rot_persists_until_repair_and_spares_the_durable_copy() {
    for seed in 0..50 {
        let mut disk = disk_with_file(seed, 7);
        write_and_sync(&mut disk, "f", 1536, &[7; 512]);
        let description = disk.rot(|path| path == "f").unwrap();
        assert!(description.starts_with("f sector "));
        assert_eq!(disk.rot(|path| path == "g"), None);
        let rotted = content(&mut disk, "f").unwrap();
        assert_ne!(rotted, vec![7; 2048]);
        assert_eq!(
            content(&mut disk, "f"),
            Some(rotted.clone()),
            "a second read must return the same corrupted bytes"
        );
        assert_eq!(content(&mut disk.durable_copy(), "f"), Some(vec![7; 2048]));
        let mut disk = disk.lose_power();
        assert_eq!(
            content(&mut disk, "f"),
            Some(rotted),
            "the corruption must survive a power loss"
        );
        assert!(disk.is_corrupted());
        disk.repair();
        assert_eq!(content(&mut disk, "f"), Some(vec![7; 2048]));
        assert!(!disk.is_corrupted());
    }
}

#[test]
fn lost_or_misdirected_write_shows_after_power_loss() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..100 {
        let mut disk = disk_with_file(seed, 1);
        if seed % 2 == 0 {
            disk.lose_next_write();
        } else {
            disk.misdirect_next_write();
        }
        write_and_sync(&mut disk, "f", 0, &[2; 512]);
        assert_eq!(content(&mut disk.durable_copy(), "f").unwrap()[0], 2);
        write_and_sync(&mut disk, "f", 1024, &[3; 512]);
        let cached = content(&mut disk, "f").unwrap();
        assert_eq!(cached[0], 2, "the page cache still holds the write");
        let mut disk = disk.lose_power();
        let after = content(&mut disk, "f").unwrap();
        let sectors: Vec<_> = after.chunks(SECTOR_BYTES).map(|it| it[0]).collect();
        outcomes.insert(sectors);
        disk.repair();
        let repaired = content(&mut disk, "f").unwrap();
        assert_eq!((repaired[0], repaired[512], repaired[1024]), (2, 1, 3));
    }
    assert!(outcomes.contains(&vec![1, 1, 3, 1]), "{outcomes:?}");
    assert!(outcomes.contains(&vec![1, 2, 3, 1]), "{outcomes:?}");
}

#[test]
fn last_wal_sync_is_exempt_from_corruption() {
    let mut disk = disk_with_wal(1);
    assert_eq!(disk.rot(|path| path == WAL), None);
    disk.lose_next_write();
    write_and_sync(&mut disk, WAL, 0, &[2; 512]);
    assert_eq!(disk.counts().lost, 1);
    assert!(disk.rot(|path| path == WAL).is_some());
    disk.repair();
    let mut disk = disk.lose_power();
    assert_eq!(content(&mut disk, WAL).unwrap()[0], 2);
}

#[test]
fn last_sync_of_other_files_can_lose_a_write() {
    let mut disk = disk_with_file(1, 1);
    disk.lose_next_write();
    write_and_sync(&mut disk, "f", 0, &[2; 512]);
    let mut disk = disk.lose_power();
    assert_eq!(content(&mut disk, "f").unwrap()[0], 1);
    assert!(disk.is_corrupted());
}

#[test]
fn partial_overwrite_does_not_clear_bit_rot() {
    let mut disk = disk_with_file(5, 7);
    write_and_sync(&mut disk, "f", 1536, &[7; 512]);
    disk.rot(|path| path == "f").unwrap();
    let rotted = content(&mut disk, "f").unwrap();
    let offset = rotted.iter().position(|byte| *byte != 7).unwrap();
    let nearby = offset / SECTOR_BYTES * SECTOR_BYTES + (offset + 100) % SECTOR_BYTES;
    write_and_sync(&mut disk, "f", nearby as u64, &[9]);
    assert!(disk.is_corrupted());
    disk.repair();
    let mut repaired = vec![7; 2048];
    repaired[nearby] = 9;
    assert_eq!(content(&mut disk, "f"), Some(repaired));
}
