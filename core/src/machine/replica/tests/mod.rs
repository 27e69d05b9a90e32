//! Tests of a replica's batching and crash consistency on a simulated disk.

mod other_programs;

use bytes::Bytes;
use quorate_proto::raftpb::{ConfState, Entry, HardState};

use super::*;
use crate::files::checkpoint::{DATABASE, DIRECTORY, SnapshotFileWriter, load, write_checkpoint};
use crate::files::wal::Options;
use crate::machine::replica::OpenError;
use crate::primitives::disk::DiskFile as _;
use crate::primitives::types::{ClusterId, MemberId, Term};
use crate::protocol::interface::SnapshotRecord;
use crate::state::apply;
use crate::store::lease;
use crate::testing::{Loss, Random, TestDisk, contents};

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

fn new_replica() -> (TestDisk, Replica<TestDisk>) {
    let disk = TestDisk::default();
    let Ok(Opened::Empty(empty)) = opened(&disk) else {
        panic!("a new disk must be empty");
    };
    (disk, empty.begin(METADATA).unwrap())
}

/// Writes a checkpoint of an empty store at `index`.
fn checkpoint_at(disk: &TestDisk, index: u64) -> Result<(), DiskError> {
    write_checkpoint(&mut disk.clone(), &contents(index), std::iter::empty()).map(drop)
}

fn read(first: u64, last: u64) -> Work {
    Work::Read {
        first: Index(first),
        last: Index(last),
        bytes_max: u64::MAX,
    }
}

fn copy(first: u64, last: u64) -> Work {
    Work::Copy {
        first: Index(first),
        last: Index(last),
        bytes_max: u64::MAX,
    }
}

/// Builds a WAL write with the two entries `last - 1` and `last`, and a commit index of `last - 2`.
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

/// Stores a snapshot at `index` on `disk`, as if a peer had sent it.
fn received(disk: &TestDisk, index: u64) -> Result<Install, DiskError> {
    let source_disk = TestDisk::default();
    let mut stored = contents(index);
    stored.conf_state.voters.push(2);
    stored.members.push(crate::files::checkpoint::MemberRecord {
        id: MemberId(2),
        ..Default::default()
    });
    write_checkpoint::<_, DiskError>(&mut source_disk.clone(), &stored, std::iter::empty())?;
    let mut writer = SnapshotFileWriter::begin(disk.clone(), Index(index), index)?;
    writer.write(&source_disk.bytes(DATABASE))?;
    let (path, content) = writer.finish()?;
    let loaded = load(content.bytes().clone()).unwrap();
    Ok(Install::new(path, &loaded.contents))
}

/// Runs `work` as one batch: appends it to the WAL and makes it durable. Returns the results, as
/// the inputs that the Raft node would receive.
fn run_batch(replica: &mut Replica<TestDisk>, mut work: Vec<Work>) -> Result<Vec<Input>, WalError> {
    let mut results = Vec::new();
    replica.append(&mut work)?;
    replica.finish_batch(&mut results)?;
    Ok(results)
}

/// Writes several WAL segments, takes a checkpoint, purges old segments, installs a snapshot and
/// then writes more entries. Sets `acknowledged` to the last index that was reported as durable.
fn run_workload(disk: &TestDisk, acknowledged: &mut u64) -> Result<(), OpenError> {
    let Opened::Empty(empty) = opened(disk)? else {
        panic!("a new disk must be empty");
    };
    let mut replica = empty.begin(METADATA)?;
    let mut append = |write: Write| -> Result<(), OpenError> {
        let results = run_batch(&mut replica, vec![Work::Append(write)])?;
        let [Input::Written(WriteNumber(last))] = results[..] else {
            panic!("expected exactly one Written: {results:?}");
        };
        *acknowledged = last;
        Ok(())
    };
    for last in [2, 4, 6, 8, 10, 12] {
        append(write(last))?;
    }
    checkpoint_at(disk, 9)?;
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

fn run_sequentially(check: &mut (dyn FnMut() + Send), read: &mut dyn FnMut()) {
    read();
    check();
}

#[test]
fn corrupt_checkpoint_is_not_preloaded() {
    let mut disk = TestDisk::default();
    run_workload(&disk, &mut 0).unwrap();
    let can_preload = |disk: &mut TestDisk| {
        preload_checkpoint(disk, lease::Config::default(), run_sequentially).is_some()
    };
    assert!(can_preload(&mut disk));
    let mut file = disk.open(DATABASE).unwrap();
    let original = file.read().unwrap();
    // Flipping any single bit must make `preload_checkpoint` reject the file. Skip the first 8 KiB,
    // which are bbolt's two meta pages.
    for at in (8192..original.len()).step_by(7) {
        file.write_at(at as u64, &[original[at] ^ 1]).unwrap();
        assert!(!can_preload(&mut disk), "byte {at}");
        file.write_at(at as u64, &[original[at]]).unwrap();
    }
}

#[test]
fn acknowledged_writes_survive_power_loss_at_any_point() {
    let (mut recoveries, mut preloads) = (0, 0);
    for operation in 0.. {
        let disk = TestDisk::default();
        disk.fail_from(Some(operation));
        let mut acknowledged = 0;
        let completed = run_workload(&disk, &mut acknowledged).is_ok();
        for seed in 0..12 {
            let mut disk = disk.power_loss(&mut Random(seed));
            let context =
                format!("operation {operation}, seed {seed}, {acknowledged} acknowledged");
            let preloaded =
                preload_checkpoint(&mut disk, lease::Config::default(), run_sequentially);
            let found = match opened(&disk).unwrap_or_else(|error| panic!("{context}: {error}")) {
                Opened::Ready(found) => found,
                Opened::Empty(_) | Opened::Begun(_) => {
                    assert_eq!(acknowledged, 0, "{context}");
                    continue;
                }
            };
            let base = found.log.snapshot_index.0;
            let last = base + found.log.entries.len() as u64;
            assert!(last >= acknowledged, "{context}: the log ends at {last}");
            if let Some(preloaded) = preloaded {
                let checkpoint = found.checkpoint.clone().expect(&context);
                let state =
                    apply::load_state(checkpoint, lease::Config::default()).expect(&context);
                assert_eq!(
                    preloaded.0.index, state.index,
                    "{context}: the preloaded checkpoint is outdated"
                );
                preloads += 1;
            }
            let recovered = found.recover_state(lease::Config::default(), None);
            let (_, mut replica) = recovered.unwrap_or_else(|error| panic!("{context}: {error}"));
            let next = Work::Append(write(last + 2));
            run_batch(&mut replica, vec![next]).unwrap();
            recoveries += 1;
        }
        if completed {
            break;
        }
    }
    assert!(recoveries > 500, "{recoveries} recoveries");
    assert!(preloads > 100, "{preloads} checkpoints preloaded");
}

#[test]
fn failed_sync_is_permanent_and_acknowledges_nothing() {
    let (disk, mut replica) = new_replica();
    let mut results = Vec::new();
    replica.append(&mut vec![Work::Append(write(2))]).unwrap();
    disk.fail_sync(Random(1));
    let error = replica.finish_batch(&mut results).unwrap_err();
    assert!(results.is_empty());
    let later = run_batch(&mut replica, vec![Work::Append(write(4))]);
    assert_eq!(later.unwrap_err(), error);
}

#[test]
fn failed_snapshot_install_fails_all_later_writes() {
    let (disk, mut replica) = new_replica();
    let install = received(&disk, 40).unwrap();
    install.discard(&mut disk.clone()).unwrap();
    let with_install = Write {
        install: Some(Box::new(install)),
        snapshot: Some(record(40)),
        ..write(42)
    };
    let error = run_batch(&mut replica, vec![Work::Append(with_install)]).unwrap_err();
    let later = run_batch(&mut replica, vec![Work::Append(write(2))]);
    assert_eq!(later.unwrap_err(), error);
}

#[test]
fn batch_is_synced_once_and_returns_results_in_order() {
    let (disk, mut replica) = new_replica();
    let unwanted = received(&disk, 40).unwrap();
    let work = vec![
        Work::Append(write(2)),
        read(2, 4),
        Work::Discard(unwanted),
        copy(3, 3),
        Work::Append(write(4)),
    ];
    let operations = disk.operations();
    let results = run_batch(&mut replica, work).unwrap();
    let [written, Input::EntriesRead { first, entries }] = &results[..] else {
        panic!("{results:?}");
    };
    assert!(matches!(written, Input::Written(WriteNumber(4))));
    let indexes = |entries: &[Entry]| entries.iter().map(|it| it.index).collect::<Vec<_>>();
    assert_eq!((first.0, indexes(entries)), (2, vec![2, 3, 4]));
    let [Copied { first, entries }] = replica.take_copied().try_into().unwrap();
    assert_eq!((first.0, indexes(&entries.unwrap())), (3, vec![3]));
    assert!(replica.take_copied().is_empty(), "the entries were taken");
    let files = disk.list(DIRECTORY).unwrap();
    assert!(files.is_empty(), "{files:?}");
    let done = disk.operations() - operations;
    assert_eq!(done, 3, "a write, a sync and a removal");
}

#[test]
fn purge_retains_one_extra_segment() {
    let disk = TestDisk::default();
    let mut acknowledged = 0;
    run_workload(&disk, &mut acknowledged).unwrap();
    let Ok(Opened::Ready(found)) = opened(&disk) else {
        panic!("the disk must hold a member after the workload");
    };
    let segments = disk.list("member/wal").unwrap();
    assert_eq!(found.log.snapshot_index, Index(40));
    assert!(segments.len() <= 3, "{segments:?}");
}

#[test]
fn deferred_purge_does_not_block_writes() {
    let (disk, mut replica) = new_replica();
    replica.defer_purges();
    for last in (2..=40).step_by(2) {
        run_batch(&mut replica, vec![Work::Append(write(last))]).unwrap();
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
    let results = run_batch(&mut replica, vec![Work::Append(checkpointed)]).unwrap();
    assert!(matches!(results[..], [Input::Written(WriteNumber(41))]));
    assert_eq!(segments(), before);

    let mut purge = replica.take_purge().unwrap();
    assert!(replica.take_purge().is_none(), "the purge was taken");
    assert_eq!(purge.remaining(), replica.batch().purged);
    assert!(purge.remaining() > 2, "{before:?}");
    for removed in 1..=purge.remaining() {
        purge.step(&mut disk.clone()).unwrap();
        assert_eq!(segments(), before[removed..], "the oldest goes first");
    }
    assert_eq!(purge.remaining(), 0);
}

#[test]
fn checkpoint_without_a_wal_is_rejected() {
    let disk = TestDisk::default();
    checkpoint_at(&disk, 9).unwrap();
    let error = opened(&disk).err();
    assert!(matches!(error, Some(OpenError::CheckpointWithoutWal)));
}

#[test]
fn entries_for_followers_and_backups_keep_no_segment_mapped() {
    let (disk, mut replica) = new_replica();
    let work = vec![Work::Append(write(2)), read(1, 2), copy(1, 2)];
    let _queued_for_followers = run_batch(&mut replica, work).unwrap();
    let copied = replica.take_copied();
    assert_eq!(disk.live_maps(), 1);
    run_batch(&mut replica, vec![Work::Append(write(4))]).unwrap();
    assert_eq!(disk.live_maps(), 0);
    assert_eq!(copied[0].entries, Ok(write(2).entries));
}

#[test]
fn read_of_a_damaged_entry_returns_nothing_and_closes_its_segment() {
    let (disk, mut replica) = new_replica();
    let run = |replica: &mut Replica<TestDisk>, work| {
        let mut results = Vec::new();
        replica.append(&mut vec![work]).unwrap();
        replica.finish_batch(&mut results).unwrap();
        results
    };
    run(&mut replica, Work::Append(write(2)));
    let (path, _) = disk.files("member/wal").pop_first().unwrap();
    disk.clone()
        .open(&path)
        .unwrap()
        .write_at(200, b"?")
        .unwrap();
    let results = run(&mut replica, read(1, 2));
    assert!(matches!(&results[..], [Input::EntriesRead { entries, .. }] if entries.is_empty()));
    let damage: Vec<_> = replica
        .take_damage()
        .into_iter()
        .map(|it| (it.path, it.data))
        .collect();
    assert_eq!(
        damage,
        [(
            path,
            crate::primitives::repair::DamagedData::Segment(Index(3))
        )]
    );
    run(&mut replica, Work::Append(write(4)));
    let results = run(&mut replica, read(3, 4));
    assert!(matches!(&results[..], [Input::EntriesRead { entries, .. }] if entries.len() == 2));
}

#[test]
fn a_full_disk_delays_a_write_and_leaves_the_wal_usable() {
    let (disk, mut replica) = new_replica();
    disk.fill();
    let mut last = 2;
    while replica.reserve(&[Work::Append(write(last))]).unwrap() {
        run_batch(&mut replica, vec![Work::Append(write(last))]).unwrap();
        last += 2;
    }
    assert!(last > 2 && !replica.reserve(&[Work::Append(write(last))]).unwrap());
    run_batch(&mut replica, vec![read(1, last - 2)]).unwrap();
    replica.close().unwrap();
}

#[test]
fn a_delayed_write_does_not_delay_the_deletion_of_an_unwanted_snapshot() {
    let (disk, mut replica) = new_replica();
    let unwanted = received(&disk, 40).unwrap();
    run_batch(&mut replica, vec![Work::Append(write(2))]).unwrap();
    disk.fill();
    let mut work: Vec<_> = (2..1000).map(|it| Work::Append(write(2 * it))).collect();
    work.push(Work::Discard(unwanted));
    assert!(!replica.reserve(&work).unwrap());
    assert!(disk.list(DIRECTORY).unwrap().is_empty());
}

#[test]
fn a_deleted_checkpoint_is_reported_once() {
    let (mut disk, mut replica) = new_replica();
    run_batch(&mut replica, [2, 4].map(write).map(Work::Append).into()).unwrap();
    checkpoint_at(&disk, 2).unwrap();
    let recorded = Write {
        snapshot: Some(record(2)),
        ..write(6)
    };
    run_batch(&mut replica, vec![Work::Append(recorded)]).unwrap();
    let mut missing = || {
        replica.find_missing_files().unwrap();
        Vec::from_iter(replica.take_damage().into_iter().map(|it| it.path))
    };
    assert!(missing().is_empty());
    disk.remove(DATABASE).unwrap();
    assert_eq!(missing(), [DATABASE]);
    assert!(missing().is_empty());
}

#[test]
fn recovery_makes_an_unrecorded_checkpoint_durable() {
    let (mut disk, mut replica) = new_replica();
    run_batch(&mut replica, [2, 4].map(write).map(Work::Append).into()).unwrap();
    drop(replica);
    let install = received(&disk, 2).unwrap();
    let name = disk.list(DIRECTORY).unwrap().remove(0);
    disk.rename(&format!("{DIRECTORY}/{name}"), DATABASE)
        .unwrap();
    let Ok(Opened::Ready(found)) = opened(&disk) else {
        panic!("the member has run before");
    };
    found.recover_state(lease::Config::default(), None).unwrap();
    let survivor = load(disk.after_loss(Loss::NamesOnly).bytes(DATABASE).into());
    assert_eq!(survivor.unwrap().contents.consistent_index, install.index());
}
