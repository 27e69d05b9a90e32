//! Tests the snapshots that a node streams for backups.

use bytes::Bytes;
use quorate_core::files::checkpoint::{self, DATABASE, SharedJob};
use quorate_core::files::wal;
use quorate_core::machine::replica;
use quorate_core::primitives::disk::{Disk as _, DiskFile as _};
use quorate_core::protocol::interface::{Request, Response};

use super::cluster::Cluster;

fn wait_for_snapshot(cluster: &mut Cluster, ticket: u64) -> SharedJob {
    match cluster.response(ticket) {
        Ok(Response::Snapshot(job)) => job,
        other => panic!("expected a snapshot: {other:?}"),
    }
}

fn backup(cluster: &mut Cluster) -> SharedJob {
    let ticket = cluster.request(1, Request::Snapshot);
    wait_for_snapshot(cluster, ticket)
}

/// Streams the whole snapshot into a buffer.
fn stream_to_bytes(job: &SharedJob) -> Bytes {
    let header = job.stream_header(drop).unwrap();
    let mut snapshot = Vec::new();
    let sent = job.stream(&header, |bytes| {
        snapshot.extend_from_slice(bytes);
        Ok(())
    });
    sent.unwrap();
    assert_eq!(snapshot.len() as u64, header.bytes);
    snapshot.into()
}

fn row_count(snapshot: Bytes) -> usize {
    checkpoint::load(snapshot).unwrap().rows.count()
}

#[test]
fn backup_equals_the_checkpoint_despite_concurrent_writes() {
    let mut cluster = Cluster::new(1);
    cluster.put_keys(3000, "before");
    cluster.checkpoint(1);
    let job = backup(&mut cluster);
    cluster.put(1, "key", "after").unwrap();
    let mut files = cluster.disks[&1].files.clone();
    let written = files.open(DATABASE).unwrap().read().unwrap();
    assert!(stream_to_bytes(&job) == written);
}

#[test]
fn backup_omits_compacted_rows_and_delays_the_next_compaction() {
    let mut cluster = Cluster::new(1);
    for number in 0..5000 {
        cluster.put(1, "key", &number.to_string()).unwrap();
    }
    cluster.compact(1, 4500, false).unwrap();
    let job = backup(&mut cluster);
    let pinned_rows = row_count(stream_to_bytes(&job));
    assert!(
        pinned_rows < 600,
        "{pinned_rows} rows: the snapshot must exclude compacted rows"
    );
    cluster.compact(1, 5000, false).unwrap();
    let next = cluster.request(1, Request::Snapshot);
    cluster.run_steps(20);
    assert_eq!(
        row_count(stream_to_bytes(&job)),
        pinned_rows,
        "compaction must not remove the rows of an open snapshot"
    );
    assert!(cluster.nodes[&1].counts().is_compacting);
    let job = wait_for_snapshot(&mut cluster, next);
    assert!(row_count(stream_to_bytes(&job)) < 10);
}

#[test]
fn physical_compaction_waits_for_a_backup_without_timing_out() {
    let mut cluster = Cluster::new(1);
    for value in ["old", "new"] {
        cluster.put(1, "key", value).unwrap();
    }
    let job = backup(&mut cluster);
    let compaction = cluster.start_compaction(1, 3, true);
    cluster.run_for(2 * cluster.config(1).request_timeout);
    assert_eq!(cluster.responses.get(&compaction), None);
    drop(job);
    let response = cluster.response(compaction);
    assert!(matches!(response, Ok(Response::Compact(_))));
}

#[test]
fn startup_does_not_copy_large_values_from_the_checkpoint_or_wal() {
    let restart_from_checkpoint = |cluster: &mut Cluster| {
        cluster.checkpoint(1);
        cluster.restart(1);
    };
    for restart in [restart_from_checkpoint, restart_from_wal_files] {
        let mut cluster = Cluster::new(1);
        let value = "v".repeat(100_000);
        for key in 0..40 {
            cluster.put(1, &key.to_string(), &value).unwrap();
        }
        restart(&mut cluster);
        for key in ["0", "39"] {
            assert_eq!(cluster.read(1, key).as_ref(), Some(&value));
        }
        let view = cluster.nodes[&1].view();
        assert!(view.memory_bytes() < value.len());
        cluster.put(1, "new", &value).unwrap();
        assert!(
            view.memory_bytes() > value.len(),
            "a newly written value is on the heap"
        );
    }
}

/// Restarts member 1 from real segments. `Cluster` keeps its log in memory.
fn restart_from_wal_files(cluster: &mut Cluster) {
    let (config, disk) = (cluster.config(1), cluster.disk(1));
    let metadata = wal::Metadata {
        member: config.member,
        cluster: config.cluster,
    };
    let options = wal::Options {
        segment_bytes: 1 << 20,
        ..Default::default()
    };
    replica::prepare(&mut disk.files).unwrap();
    let mut log = wal::Wal::create(disk.files.clone(), options.clone(), metadata).unwrap();
    let write = quorate_core::protocol::interface::Write {
        entries: disk.entries.values().cloned().collect(),
        hard_state: Some(disk.hard_state),
        ..Default::default()
    };
    log.append(&write).unwrap();
    log.flush().unwrap();
    drop(log);
    let replica::Opened::Ready(found) = replica::open(disk.files.clone(), options).unwrap() else {
        panic!("the WAL is empty");
    };
    cluster.start(1, found.recover_state(Default::default(), None).unwrap().0);
}
