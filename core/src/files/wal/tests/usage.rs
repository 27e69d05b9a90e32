//! Tests of the WAL's public API in normal operation and with I/O errors.

use super::*;
use crate::testing::hex;

#[test]
fn new_wal_matches_etcd_byte_for_byte() {
    let (disk, _) = new_wal(4096);
    assert_eq!(
        hex(&disk.bytes(FIRST_SEGMENT)[..80]),
        "04000000000000840804100000000000\
         2000000000000000080110bb81c7fc051a1608cdd2918bd2b881cf8e0110b298eaf1948386fccd01\
         0e0000000000008208051094bbc7ed0e1a04080010000000"
    );
    assert_eq!(disk.list("member").unwrap(), ["wal"]);
}

#[test]
fn new_wal_survives_an_immediate_power_loss() {
    let (disk, _) = new_wal(4096);
    for seed in 0..20 {
        let disk = disk.power_loss(&mut Random(seed));
        // `Wal::create` leaves it to the caller to sync the directory that contains `member/`. This
        // test does not do so. A power loss can therefore remove all of `member/`, and then there
        // is nothing to check.
        if !disk.list("member").unwrap().is_empty() {
            let recovered = reopen(&disk, 4096).unwrap();
            assert_eq!(recovered.metadata, METADATA);
            assert_eq!(recovered.wal.last_index(), Index(0));
        }
    }
}

#[test]
fn synced_entries_are_recovered_and_appends_continue() {
    let (disk, mut wal) = new_wal(1 << 16);
    append(
        &mut wal,
        &[entry(1, 1, b"a"), entry(1, 2, b"")],
        Some(state(1, 1)),
    );
    store(&mut wal, 3, b"c", None);
    drop(wal);
    for round in 0..3 {
        let mut recovered = reopen(&disk, 1 << 16).unwrap();
        assert_eq!(recovered.metadata, METADATA);
        assert_eq!(recovered.hard_state, state(1, 1));
        assert_eq!(recovered.repair, None);
        assert_eq!(recovered.snapshots.len(), 1);
        assert_eq!(
            recovered.entries[..3],
            [entry(1, 1, b"a"), entry(1, 2, b""), entry(1, 3, b"c")]
        );
        assert_eq!(recovered.entries.len(), 3 + round);
        let next = recovered.wal.last_index().next().0;
        store(&mut recovered.wal, next, b"more", None);
    }
}

#[test]
fn segments_roll_over_before_overflowing_and_use_etcd_names() {
    let (disk, mut wal) = new_wal(4096);
    for index in 1..=20 {
        store(&mut wal, index, &[7; 700], Some(index - 1));
    }
    drop(wal);
    let names = disk.list("member/wal").unwrap();
    assert_eq!(names[1], "0000000000000001-0000000000000005.wal");
    for (path, bytes) in disk.files("member/wal") {
        assert_eq!(bytes.len(), 4096, "{path}");
    }
    let recovered = reopen(&disk, 4096).unwrap();
    assert_eq!(recovered.wal.segment_count(), names.len());
    assert_eq!(indexes(&recovered.entries), (1..=20).collect::<Vec<_>>());
}

#[test]
fn a_write_larger_than_a_segment_extends_it() {
    let (disk, mut wal) = new_wal(1024);
    for index in 1..=4 {
        store(&mut wal, index, &[3; 5000], Some(0));
    }
    drop(wal);
    let recovered = reopen(&disk, 1024).unwrap();
    assert_eq!(indexes(&recovered.entries), [1, 2, 3, 4]);
}

#[test]
fn preallocated_segment_is_requested_once_and_used() {
    let (disk, mut wal) = new_wal(4096);
    assert_eq!(wal.needs_segment(), None);
    let mut index = 0;
    let mut requests = 0;
    while wal.segment_count() < 5 {
        index += 1;
        store(&mut wal, index, &[7; 300], None);
        if let Some(request) = wal.needs_segment() {
            assert_eq!(
                (request.path.as_str(), request.length),
                ("member/wal/0.tmp", 4096)
            );
            requests += 1;
            wal.supply_segment(request.make(&mut disk.clone()).unwrap());
        }
    }
    assert_eq!(requests, 4);
    let names = disk.list("member/wal").unwrap();
    assert!(names.iter().all(|name| name.ends_with(".wal")));
}

#[test]
fn late_preallocation_does_not_conflict_with_the_fallback_segment() {
    let (disk, mut wal) = new_wal(2048);
    let mut request = None;
    for index in 1..=20 {
        store(&mut wal, index, &[7; 300], None);
        request = request.or(wal.needs_segment());
    }
    let request = request.unwrap();
    wal.supply_segment(request.make(&mut disk.clone()).unwrap());
    for index in 21..=40 {
        store(&mut wal, index, &[7; 300], None);
    }
    drop(wal);
    assert_eq!(
        indexes(&reopen(&disk, 2048).unwrap().entries),
        (1..=40).collect::<Vec<_>>()
    );
}

#[test]
fn the_latest_version_of_an_entry_is_read() {
    let (disk, mut wal) = new_wal(2048);
    for index in 1..=30 {
        append(&mut wal, &[entry(1, index, &[b'a'; 100])], None);
    }
    for index in 11..=25 {
        append(&mut wal, &[entry(2, index, &[b'b'; 100])], None);
    }
    wal.sync().unwrap();
    for mut wal in [wal, reopen(&disk, 2048).unwrap().wal] {
        let mut read = |first, last, bytes_max| {
            wal.read_entries(Index(first), Index(last), bytes_max)
                .unwrap()
        };
        let entries = read(9, 99, u64::MAX);
        assert_eq!(indexes(&entries), (9..=25).collect::<Vec<_>>());
        for entry in entries {
            assert_eq!(entry.term, if entry.index > 10 { 2 } else { 1 });
        }
        assert_eq!(indexes(&read(12, 14, u64::MAX)), [12, 13, 14]);
        assert_eq!(indexes(&read(12, 99, 250)), [12, 13, 14]);
        assert_eq!(indexes(&read(12, 99, 0)), [12]);
        assert_eq!(read(26, 30, u64::MAX), []);
    }
}

#[test]
fn purging_keeps_what_recovery_needs() {
    let (disk, mut wal) = new_wal(2048);
    for index in 1..=60 {
        store(&mut wal, index, &[7; 300], Some(index));
    }
    let all = wal.segment_count();
    let purged = wal.purge_before(Index(60), 1).unwrap();
    assert_eq!(purged, 0, "only the initial snapshot record exists");
    let record = snapshot_write(40, 1);
    wal.append(&record).unwrap();
    let purged = wal.purge_before(Index(60), 1).unwrap();
    assert_eq!(purged, 0, "the snapshot record is not durable");
    wal.sync().unwrap();
    assert_eq!(wal.purge_before(Index(60), all - 2).unwrap(), 2);
    assert!(wal.purge_before(Index(60), 1).unwrap() > 2);
    assert!(wal.first_index().unwrap() <= Index(41));
    assert_eq!(wal.read_entries(Index(1), Index(9), u64::MAX).unwrap(), []);
    drop(wal);
    let mut recovered = reopen(&disk, 2048).unwrap();
    assert_eq!(recovered.snapshots.last().unwrap(), &snapshot(40, 1));
    assert_eq!(indexes(&recovered.entries), (41..=60).collect::<Vec<_>>());
    assert_eq!(
        recovered.older,
        [(recovered.wal.first_index().unwrap(), Term(1))]
    );
    append(&mut recovered.wal, &[entry(1, 61, b"")], None);
}

#[test]
fn a_snapshot_ahead_of_the_log_restarts_it() {
    let (disk, mut wal) = new_wal(4096);
    append(
        &mut wal,
        &[entry(1, 1, b"a"), entry(1, 2, b"b")],
        Some(state(1, 1)),
    );
    let install = Write {
        snapshot: Some(snapshot(90, 3)),
        ..write(vec![entry(3, 91, b"c")], Some(state(3, 91)))
    };
    wal.append(&install).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let recovered = reopen(&disk, 4096).unwrap();
    assert_eq!(recovered.snapshots.last().unwrap(), &snapshot(90, 3));
    assert_eq!(recovered.hard_state, state(3, 91));
    assert_eq!(indexes(&recovered.entries), [91]);
    assert_eq!(recovered.older, []);
}

#[test]
fn snapshot_ahead_of_the_log_is_committed_without_a_hard_state() {
    let (disk, mut wal) = new_wal(4096);
    append(&mut wal, &[entry(3, 1, b"a")], Some(state(3, 1)));
    wal.append(&snapshot_write(90, 3)).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let recovered = reopen(&disk, 4096).unwrap();
    assert_eq!(recovered.snapshots.last().unwrap(), &snapshot(90, 3));
    assert_eq!(recovered.hard_state, state(3, 90));
    assert_eq!(recovered.wal.last_index(), Index(90));
}

#[test]
fn io_error_is_returned_by_every_later_call() {
    for operation in ["write", "sync"] {
        let (disk, mut wal) = new_wal(4096);
        append(&mut wal, &[entry(1, 1, b"a")], None);
        disk.fail_from(Some(disk.operations() + usize::from(operation == "sync")));
        let error = wal.sync().unwrap_err();
        assert!(matches!(&error, WalError::Disk(error) if error.operation == operation));
        disk.fail_from(None);
        assert_eq!(wal.sync(), Err(error.clone()));
        assert_eq!(wal.flush(), Err(error.clone()));
        assert_eq!(
            wal.append(&write(vec![entry(1, 2, b"b")], None)),
            Err(error.clone())
        );
        assert_eq!(wal.read_entries(Index(1), Index(1), 1), Err(error.clone()));
        assert_eq!(wal.purge_before(Index(1), 1), Err(error));
        assert_eq!(wal.needs_segment(), None);
    }
}

#[test]
fn missing_wal_is_reported_as_absent() {
    let disk = TestDisk::default();
    assert!(!super::super::exists(&disk, &Options::default()).unwrap());
    assert!(matches!(reopen(&disk, 4096), Err(WalError::Absent(_))));
    drop(create(&disk, 4096));
    assert!(super::super::exists(&disk, &Options::default()).unwrap());
}

#[test]
#[should_panic(expected = "cannot append entry")]
fn appending_after_a_gap_panics() {
    let mut wal = create(&TestDisk::default(), 4096);
    let _ = wal.append(&write(vec![entry(1, 2, b"")], None));
}

#[test]
fn torn_tail_is_repaired_on_a_full_disk() {
    let (disk, mut wal) = new_wal(4096);
    store(&mut wal, 1, b"kept", None);
    drop(wal);
    let mut bytes = disk.bytes(FIRST_SEGMENT);
    bytes[2000] = 1;
    disk.put(FIRST_SEGMENT, &bytes);
    disk.fill();
    let recovered = reopen(&disk, 4096).unwrap();
    let repair = recovered.repair.unwrap();
    assert_eq!((repair.copy, indexes(&recovered.entries)), (None, vec![1]));
    assert!(frame::content_end(&disk.bytes(FIRST_SEGMENT)) <= repair.offset as usize);
}
