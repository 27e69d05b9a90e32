//! Tests that recovery skips damage only if it loses nothing that the member needs.

use std::ops::Range;

use super::*;
use crate::files::wal::recover_skipping_covered_damage;

const PAYLOAD: &[u8] = &[b'x'; 40];

/// Writes the entries 1 to 8, a snapshot record at `covered`, `later` more entries, and a vote.
/// Each step is synced.
fn history(segment_bytes: u64, covered: u64, later: u64) -> TestDisk {
    let (disk, mut wal) = new_wal(segment_bytes);
    for index in [1, 3, 5, 7] {
        let entries = [entry(1, index, PAYLOAD), entry(1, index + 1, PAYLOAD)];
        append(&mut wal, &entries, Some(state(1, index - 1)));
        wal.sync().unwrap();
    }
    let record = Write {
        hard_state: Some(state(1, covered)),
        ..snapshot_write(covered, 1)
    };
    wal.append(&record).unwrap();
    wal.sync().unwrap();
    for index in 9..9 + later {
        store(&mut wal, index, PAYLOAD, None);
    }
    append(&mut wal, &[], Some(state(2, covered)));
    wal.sync().unwrap();
    // Damage in the last write would look like a torn write.
    store(&mut wal, 9 + later, b"last", None);
    disk
}

/// Recovers a copy of `disk` after `damage` has changed `range` of `path`. Asserts that recovery
/// either fails or loses nothing, and returns whether it skipped the damage.
fn is_skipped(disk: &TestDisk, path: &str, range: Range<usize>, damage: fn(&mut u8)) -> bool {
    let intact = recover(disk.copy(), options(4096)).unwrap();
    let (disk, mut bytes) = (disk.copy(), disk.bytes(path));
    bytes[range.clone()].iter_mut().for_each(damage);
    disk.put(path, &bytes);
    let files = disk.files("member/wal");
    match recover_skipping_covered_damage(disk.clone(), options(4096)) {
        Ok((found, Some(skipped))) => {
            // A lost tail shows only in the CRC record of the next segment.
            assert!(skipped.path.as_str() >= path);
            assert_eq!(found.hard_state, intact.hard_state, "{path} {range:?}");
            assert_eq!(found.entries, intact.entries, "{path} {range:?}");
            assert_eq!(found.snapshots.last(), intact.snapshots.last());
            assert_eq!(found.metadata, intact.metadata);
            true
        }
        Ok((_, None)) => recover(disk, options(4096)).is_err(),
        Err(_) => {
            assert_eq!(disk.files("member/wal"), files);
            false
        }
    }
}

#[test]
fn skipping_never_loses_an_entry_or_a_vote() {
    for (segment_bytes, covered, later) in [(4096, 6, 2), (4096, 8, 0), (700, 7, 2), (700, 8, 1)] {
        let disk = history(segment_bytes, covered, later);
        for (path, bytes) in disk.files("member/wal") {
            for at in 0..frame::content_end(&bytes) {
                is_skipped(&disk, &path, at..at + 1, |byte| *byte ^= 0x21);
                if at % 8 == 0 {
                    is_skipped(&disk, &path, at..(at + 160).min(bytes.len()), |byte| {
                        *byte = 0
                    });
                }
            }
        }
    }
}

#[test]
fn exactly_the_covered_entries_may_be_damaged() {
    for (segment_bytes, covered) in [(4096, 6), (4096, 7), (4096, 8), (700, 6), (700, 8)] {
        let disk = history(segment_bytes, covered, 1);
        let mut skipped = Vec::new();
        for (path, bytes) in disk.files("member/wal") {
            let payloads = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(PAYLOAD));
            skipped.extend(payloads.map(|at| is_skipped(&disk, &path, at..at + 1, |it| *it ^= 1)));
        }
        let expected: Vec<_> = (1..=9).map(|index| index <= covered).collect();
        assert_eq!(skipped, expected, "{segment_bytes} {covered}");
    }
}

#[test]
fn last_entry_may_be_damaged_only_if_no_further_entry_can_hide_in_the_damage() {
    let (disk, mut wal) = new_wal(4096);
    store(&mut wal, 1, b"first", Some(1));
    store(&mut wal, 2, PAYLOAD, Some(2));
    for covered in [1, 2] {
        let record = Write {
            hard_state: Some(state(1, 2)),
            ..snapshot_write(covered, 1)
        };
        wal.append(&record).unwrap();
        wal.sync().unwrap();
        let bytes = disk.bytes(FIRST_SEGMENT);
        let at = (0..bytes.len())
            .find(|at| bytes[*at..].starts_with(PAYLOAD))
            .unwrap();
        assert_eq!(
            is_skipped(&disk, FIRST_SEGMENT, at..at + 1, |it| *it ^= 1),
            covered == 2
        );
        assert!(!is_skipped(&disk, FIRST_SEGMENT, at - 32..at, |it| *it = 0xff));
    }
}

#[test]
fn skipping_does_not_revive_entries_that_a_snapshot_discarded() {
    let (disk, mut wal) = new_wal(4096);
    store(&mut wal, 1, b"committed", Some(1));
    store(&mut wal, 2, PAYLOAD, None);
    store(&mut wal, 3, b"discarded", None);
    let install = Write {
        hard_state: Some(state(2, 2)),
        ..snapshot_write(2, 2)
    };
    wal.append(&install).unwrap();
    wal.sync().unwrap();
    let bytes = disk.bytes(FIRST_SEGMENT);
    let at = bytes
        .windows(PAYLOAD.len())
        .position(|it| it == PAYLOAD)
        .unwrap();
    assert!(is_skipped(&disk, FIRST_SEGMENT, at..at + 1, |it| *it ^= 1));
}
