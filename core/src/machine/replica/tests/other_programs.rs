//! Tests of directories that other programs have copied or mixed up, or that etcd takes over.

use quorate_proto::raftpb::{Message, Snapshot};

use super::*;
use crate::files::checkpoint::{Contents, snap};

/// Returns a member whose WAL has the entries up to 12, and a commit index of 10.
fn member() -> (TestDisk, Replica<TestDisk>) {
    let (disk, mut replica) = new_replica();
    let work = (1..=6).map(|it| Work::Append(write(2 * it)));
    run_batch(&mut replica, work.collect()).unwrap();
    (disk, replica)
}

fn append_record(replica: &mut Replica<TestDisk>, record: SnapshotRecord) {
    let write = Write {
        snapshot: Some(record),
        must_sync: true,
        ..Write::default()
    };
    run_batch(replica, vec![Work::Append(write)]).unwrap();
}

fn snap_path(index: u64) -> String {
    format!("{DIRECTORY}/{}", snap::file_name(&contents(index)))
}

/// Starts a member, and returns the indexes that it replays.
fn start(disk: &TestDisk) -> Result<(Vec<u64>, Replica<TestDisk>), OpenError> {
    let Opened::Ready(found) = opened(disk)? else {
        panic!("the member has run before");
    };
    let replayed = found.log.entries.iter().map(|it| it.index).collect();
    Ok((
        replayed,
        found.recover_state(lease::Config::default(), None)?.1,
    ))
}

#[track_caller]
fn assert_refused(disk: &TestDisk, reason: &str) {
    let before = disk.files(DIRECTORY);
    let error = start(disk).err().expect("the start is refused").to_string();
    assert!(error.contains(reason), "{error}");
    assert!(disk.files(DIRECTORY) == before);
}

#[test]
fn a_copy_replays_from_its_own_checkpoint() {
    for copied_at in [0, 4, 6] {
        let (disk, mut replica) = member();
        for index in [4, 6, 9] {
            if index <= copied_at {
                checkpoint_at(&disk, index).unwrap();
            }
            append_record(&mut replica, record(index));
        }
        let (replayed, mut replica) = start(&disk).unwrap();
        assert_eq!(replayed, Vec::from_iter(copied_at + 1..=12));
        // The copy's next checkpoint can precede the last record in its WAL.
        checkpoint_at(&disk, 8).unwrap();
        append_record(&mut replica, record(8));
        assert_eq!(start(&disk).unwrap().0, [9, 10, 11, 12]);
    }
}

#[test]
fn an_old_db_file_among_newer_snap_files_is_refused() {
    let (disk, mut replica) = member();
    checkpoint_at(&disk, 9).unwrap();
    append_record(&mut replica, record(9));
    checkpoint_at(&disk, 4).unwrap();
    assert_refused(&disk, "snap/db ends at index 4");
}

#[test]
fn a_restored_wal_is_not_replayed_without_its_db_file() {
    let (disk, mut replica) = new_replica();
    let first = Write {
        entries: vec![Entry::normal(1, 1, Bytes::new())],
        hard_state: Some(state(1)),
        ..Write::default()
    };
    run_batch(&mut replica, vec![Work::Append(first)]).unwrap();
    append_record(
        &mut replica,
        SnapshotRecord {
            term: Term(1),
            ..record(1)
        },
    );
    assert_refused(&disk, "snap/db ends at index 0");
}

#[test]
fn a_db_file_from_another_history_is_refused() {
    let in_term = |term, index| Contents {
        term: Term(term),
        ..contents(index)
    };
    let mut other_cluster = contents(9);
    other_cluster.members[0].id = MemberId(5);
    other_cluster.conf_state.voters = vec![5];
    for (stored, reason) in [
        (other_cluster, "no cluster member in common"),
        (in_term(3, 40), "it is from term 3"),
        (in_term(1, 9), "different entries at index 9"),
        (contents(40), "entry 40, which the WAL never had"),
    ] {
        let (mut source, (disk, _)) = (TestDisk::default(), member());
        write_checkpoint::<_, DiskError>(&mut source, &stored, std::iter::empty()).unwrap();
        disk.put(DATABASE, &source.bytes(DATABASE));
        assert_refused(&disk, reason);
    }
}

#[test]
fn a_copy_of_the_wal_and_then_of_a_later_checkpoint_starts() {
    let (disk, _) = member();
    checkpoint_at(&disk, 40).unwrap();
    start(&disk).unwrap();
}

#[test]
fn a_snapshot_from_a_new_term_is_never_taken_for_a_foreign_file() {
    for operation in 0.. {
        let (disk, mut replica) = new_replica();
        let old = Write {
            hard_state: Some(HardState {
                term: 1,
                ..state(0)
            }),
            must_sync: true,
            ..Write::default()
        };
        run_batch(&mut replica, vec![Work::Append(old)]).unwrap();
        let install = Write {
            hard_state: Some(state(40)),
            install: Some(Box::new(received(&disk, 40).unwrap())),
            snapshot: Some(record(40)),
            must_sync: true,
            ..Write::default()
        };
        disk.fail_from(Some(disk.operations() + operation));
        let is_done = run_batch(&mut replica, vec![Work::Append(install)]).is_ok();
        for seed in 0..4 {
            start(&disk.power_loss(&mut Random(seed))).unwrap();
        }
        if is_done {
            return;
        }
    }
}

#[test]
fn etcd_gets_the_membership_of_a_db_file_without_a_snap_file() {
    let (mut disk, _) = member();
    checkpoint_at(&disk, 9).unwrap();
    let expected = disk.bytes(&snap_path(9));
    disk.remove(&snap_path(9)).unwrap();
    let (_, mut replica) = start(&disk).unwrap();

    let snapshot = Some(Snapshot::new(9, TERM, record(9).conf_state, Bytes::new()));
    let mut message = Message {
        snapshot,
        ..Message::default()
    };
    snapshot_to_send(&mut disk, &mut message).unwrap();
    assert_eq!(
        message.snapshot.unwrap().data,
        snap::membership(&expected.clone().into())
    );

    append_record(&mut replica, record(9));
    assert_eq!(
        disk.power_loss(&mut Random(0)).bytes(&snap_path(9)),
        expected
    );
}
