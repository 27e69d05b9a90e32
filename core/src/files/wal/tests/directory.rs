//! Tests of the WAL when its directory also contains an operator's files, and when the disk runs
//! out of space.

use std::ops::RangeInclusive;

use super::*;

const SEGMENT_BYTES: u64 = 2048;

fn commit_all(wal: &mut Wal<TestDisk>, indexes: RangeInclusive<u64>) -> Result<(), WalError> {
    for index in indexes {
        let entries = vec![entry(1, index, &[7; 300])];
        wal.append(&write(entries, Some(state(1, index))))?;
        wal.sync()?;
    }
    Ok(())
}

fn record_snapshot(wal: &mut Wal<TestDisk>, index: u64) {
    wal.append(&snapshot_write(index, 1)).unwrap();
    wal.sync().unwrap();
}

fn paths(disk: &TestDisk) -> Vec<String> {
    disk.files("member/wal").into_keys().collect()
}

fn assert_only_segments(disk: &TestDisk) {
    let paths = paths(disk);
    assert!(paths.iter().all(|path| path.ends_with(".wal")), "{paths:?}");
}

/// Returns a WAL with entries 1 to 60 in about a dozen segments, and a snapshot record at index 40.
fn checkpointed() -> (TestDisk, Wal<TestDisk>) {
    let (disk, mut wal) = new_wal(SEGMENT_BYTES);
    commit_all(&mut wal, 1..=50).unwrap();
    record_snapshot(&mut wal, 40);
    commit_all(&mut wal, 51..=60).unwrap();
    (disk, wal)
}

#[test]
fn creation_and_recovery_keep_the_operators_files() {
    let mut disk = TestDisk::default();
    disk.make_directory("member/wal/lost+found").unwrap();
    disk.make_directory("member/wal.tmp").unwrap();
    let foreign = [
        "member/wal/backup.db",
        "member/wal/upload.tmp",
        "member/wal/lost+found/#12",
        "member/wal.tmp/notes",
    ];
    foreign.iter().for_each(|path| disk.put(path, b"precious"));
    commit_all(&mut create(&disk, SEGMENT_BYTES), 1..=10).unwrap();
    assert_eq!(reopen(&disk, SEGMENT_BYTES).unwrap().entries.len(), 10);
    for path in foreign {
        assert_eq!(disk.bytes(path), b"precious", "{path}");
    }
}

#[test]
fn a_failure_at_any_step_leaves_no_temporary_file() {
    let run = |disk: &TestDisk| -> Result<(), WalError> {
        let mut wal = Wal::create(disk.clone(), options(SEGMENT_BYTES), METADATA)?;
        // Cover both kinds of rollover: in the first, the writer allocates the new segment itself,
        // and in the second it uses a preallocated file.
        commit_all(&mut wal, 1..=8)?;
        let request = wal.needs_segment().unwrap();
        wal.supply_segment(request.make(&mut disk.clone())?);
        commit_all(&mut wal, 9..=12)
    };
    for step in 0.. {
        let disk = TestDisk::default();
        disk.fail_once(step);
        let result = run(&disk);
        assert_only_segments(&disk);
        assert!(disk.list("member").unwrap().iter().all(|it| it == "wal"));
        if result.is_ok() {
            assert_eq!(paths(&disk).len(), 3);
            return;
        }
    }
}

#[test]
fn a_rollover_is_retried_when_space_becomes_free() {
    for retries in [0, 1] {
        let (disk, mut wal) = new_wal(SEGMENT_BYTES);
        commit_all(&mut wal, 1..=1).unwrap();
        disk.allow_retries(retries);
        disk.fail_once(disk.operations());
        let large = write(vec![entry(1, 2, &[7; 1800])], None);
        assert_eq!(wal.append(&large).is_ok(), retries == 1);
        assert_eq!(wal.segment_count(), 1 + retries as usize);
    }
}

#[test]
fn preallocation_resumes_with_the_segment_after_a_failed_one() {
    let mut wal = create(&TestDisk::default(), SEGMENT_BYTES);
    commit_all(&mut wal, 1..=3).unwrap();
    assert!(wal.needs_segment().is_some());
    wal.on_segment_failed();
    assert_eq!(wal.needs_segment(), None);
    commit_all(&mut wal, 4..=8).unwrap();
    assert!(wal.needs_segment().is_some());
}

#[test]
fn a_removed_preallocated_segment_is_replaced() {
    let mut disk = TestDisk::default();
    let mut wal = create(&disk, SEGMENT_BYTES);
    commit_all(&mut wal, 1..=3).unwrap();
    let request = wal.needs_segment().unwrap();
    wal.supply_segment(request.make(&mut disk).unwrap());
    disk.remove(&request.path).unwrap();
    commit_all(&mut wal, 4..=12).unwrap();
    assert_eq!(reopen(&disk, SEGMENT_BYTES).unwrap().entries.len(), 12);
}

#[test]
fn segments_removed_while_open_are_still_read_and_purged() {
    let (mut disk, mut wal) = checkpointed();
    let before = paths(&disk);
    for path in [&before[0], &before[2]] {
        disk.remove(path).unwrap();
    }
    let entries = wal.read_entries(Index(1), Index(60), u64::MAX).unwrap();
    assert_eq!(entries.len(), 60);
    let purged = wal.purge_before(Index(41), 1).unwrap();
    assert!(purged > 3);
    assert_eq!(paths(&disk), before[purged..]);
}

#[test]
fn a_missing_segment_is_accepted_exactly_if_the_checkpoint_covers_it() {
    let (intact, wal) = checkpointed();
    let (mut accepted, mut rejected) = (0, 0);
    for pair in wal.segments.windows(2) {
        let mut disk = intact.copy();
        disk.remove(&pair[0].path).unwrap();
        let before = paths(&disk);
        let recovered = reopen(&disk, SEGMENT_BYTES);
        if pair[1].first > Index(41) {
            assert!(matches!(recovered, Err(WalError::Damaged(_))));
            assert_eq!(paths(&disk), before);
            rejected += 1;
            continue;
        }
        let mut recovered = recovered.unwrap();
        assert_eq!(indexes(&recovered.entries), (41..=60).collect::<Vec<_>>());
        assert_eq!(recovered.wal.first_index(), Some(pair[1].first));
        commit_all(&mut recovered.wal, 61..=70).unwrap();
        record_snapshot(&mut recovered.wal, 70);
        recovered.wal.purge_before(Index(71), 1).unwrap();
        assert!(
            paths(&disk).len() <= 2,
            "segments before the gap are purged"
        );
        accepted += 1;
    }
    assert!(accepted > 3 && rejected > 1, "{accepted} and {rejected}");
}

#[test]
fn a_missing_segment_with_uncommitted_entries_is_refused() {
    let mut disk = TestDisk::default();
    let mut wal = create(&disk, SEGMENT_BYTES);
    commit_all(&mut wal, 1..=1).unwrap();
    // Entry 2 is not known to be committed, but it is durable, so a follower with this WAL would
    // already have acknowledged it to the leader. Recovery must therefore fail if the segment that
    // holds the entry is missing.
    append(&mut wal, &[entry(1, 2, &[7; 1400])], None);
    while wal.segment_count() == 1 {
        record_snapshot(&mut wal, 1);
    }
    disk.remove(&paths(&disk)[0]).unwrap();
    let error = reopen(&disk, SEGMENT_BYTES).err().unwrap().to_string();
    assert!(
        error.contains("the preceding segment 0000000000000000,"),
        "{error}"
    );
}
