//! Tests that `skip_entry` removes one payload and changes nothing else in the WAL.

use super::*;
use crate::files::wal::skip_entry;

/// Returns a disk with a multi-segment WAL that has one entry per payload, starting at index 1.
fn wal_with(payloads: &[Vec<u8>]) -> TestDisk {
    let (disk, mut wal) = new_wal(1024);
    for (index, payload) in (1..).zip(payloads) {
        store(&mut wal, index, payload, Some(index));
    }
    disk
}

#[test]
fn only_the_record_of_a_skipped_entry_changes() {
    for length in [4, 5, 127, 128, 700] {
        let payloads: Vec<_> = (0..9).map(|index| vec![b'a' + index; length]).collect();
        let disk = wal_with(&payloads);
        let before = reopen(&disk, 1024).unwrap().entries;
        let files_before = disk.files("member/wal");
        for skipped in [0, 4, 8] {
            let count = skip_entry(&mut disk.clone(), &options(1024), &before[skipped]);
            assert_eq!(count.unwrap(), 1);
        }
        let files_after = disk.files("member/wal");
        let recovered = reopen(&disk, 1024).unwrap();
        assert_eq!(recovered.repair, None);
        for (index, (now, then)) in recovered.entries.iter().zip(&before).enumerate() {
            let data = then.data.clone().filter(|_| ![0, 4, 8].contains(&index));
            let mut expected = then.clone();
            expected.data = data;
            assert_eq!(*now, expected);
        }
        let changed: usize = files_before
            .iter()
            .zip(&files_after)
            .map(|((name, then), (name_now, now))| {
                assert_eq!(name, name_now);
                assert_eq!(then.len(), now.len());
                then.iter().zip(now.iter()).filter(|(a, b)| a != b).count()
            })
            .sum();
        assert!(changed <= 3 * (length + 1), "{changed} bytes");
    }
}

#[test]
fn missing_or_too_short_entry_leaves_the_wal_unchanged() {
    let disk = wal_with(&[b"content".to_vec(), b"abc".to_vec()]);
    let before = disk.files("member/wal");
    let skip = |entry: Entry| skip_entry(&mut disk.clone(), &options(1024), &entry);
    assert_eq!(skip(entry(1, 1, b"another")).unwrap(), 0);
    assert_eq!(skip(entry(2, 1, b"content")).unwrap(), 0);
    assert!(matches!(
        skip(entry(1, 2, b"abc")),
        Err(WalError::Damaged(_))
    ));
    assert_eq!(disk.files("member/wal"), before);
}
