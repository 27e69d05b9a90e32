//! Tests that checkpoints are crash-safe and isolated from concurrent writes.

use bytes::Bytes;

use super::*;
use crate::files::checkpoint::load;
use crate::primitives::types::LeaseId;
use crate::store::mvcc::Store;
use crate::testing::{Loss, TestDisk, contents};

fn row(main: i64) -> Row {
    Row {
        main,
        sub: 0,
        tombstone: false,
        key_value: Bytes::from(format!("\x0a\x08key-{main:04}")),
    }
}

fn put(store: &mut Store, key: &str) {
    store.begin().put(key.as_bytes(), b"value", LeaseId(0));
}

fn write(disk: &TestDisk, index: u64) -> Result<CheckpointDone, CheckpointError> {
    let rows = (2..index as i64 * 3).map(|main| Ok(row(main)));
    write_checkpoint(&mut disk.clone(), &contents(index), rows)
}

/// Asserts that the checkpoint is complete and returns its index.
fn verified_index(disk: &TestDisk) -> u64 {
    let loaded = load(disk.bytes(DATABASE).into()).unwrap();
    let index = loaded.contents.consistent_index.0;
    assert_eq!(loaded.contents, contents(index));
    let rows: Vec<_> = loaded.rows.collect::<Result<_, _>>().unwrap();
    assert_eq!(rows, (2..index as i64 * 3).map(row).collect::<Vec<_>>());
    index
}

fn snap_path(index: u64) -> String {
    format!("{DIRECTORY}/{}", snap::file_name(&contents(index)))
}

#[test]
fn checkpoint_is_durable_when_the_job_ends() {
    let disk = TestDisk::with_directory(PARENT);
    let done = write(&disk, 10).unwrap();
    for loss in Loss::ALL {
        let disk = disk.after_loss(loss);
        assert_eq!(verified_index(&disk), 10);
        let database = disk.bytes(DATABASE);
        assert_eq!((done.index, done.bytes), (Index(10), database.len() as u64));
        assert_eq!(disk.bytes(&snap_path(10)), snap::encode(&contents(10)));
        assert_eq!(disk.list(DIRECTORY).unwrap().len(), 2);
    }
}

#[test]
fn power_loss_leaves_an_intact_checkpoint_and_no_premature_snap_file() {
    let mut steps = 0;
    for operations in 0.. {
        let disk = TestDisk::with_directory(PARENT);
        write(&disk, 10).unwrap();
        disk.fail_from(Some(disk.operations() + operations));
        let crashed = write(&disk, 300).is_err();
        for loss in Loss::ALL {
            let disk = disk.after_loss(loss);
            let index = verified_index(&disk);
            assert!(index == 300 || crashed, "step {operations}, {loss:?}");
            if let Some(file) = disk.files(DIRECTORY).remove(&snap_path(300)) {
                let expected = (300, snap::encode(&contents(300)));
                assert_eq!((index, file), expected, "step {operations}, {loss:?}");
            }
            // After the crash, the next checkpoint succeeds and removes all temporary files.
            write(&disk, 301).unwrap();
            assert_eq!(verified_index(&disk), 301);
            let names = disk.list(DIRECTORY).unwrap();
            let is_expected = |name: &String| name == "db" || snap::is_file_name(name);
            assert!(names.iter().all(is_expected), "{names:?}");
        }
        if !crashed {
            steps = operations;
            break;
        }
    }
    assert!(steps >= 10, "{steps} steps");
}

#[test]
fn newest_five_snap_files_are_retained() {
    let disk = TestDisk::with_directory(PARENT);
    for index in 1..=9 {
        write(&disk, index).unwrap();
    }
    let expected = (5..=9).map(snap_path).chain([DATABASE.to_owned()]);
    assert!(disk.files(DIRECTORY).into_keys().eq(expected));
}

#[test]
fn batched_rows_have_no_gaps_or_duplicates() {
    let mut store = Store::new();
    for _ in 2..5_000 {
        put(&mut store, "key");
    }
    let job = Job::new(contents(11), &store.view());
    let revisions: Vec<_> = job.rows().map(|row| row.unwrap().main).collect();
    assert_eq!(revisions, Vec::from_iter(2..5_000));
}

#[test]
fn replaced_store_aborts_the_job_and_keeps_the_old_checkpoint() {
    let disk = TestDisk::with_directory(PARENT);
    write(&disk, 10).unwrap();
    let mut store = Store::new();
    put(&mut store, "key");
    let job = Job::new(contents(11), &store.view());
    store.replace(Store::new());
    assert_eq!(
        job.write(&mut disk.clone()),
        Err(CheckpointError::Superseded)
    );
    assert_eq!(verified_index(&disk), 10);
}

#[test]
fn job_is_isolated_from_later_writes_and_compactions() {
    let mut store = Store::new();
    for number in 0..3_000 {
        put(&mut store, &format!("key-{}", number % 1_000));
    }
    let job = Job::new(contents(11), &store.view());
    put(&mut store, "later");
    store.compact(store.revision()).unwrap();
    store.compact_step(usize::MAX);
    let disk = TestDisk::with_directory(PARENT);
    job.write(&mut disk.clone()).unwrap();
    drop(job);
    let loaded = load(disk.bytes(DATABASE).into()).unwrap();
    let revisions: Vec<_> = loaded.rows.map(|row| row.unwrap().main).collect();
    assert_eq!(revisions, (2..3_002).collect::<Vec<_>>());
}

#[test]
fn data_hash_equals_the_hash_of_the_encoded_file() {
    let mut store = Store::new();
    for number in 0..200 {
        let (key, value) = (format!("key-{}", number % 50), vec![b'v'; number]);
        store.begin().put(key.as_bytes(), &value, LeaseId(0));
        if number == 100 {
            store.begin().delete_range(b"key-1", b"key-2", |_, _| ());
            crate::testing::evict_all(&store.view());
        }
    }
    store.compact(Revision(80)).unwrap();
    let contents = Contents {
        consistent_index: Index(0),
        term: crate::primitives::types::Term(0),
        storage_version: None,
        ..contents(10)
    };
    let job = Job::new(contents, &store.view());
    assert_eq!(job.data_hash(), job.stream_header(drop).map(|it| it.hash));
}

#[test]
fn checkpoint_gives_way_to_a_snapshot_only_if_both_do_not_fit() {
    let mut disk = TestDisk::with_directory(DIRECTORY);
    let job = Job::new(contents(10), &Store::new().view());
    let run = |disk: &mut TestDisk| {
        crate::machine::replica::run_repairing_checkpoint(disk, job.clone(), |_| Vec::new()).0
    };
    let snapshot = format!("{DIRECTORY}/0000000000000020.snap.db");
    disk.put(&snapshot, b"received");
    run(&mut disk).unwrap();
    disk.fill();
    assert_eq!(run(&mut disk), Err(CheckpointError::Superseded));
    disk.remove(&snapshot).unwrap();
    assert!(matches!(run(&mut disk), Err(CheckpointError::Disk(_))));
}
