//! Tests that recovery distinguishes corruption from torn writes.

use std::ops::Range;

use proptest::prelude::*;
use quorate_proto::walpb;

use super::*;
use crate::files::wal::record::Encoder;
use crate::testing::fuzz::check_wal_recovery;

/// A fully synced WAL of several segments. It was written in batches of two entries and a hard
/// state, with a sync after each batch.
struct SyncedWal {
    segment_bytes: u64,
    files: Vec<(String, Vec<u8>)>,
    entries: Vec<Entry>,
    /// The start of the last synced write, as (byte offset in the last segment, number of entries
    /// written before it).
    last_batch: (usize, usize),
}

fn synced_wal(segment_bytes: u64, segments: usize, payload: &[u8]) -> SyncedWal {
    let (disk, mut wal) = new_wal(segment_bytes);
    let mut entries = Vec::new();
    let mut last_batch = (0, 0);
    while wal.segment_count() < segments || wal.segments.last().unwrap().length < segment_bytes / 2
    {
        let index = entries.len() as u64 + 1;
        let batch = vec![entry(1, index, payload), entry(1, index + 1, b"short")];
        append(&mut wal, &batch, Some(state(1, index)));
        last_batch = (wal.segments.last().unwrap().length as usize, entries.len());
        entries.extend(batch);
        wal.sync().unwrap();
    }
    SyncedWal {
        segment_bytes,
        files: disk.files("member/wal").into_iter().collect(),
        entries,
        last_batch,
    }
}

impl SyncedWal {
    /// Recovers the WAL with segment number `at` replaced by `bytes`.
    fn recover_with(&self, at: usize, bytes: &[u8]) -> Result<Recovered<TestDisk>, WalError> {
        let disk = TestDisk::default();
        for (index, (path, good)) in self.files.iter().enumerate() {
            disk.put(path, if index == at { bytes } else { good });
        }
        reopen(&disk, self.segment_bytes)
    }

    /// Replaces segment number `at` with `bytes`, which are corrupt in `range`. Asserts that
    /// recovery either reports the corruption or loses no entries.
    ///
    /// The exception is corruption in the WAL's final write. No later record proves that this write
    /// was synced, so recovery is allowed to truncate it as a torn write.
    fn check(&self, at: usize, range: Range<usize>, bytes: &[u8], description: &str) {
        let description = format!("{description} in {range:?} of {}", self.files[at].0);
        let is_last = at + 1 == self.files.len();
        match self.recover_with(at, bytes) {
            Err(WalError::Damaged(damage)) => {
                assert!(
                    damage.offset as usize <= bytes.len(),
                    "{description}: {damage}"
                )
            }
            Err(error) => panic!("{description}: {error}"),
            Ok(recovered) if recovered.entries == self.entries => {}
            Ok(recovered) => {
                assert!(
                    is_last && range.end > self.last_batch.0,
                    "{description}: entries were silently lost"
                );
                assert!(
                    range.start < self.last_batch.0 || recovered.entries.len() >= self.last_batch.1,
                    "{description}"
                );
                assert_eq!(recovered.entries, self.entries[..recovered.entries.len()]);
            }
        }
    }
}

#[test]
fn bit_flip_never_silently_drops_synced_entries() {
    let log = synced_wal(1024, 3, &[b'x'; 100]);
    for at in 0..log.files.len() {
        let end = frame::content_end(&log.files[at].1);
        for bit in 0..(end + 16) * 8 {
            let mut bytes = log.files[at].1.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            log.check(at, bit / 8..bit / 8 + 1, &bytes, &format!("bit {bit}"));
        }
    }
}

#[test]
fn lost_sector_never_silently_drops_synced_entries() {
    for payload in [&[b'x'; 700][..], &[0; 700]] {
        let log = synced_wal(2048, 3, payload);
        for at in 0..log.files.len() {
            for (length, step) in [(512, 512), (512, 8), (1024, 512), (16, 8)] {
                for start in (0..frame::content_end(&log.files[at].1)).step_by(step) {
                    let mut bytes = log.files[at].1.clone();
                    let end = (start + length).min(bytes.len());
                    bytes[start..end].fill(0);
                    log.check(at, start..end, &bytes, "zeros");
                }
            }
        }
    }
}

#[test]
fn bit_flip_in_the_last_batch_is_not_a_torn_write() {
    let log = synced_wal(4096, 1, &[b'x'; 900]);
    let (_, good) = log.files.last().unwrap();
    let start = log.last_batch.0 + 200; // Inside the first entry's payload.
    for at in start..start + 600 {
        let mut bytes = good.clone();
        bytes[at] ^= 4;
        let damage = damage_of(log.recover_with(0, &bytes));
        assert!(damage.expected.starts_with("checksum"), "{damage}");
    }
}

#[test]
fn truncated_segment_is_rejected_unless_it_is_the_last() {
    let log = synced_wal(2048, 3, &[b'x'; 300]);
    for at in 0..log.files.len() {
        let is_last = at + 1 == log.files.len();
        for length in 0..log.files[at].1.len() {
            match log.recover_with(at, &log.files[at].1[..length]) {
                Err(WalError::Damaged(_)) => {}
                Err(error) => panic!("{length}: {error}"),
                Ok(recovered) if is_last => {
                    assert_eq!(recovered.entries, log.entries[..recovered.entries.len()]);
                }
                Ok(recovered) => assert_eq!(recovered.entries, log.entries, "{at} {length}"),
            }
        }
    }
}

/// A file system, a file copy or a killed writer can cut a write short at any byte, not just at a
/// sector boundary. Recovery must accept every such cut, and keep the entries of earlier writes.
#[test]
fn last_write_truncated_at_any_byte_is_recoverable() {
    let log = synced_wal(2048, 2, &[b'x'; 300]);
    let last = log.files.len() - 1;
    let bytes = &log.files[last].1;
    for cut in log.last_batch.0..=frame::content_end(bytes) {
        let mut zeroed = bytes.clone();
        zeroed[cut..].fill(0);
        for left in [&zeroed[..], &bytes[..cut]] {
            let recovered = log.recover_with(last, left);
            let recovered = recovered.unwrap_or_else(|error| panic!("cut at {cut}: {error}"));
            let entries = &recovered.entries;
            assert!(entries.len() >= log.last_batch.1, "cut at {cut}");
            assert_eq!(entries, &log.entries[..entries.len()]);
        }
    }
}

#[test]
fn bad_length_word_is_a_torn_write_only_at_the_end() {
    let log = synced_wal(2048, 2, &[b'x'; 300]);
    let (last, at) = (log.files.len() - 1, log.last_batch.0);
    let mut bytes = log.files[last].1.clone();
    bytes[at..].fill(0);
    bytes[at + frame::LENGTH_BYTES - 1] = 0xff;
    let recovered = log.recover_with(last, &bytes);
    assert!(recovered.is_ok_and(|it| it.repair.is_some()));
    bytes[at + frame::LENGTH_BYTES] = 8;
    assert!(log.recover_with(last, &bytes).is_err());
}

#[test]
fn missing_and_foreign_segments_are_rejected() {
    let log = synced_wal(2048, 4, &[b'x'; 300]);
    for missing in 1..3 {
        let disk = TestDisk::default();
        for (index, (path, bytes)) in log.files.iter().enumerate() {
            if index != missing {
                disk.put(path, bytes);
            }
        }
        let damage = damage_of(reopen(&disk, 2048));
        assert_eq!(damage.path, log.files[missing + 1].0);
    }
    let mut encoder = Encoder::new(0);
    encoder.crc_record();
    let mut foreign = METADATA;
    foreign.member = MemberId(1);
    encoder.metadata(&foreign.encode());
    damage_of(log.recover_with(0, encoder.frames()));
}

#[test]
fn corruption_error_names_file_offset_and_remedy() {
    let log = synced_wal(2048, 3, &[b'x'; 300]);
    let mut bytes = log.files[1].1.clone();
    bytes[200] ^= 1;
    let error = log.recover_with(1, &bytes).err().unwrap().to_string();
    for part in [
        &log.files[1].0[..],
        " at offset ",
        "expected checksum ",
        "No file was modified",
        "quoratectl member remove",
    ] {
        assert!(error.contains(part), "{part}: {error}");
    }
}

#[test]
fn hole_is_a_torn_write_before_sync_and_corruption_after() {
    for hole in [512, 1024, 1536] {
        let (disk, mut wal) = new_wal(8192);
        store(&mut wal, 1, b"synced", None);
        let unsynced: Vec<_> = (2..9).map(|index| entry(1, index, &[b'x'; 400])).collect();
        append(&mut wal, &unsynced, None);
        wal.flush().unwrap();
        let path = wal.segments[0].path.clone();
        let punched = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            bytes[hole..hole + 512].fill(0);
            bytes
        };

        // Zero one sector of the unsynced entries. Recovery must treat this hole as a torn write,
        // because a power loss can drop one sector and keep later ones.
        let torn = disk.copy();
        torn.put(&path, &punched(&disk.bytes(&path)));
        let recovered = reopen(&torn, 8192).unwrap();
        let repair = recovered.repair.clone().unwrap();
        assert_eq!(repair.path, path);
        assert!(repair.offset as usize <= hole + 512 && repair.bytes > 0);
        assert!(recovered.wal.last_index() >= Index(1) && recovered.wal.last_index() < Index(8));
        let copy = torn.bytes(&repair.copy.unwrap());
        assert_eq!(copy, punched(&disk.bytes(&path))[..copy.len()]);
        assert!(frame::content_end(&torn.bytes(&path)) <= repair.offset as usize);
        drop(recovered);
        assert_eq!(reopen(&torn, 8192).unwrap().repair, None);

        // Sync, then append again. The first write after a sync starts with a CRC record, which
        // proves to recovery that all earlier data was synced. Then zero the same sector as above.
        // This time, recovery must report corruption instead of a torn write.
        wal.sync().unwrap();
        store(&mut wal, 9, b"next batch", None);
        let corrupted = disk.copy();
        corrupted.put(&path, &punched(&disk.bytes(&path)));
        let damage = damage_of(reopen(&corrupted, 8192));
        assert!(damage.found.contains("had been fsynced"), "{damage}");
        assert_eq!(
            corrupted.bytes(&path),
            punched(&disk.bytes(&path)),
            "recovery must not modify a corrupt segment"
        );
    }
}

/// Returns a disk with a single-segment WAL: a valid header, followed by whatever the `records`
/// closure encodes. This bypasses the checks in `Wal::append`.
fn raw_wal(records: impl FnOnce(&mut Encoder)) -> TestDisk {
    let mut encoder = Encoder::new(0);
    encoder.crc_record();
    encoder.metadata(&METADATA.encode());
    encoder.snapshot(&snapshot(0, 0));
    records(&mut encoder);
    let disk = TestDisk::default();
    disk.put(FIRST_SEGMENT, encoder.frames());
    disk
}

#[test]
fn recovery_ignores_an_uncommitted_snapshot_record() {
    // etcd writes the snapshot record, then entries, then the hard state that commits them.
    // Simulate a crash before the hard state.
    let disk = raw_wal(|encoder| {
        encoder.entry(&entry(1, 1, b"a"));
        encoder.hard_state(&state(1, 1));
        encoder.snapshot(&snapshot(9, 2));
        encoder.entry(&entry(2, 10, b"b"));
    });
    let mut recovered = reopen(&disk, 4096).unwrap();
    assert_eq!(recovered.snapshots.len(), 1);
    assert_eq!(indexes(&recovered.entries), [1]);
    assert!(
        recovered.repair.is_some(),
        "the entry after the uncommitted snapshot must be truncated"
    );
    append(&mut recovered.wal, &[entry(2, 2, b"c")], None);
    recovered.wal.sync().unwrap();
    drop(recovered);
    assert_eq!(indexes(&reopen(&disk, 4096).unwrap().entries), [1, 2]);

    // Simulate a crash right after an uncommitted snapshot record at index 3. The record must not
    // take effect later, when ordinary appends raise the commit index above 3.
    let disk = raw_wal(|encoder| {
        encoder.entry(&entry(1, 1, b"a"));
        encoder.hard_state(&state(1, 1));
        encoder.snapshot(&snapshot(3, 2));
    });
    let mut recovered = reopen(&disk, 4096).unwrap();
    let more: Vec<_> = (2..6).map(|index| entry(1, index, b"c")).collect();
    append(&mut recovered.wal, &more, Some(state(1, 5)));
    recovered.wal.sync().unwrap();
    drop(recovered);
    assert_eq!(reopen(&disk, 4096).unwrap().snapshots.len(), 1);

    // Both WALs below contain a snapshot record at index 9. In the first WAL, the hard state
    // commits index 9, so recovery starts at the snapshot. In the second WAL, entry 2 is appended
    // after the record and directly follows entry 1, so recovery ignores the snapshot.
    let disk = raw_wal(|encoder| {
        encoder.entry(&entry(1, 1, b"a"));
        encoder.snapshot(&snapshot(9, 2));
        encoder.entry(&entry(2, 10, b"b"));
        encoder.hard_state(&state(2, 9));
    });
    assert_eq!(indexes(&reopen(&disk, 4096).unwrap().entries), [10]);
    let disk = raw_wal(|encoder| {
        encoder.entry(&entry(1, 1, b"a"));
        encoder.snapshot(&snapshot(9, 2));
        encoder.entry(&entry(2, 2, b"b"));
        encoder.hard_state(&state(2, 1));
    });
    assert_eq!(indexes(&reopen(&disk, 4096).unwrap().entries), [1, 2]);
}

#[test]
fn inconsistent_wal_is_rejected() {
    let gap = raw_wal(|encoder| {
        encoder.entry(&entry(1, 1, b""));
        encoder.entry(&entry(1, 3, b""));
    });
    let replaced = raw_wal(|encoder| {
        encoder.entry(&entry(1, 1, b""));
        encoder.hard_state(&state(1, 1));
        encoder.entry(&entry(2, 1, b""));
    });
    let commit_ahead = raw_wal(|encoder| {
        encoder.entry(&entry(1, 1, b""));
        encoder.hard_state(&state(1, 2));
    });
    for (disk, expected) in [
        (gap, "entry 2"),
        (replaced, "committed entry 1 to keep term 1"),
        (commit_ahead, "up to the commit index 2"),
    ] {
        let damage = damage_of(reopen(&disk, 4096));
        assert!(damage.expected.contains(expected), "{damage}");
    }
}

proptest! {
    #[test]
    fn arbitrary_files_never_panic(
        head in any::<bool>(),
        bytes in prop::collection::vec(any::<u8>(), 0..300),
        words in prop::collection::vec((0..64_usize, 0..40_u64), 0..8),
    ) {
        let mut bytes = bytes;
        for (at, word) in words {
            if let Some(slot) = bytes.get_mut(at * 8..at * 8 + 8) {
                slot.copy_from_slice(&(word | if word % 8 == 0 { 0 } else { (0x80 | (8 - word % 8)) << 56 }).to_le_bytes());
            }
        }
        let disk = raw_wal(|_| ());
        let mut all = if head { disk.bytes(FIRST_SEGMENT) } else { vec![] };
        all.extend(bytes);
        disk.put(FIRST_SEGMENT, &all);
        if let Ok(recovered) = reopen(&disk, 4096) {
            prop_assert_eq!(recovered.metadata, METADATA);
        }
    }

    /// Given records with valid framing and checksums but arbitrary content, recovery must either
    /// reject the WAL or return a consistent one that accepts appends.
    #[test]
    fn arbitrary_wal_is_rejected_or_appendable(
        records in prop::collection::vec((0..10_u8, prop_oneof![0..8_u64, any::<u64>()], prop_oneof![0..4_u64, any::<u64>()]), 0..20),
    ) {
        let disk = raw_wal(|encoder| {
            for &(kind, index, term) in &records {
                match kind {
                    0..5 => encoder.entry(&entry(term, index, b"x")),
                    5..7 => encoder.hard_state(&state(term, index)),
                    7..9 => encoder.snapshot(&snapshot(index, term)),
                    _ => encoder.metadata(&walpb::Snapshot::default().index.to_le_bytes()),
                }
            }
        });
        check_wal_recovery(disk, 4096);
    }
}
