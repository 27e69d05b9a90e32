use bytes::Bytes;
use quorate_proto::raftpb::{ConfState, Entry, HardState};

use super::*;
use crate::apply;
use crate::boundary::SnapshotRecord;
use crate::checkpoint::crash_disk::contents;
use crate::checkpoint::{Arrival, DATABASE, DIRECTORY, load, write_checkpoint};
use crate::lease;
use crate::types::{ClusterId, MemberId, Term};
use crate::wal::Options;
use crate::wal::tests::disk::{Random, TestDisk};

const TERM: u64 = 2;
const METADATA: Metadata = Metadata {
    member: MemberId(1),
    cluster: ClusterId(7),
};

fn opened(disk: &TestDisk) -> Result<Opened<TestDisk>, OpenError> {
    let log = Options {
        segment_bytes: 2048,
        ..Options::default()
    };
    open(disk.clone(), log)
}

/// A write of two entries that ends at `last`, which commits everything before them.
fn write(last: u64) -> Write {
    let entry = |index| Entry::normal(TERM, index, Bytes::from(vec![b'x'; 200]));
    Write {
        number: WriteNumber(last),
        entries: vec![entry(last - 1), entry(last)],
        hard_state: Some(state(last - 2)),
        must_sync: true,
        ..Write::default()
    }
}

fn state(commit: u64) -> HardState {
    HardState {
        term: TERM,
        vote: 1,
        commit,
    }
}

fn record(index: u64) -> SnapshotRecord {
    SnapshotRecord {
        index: Index(index),
        term: Term(TERM),
        conf_state: ConfState::simple(vec![1], vec![]),
    }
}

/// A snapshot of this index that another member has sent.
fn received(disk: &TestDisk, index: u64) -> Result<Install, DiskError> {
    let aside = TestDisk::default();
    write_checkpoint::<_, DiskError>(&mut aside.clone(), &contents(index), std::iter::empty())?;
    let mut arrival = Arrival::begin(disk.clone(), Index(index), index)?;
    arrival.write(&aside.bytes(DATABASE))?;
    let (path, content) = arrival.finish()?;
    let loaded = load(content.bytes().clone()).expect("it is whole");
    Ok(Install::new(path, &loaded.contents))
}

/// One batch, from the work to the answers.
fn carry_out(replica: &mut Replica<TestDisk>, mut work: Vec<Work>) -> Result<Vec<Input>, WalError> {
    let mut answers = Vec::new();
    replica.append(&mut work)?;
    replica.finish(&mut answers)?;
    Ok(answers)
}

/// A member's life: entries over several segments, a checkpoint, a purge, a snapshot from the leader, more entries.
/// `answered` is the last index that the node was told to be durable.
fn live(disk: &TestDisk, answered: &mut u64) -> Result<(), OpenError> {
    let Opened::Empty(vacant) = opened(disk)? else {
        panic!("the disk is new");
    };
    let mut replica = vacant.begin(METADATA)?;
    let mut append = |write: Write| -> Result<(), OpenError> {
        let answers = carry_out(&mut replica, vec![Work::Append(write)])?;
        let [Input::Written(WriteNumber(last))] = answers[..] else {
            panic!("a write has one answer: {answers:?}");
        };
        *answered = last;
        Ok(())
    };
    for last in [2, 4, 6, 8, 10, 12] {
        append(write(last))?;
    }
    write_checkpoint::<_, DiskError>(&mut disk.clone(), &contents(9), std::iter::empty())?;
    append(Write {
        snapshot: Some(record(9)),
        purge_before: Some(Index(10)),
        ..write(14)
    })?;
    append(write(16))?;
    append(Write {
        number: WriteNumber(40),
        hard_state: Some(state(40)),
        install: Some(Box::new(received(disk, 40)?)),
        snapshot: Some(record(40)),
        purge_before: Some(Index(41)),
        must_sync: true,
        ..Write::default()
    })?;
    for last in [42, 44, 46, 48] {
        append(write(last))?;
    }
    Ok(())
}

fn one_by_one(check: &mut (dyn FnMut() + Send), read: &mut dyn FnMut()) {
    read();
    check();
}

#[test]
fn an_image_that_has_changed_is_not_read_ahead() {
    let mut disk = TestDisk::default();
    live(&disk, &mut 0).expect("nothing fails");
    let is_read =
        |disk: &mut TestDisk| read_ahead(disk, lease::Config::default(), one_by_one).is_some();
    assert!(is_read(&mut disk));
    let mut file = disk.open(DATABASE).unwrap();
    let whole = file.read().unwrap();
    // All but the two meta pages.
    for at in (8192..whole.len()).step_by(7) {
        file.write_at(at as u64, &[whole[at] ^ 1]).unwrap();
        assert!(!is_read(&mut disk), "byte {at}");
        file.write_at(at as u64, &[whole[at]]).unwrap();
    }
}

#[test]
fn what_was_answered_is_there_wherever_the_power_goes() {
    let (mut recoveries, mut read_before) = (0, 0);
    for operation in 0.. {
        let disk = TestDisk::default();
        disk.fail_from(Some(operation));
        let mut answered = 0;
        let ended = live(&disk, &mut answered).is_ok();
        for seed in 0..12 {
            let mut disk = disk.power_loss(&mut Random(seed));
            let place = format!("operation {operation}, seed {seed}, {answered} answered");
            let ahead = read_ahead(&mut disk, lease::Config::default(), one_by_one);
            let found = match opened(&disk).unwrap_or_else(|error| panic!("{place}: {error}")) {
                Opened::Ready(found) => found,
                Opened::Empty(_) | Opened::Begun(_) => {
                    assert_eq!(answered, 0, "{place}");
                    continue;
                }
            };
            let base = found.log.snapshot_index.0;
            let last = base + found.log.entries.len() as u64;
            assert!(last >= answered, "{place}: the log ends at {last}");
            if let Some(ahead) = ahead {
                let image = found.image.clone().expect(&place);
                let state = apply::state_of(image, lease::Config::default()).expect(&place);
                assert_eq!(ahead.0.index, state.index, "{place}: it is the same image");
                read_before += 1;
            }
            let recovered = found.recover(lease::Config::default());
            let (_, mut replica) = recovered.unwrap_or_else(|error| panic!("{place}: {error}"));
            let next = Work::Append(write(last + 2));
            carry_out(&mut replica, vec![next]).expect("there is power again");
            recoveries += 1;
        }
        if ended {
            break;
        }
    }
    assert!(recoveries > 500, "{recoveries} recoveries");
    assert!(read_before > 100, "{read_before} images read before");
}

#[test]
fn a_failed_sync_is_final_and_answers_nothing() {
    let disk = TestDisk::default();
    let Ok(Opened::Empty(vacant)) = opened(&disk) else {
        panic!("the disk is new");
    };
    let mut replica = vacant.begin(METADATA).unwrap();
    let mut answers = Vec::new();
    replica.append(&mut vec![Work::Append(write(2))]).unwrap();
    disk.fail_sync(Random(1));
    let error = replica.finish(&mut answers).unwrap_err();
    assert!(answers.is_empty());
    let later = carry_out(&mut replica, vec![Work::Append(write(4))]);
    assert_eq!(later.unwrap_err(), error);
}

#[test]
fn an_image_that_cannot_be_installed_ends_the_log() {
    let disk = TestDisk::default();
    let Ok(Opened::Empty(vacant)) = opened(&disk) else {
        panic!("the disk is new");
    };
    let mut replica = vacant.begin(METADATA).unwrap();
    let install = received(&disk, 40).unwrap();
    install.discard(&mut disk.clone()).unwrap();
    let with_install = Write {
        install: Some(Box::new(install)),
        snapshot: Some(record(40)),
        ..write(42)
    };
    let error = carry_out(&mut replica, vec![Work::Append(with_install)]).unwrap_err();
    let later = carry_out(&mut replica, vec![Work::Append(write(2))]);
    assert_eq!(later.unwrap_err(), error);
}

#[test]
fn a_batch_is_synced_once_and_answered_in_order() {
    let disk = TestDisk::default();
    let Ok(Opened::Empty(vacant)) = opened(&disk) else {
        panic!("the disk is new");
    };
    let mut replica = vacant.begin(METADATA).unwrap();
    let unwanted = received(&disk, 40).unwrap();
    let work = vec![
        Work::Append(write(2)),
        Work::Read {
            first: Index(2),
            last: Index(4),
            bytes_max: u64::MAX,
        },
        Work::Discard(unwanted),
        Work::Copy {
            first: Index(3),
            last: Index(3),
            bytes_max: u64::MAX,
        },
        Work::Append(write(4)),
    ];
    let operations = disk.operations();
    let answers = carry_out(&mut replica, work).unwrap();
    let [
        Input::Written(WriteNumber(4)),
        Input::EntriesRead {
            first: Index(2),
            entries,
        },
    ] = &answers[..]
    else {
        panic!("{answers:?}");
    };
    let indexes: Vec<_> = entries.iter().map(|entry| entry.index).collect();
    assert_eq!(indexes, [2, 3, 4]);
    let copied = replica.take_copied();
    let [
        Copied {
            first: Index(3),
            entries: Ok(entries),
        },
    ] = &copied[..]
    else {
        panic!("{copied:?}");
    };
    assert_eq!((entries.len(), entries[0].index), (1, 3));
    assert!(replica.take_copied().is_empty(), "once");
    let arrived = disk.list(DIRECTORY).unwrap();
    assert!(arrived.is_empty(), "{arrived:?}");
    let done = disk.operations() - operations;
    assert_eq!(done, 3, "a write, a sync and a removal");
}

#[test]
fn one_segment_stays_beside_what_is_needed() {
    let disk = TestDisk::default();
    let mut answered = 0;
    live(&disk, &mut answered).unwrap();
    let Ok(Opened::Ready(found)) = opened(&disk) else {
        panic!("it has lived");
    };
    let log = disk.list("member/wal").unwrap();
    assert_eq!(found.log.snapshot_index, Index(40));
    assert!(log.len() <= 3, "{log:?}");
}

#[test]
fn no_write_waits_until_old_segments_are_gone() {
    let disk = TestDisk::default();
    let Ok(Opened::Empty(vacant)) = opened(&disk) else {
        panic!("the disk is new");
    };
    let mut replica = vacant.begin(METADATA).unwrap();
    replica.purge_aside();
    for last in (2..=40).step_by(2) {
        carry_out(&mut replica, vec![Work::Append(write(last))]).unwrap();
    }
    let segments = || disk.list("member/wal").unwrap();
    let before = segments();
    let checkpointed = Write {
        number: WriteNumber(41),
        snapshot: Some(record(38)),
        purge_before: Some(Index(39)),
        must_sync: true,
        ..Write::default()
    };
    let answers = carry_out(&mut replica, vec![Work::Append(checkpointed)]).unwrap();
    assert!(matches!(answers[..], [Input::Written(WriteNumber(41))]));
    assert_eq!(segments(), before);

    let mut purge = replica.take_purge().expect("there is more than is kept");
    assert!(replica.take_purge().is_none(), "once");
    assert_eq!(purge.left(), replica.batch().purged);
    assert!(purge.left() > 2, "{before:?}");
    for gone in 1..=purge.left() {
        purge.step(&mut disk.clone()).unwrap();
        assert_eq!(segments(), before[gone..], "the oldest first");
    }
    assert_eq!(purge.left(), 0);
}

#[test]
fn an_image_without_a_log_is_refused() {
    let disk = TestDisk::default();
    write_checkpoint::<_, DiskError>(&mut disk.clone(), &contents(9), std::iter::empty()).unwrap();
    let refused = opened(&disk).err();
    assert!(matches!(refused, Some(OpenError::ImageWithoutLog)));
}

#[test]
fn entries_for_followers_and_backups_keep_no_segment_mapped() {
    let disk = TestDisk::default();
    let Ok(Opened::Empty(vacant)) = opened(&disk) else {
        panic!("the disk is new");
    };
    let mut replica = vacant.begin(METADATA).unwrap();
    let (first, last, bytes_max) = (Index(1), Index(2), u64::MAX);
    let work = vec![
        Work::Append(write(2)),
        Work::Read {
            first,
            last,
            bytes_max,
        },
        Work::Copy {
            first,
            last,
            bytes_max,
        },
    ];
    let queued = (
        carry_out(&mut replica, work).unwrap(),
        replica.take_copied(),
    );
    assert_eq!(disk.live_maps(), 1);
    carry_out(&mut replica, vec![Work::Append(write(4))]).unwrap();
    assert_eq!(disk.live_maps(), 0);
    assert_eq!(queued.1[0].entries, Ok(write(2).entries));
}
