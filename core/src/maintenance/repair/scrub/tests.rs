//! Tests that the scrubber finds damage, and reports nothing else.

use quorate_proto::raftpb::{Entry, HardState};

use super::*;
use crate::files::checkpoint::write_checkpoint;
use crate::files::wal::{Metadata, Wal};
use crate::primitives::repair::DamagedData;
use crate::primitives::types::{ClusterId, Index, MemberId};
use crate::protocol::interface::Write;
use crate::testing::{TestDisk, contents};

const INTERVAL: Duration = Duration::from_secs(30);

fn options() -> wal::Options {
    wal::Options {
        segment_bytes: 1024,
        ..wal::Options::default()
    }
}

fn checkpoint_at(disk: &TestDisk, index: u64) {
    let rows = std::iter::empty::<Result<_, DiskError>>();
    write_checkpoint(&mut disk.clone(), &contents(index), rows).unwrap();
}

/// Returns a disk with a checkpoint, two closed segments and an active one.
fn member_disk() -> TestDisk {
    let disk = TestDisk::default();
    checkpoint_at(&disk, 1);
    let metadata = Metadata {
        member: MemberId(1),
        cluster: ClusterId(2),
    };
    let mut wal = Wal::create(disk.clone(), options(), metadata).unwrap();
    while wal.segment_count() < 3 {
        let index = wal.last_index().0 + 1;
        let write = Write {
            entries: vec![Entry::normal(5, index, vec![7; 150].into())],
            hard_state: Some(HardState {
                term: 5,
                vote: 1,
                commit: index,
            }),
            ..Write::default()
        };
        wal.append(&write).unwrap();
        wal.sync().unwrap();
    }
    disk
}

fn scrubber(disk: &TestDisk, step_bytes: usize) -> Scrubber<TestDisk> {
    Scrubber::new(disk.clone(), options(), INTERVAL).with_step_bytes(step_bytes)
}

fn finish_pass(scrubber: &mut Scrubber<TestDisk>) -> Vec<FileDamage> {
    let mut found = Vec::new();
    loop {
        let progress = scrubber.step();
        found.extend(progress.damage);
        if progress.is_pass_finished {
            return found;
        }
    }
}

#[test]
fn damage_that_recovery_would_reject_is_found_in_a_closed_segment() {
    let intact = member_disk();
    let (path, bytes) = intact.files("member/wal").into_iter().nth(1).unwrap();
    let flips = (0..bytes.len()).map(|at| (at, 1, bytes[at] ^ 1 << (at % 8)));
    let lost_tails = (8..bytes.len())
        .step_by(8)
        .map(|at| (at, bytes.len() - at, 0));
    for (at, length, byte) in flips.chain(lost_tails) {
        let (disk, mut damaged) = (intact.copy(), bytes.clone());
        damaged[at..][..length].fill(byte);
        disk.put(&path, &damaged);
        let found = finish_pass(&mut scrubber(&disk, [64, 5000][at % 2]));
        let is_rejected = wal::recover(disk, options()).is_err();
        assert_eq!(
            found.len(),
            usize::from(is_rejected),
            "{at} {length}: {found:?}"
        );
        for damage in found {
            assert_eq!(damage.path, path);
            assert!(damage.offset.unwrap() <= at as u64 + 8, "{at}: {damage}");
            assert!(matches!(damage.data, DamagedData::Segment(next) if next > Index(4)));
        }
    }
}

#[test]
fn damaged_or_truncated_checkpoint_is_found() {
    let disk = member_disk();
    let mut bytes = disk.bytes(DATABASE);
    bytes[9000] ^= 0x10;
    for (file, offset) in [(&bytes[..], 9000), (&bytes[..8500], 8500), (&[], 0)] {
        disk.put(DATABASE, file);
        let found = finish_pass(&mut scrubber(&disk, 1000));
        let found: Vec<_> = found.iter().map(|it| (it.data, it.offset)).collect();
        assert_eq!(found, [(DamagedData::Checkpoint, Some(offset))]);
    }
}

#[test]
fn files_that_are_replaced_or_purged_during_a_pass_are_not_reported() {
    for steps in 1..40 {
        let mut disk = member_disk();
        let mut scrubber = scrubber(&disk, 512);
        assert!((0..steps).all(|_| scrubber.step().damage.is_none()));
        checkpoint_at(&disk, 2);
        let (oldest, _) = disk.files("member/wal").pop_first().unwrap();
        disk.remove(&oldest).unwrap();
        assert_eq!(finish_pass(&mut scrubber), [], "after {steps} steps");
    }
}

#[test]
fn reads_are_paced_and_the_pause_grows_to_the_interval() {
    let mut scrubber = scrubber(&member_disk(), 4096);
    let mut pauses = Vec::new();
    while pauses.len() < 5 {
        let progress = scrubber.step();
        let allowed = (progress.delay.as_secs_f64() * BYTES_PER_SECOND as f64).round();
        assert!(progress.bytes as f64 <= allowed);
        pauses.extend(
            progress
                .is_pass_finished
                .then_some(progress.delay.as_secs()),
        );
    }
    assert_eq!(pauses, [5, 10, 20, 30, 30]);
}
