//! Tests the snapshots that a node streams for backups.

use bytes::Bytes;
use quorate_core::boundary::{Request, Response};
use quorate_core::checkpoint::{self, DATABASE, SharedJob};
use quorate_core::disk::{Disk as _, DiskFile as _};

use super::cluster::Cluster;

fn wait_for_snapshot(cluster: &mut Cluster, ticket: u64) -> SharedJob {
    match cluster.response(ticket) {
        Ok(Response::Image(job)) => job,
        other => panic!("expected a snapshot: {other:?}"),
    }
}

/// Streams the whole snapshot into a buffer.
fn stream_to_bytes(job: &SharedJob) -> Bytes {
    let outline = job.stream_header().unwrap();
    let mut snapshot = Vec::new();
    let sent = job.stream(&outline, |bytes| {
        snapshot.extend_from_slice(bytes);
        Ok(())
    });
    sent.unwrap();
    assert_eq!(snapshot.len() as u64, outline.bytes);
    snapshot.into()
}

fn row_count(snapshot: Bytes) -> usize {
    checkpoint::load(snapshot).unwrap().rows.count()
}

#[test]
fn backup_equals_the_checkpoint_despite_concurrent_writes() {
    let mut cluster = Cluster::new(1);
    for number in 0..3000 {
        let ticket = cluster.put(1, &format!("key{number}"), "before");
        cluster.response(ticket).unwrap();
    }
    let ticket = cluster.request(1, |_| Request::Checkpoint);
    cluster.response(ticket).unwrap();
    let ticket = cluster.request(1, |_| Request::Image);
    let job = wait_for_snapshot(&mut cluster, ticket);
    let ticket = cluster.put(1, "key", "after");
    cluster.response(ticket).unwrap();
    let mut files = cluster.disks[&1].files.clone();
    let written = files.open(DATABASE).unwrap().read().unwrap();
    assert!(stream_to_bytes(&job) == written);
}

#[test]
fn backup_waits_for_a_compaction_and_delays_the_next() {
    let mut cluster = Cluster::new(1);
    for number in 0..5000 {
        let ticket = cluster.put(1, "key", &number.to_string());
        cluster.response(ticket).unwrap();
    }
    let ticket = cluster.compact(1, 4500, false);
    cluster.response(ticket).unwrap();
    let ticket = cluster.request(1, |_| Request::Image);
    let job = wait_for_snapshot(&mut cluster, ticket);
    let pinned_rows = row_count(stream_to_bytes(&job));
    assert!(
        pinned_rows < 600,
        "{pinned_rows} rows: the snapshot must exclude compacted rows"
    );
    let ticket = cluster.compact(1, 5000, false);
    cluster.response(ticket).unwrap();
    let next = cluster.request(1, |_| Request::Image);
    for _ in 0..20 {
        cluster.step();
    }
    assert_eq!(
        row_count(stream_to_bytes(&job)),
        pinned_rows,
        "the snapshot pins its rows"
    );
    assert!(!cluster.responses.contains_key(&next));
    drop(job);
    let job = wait_for_snapshot(&mut cluster, next);
    assert!(row_count(stream_to_bytes(&job)) < 10);
}

#[test]
fn physical_compaction_waits_for_a_backup_without_timing_out() {
    let mut cluster = Cluster::new(1);
    for value in ["old", "new"] {
        let ticket = cluster.put(1, "key", value);
        cluster.response(ticket).unwrap();
    }
    let ticket = cluster.request(1, |_| Request::Image);
    let job = wait_for_snapshot(&mut cluster, ticket);
    let compaction = cluster.compact(1, 3, true);
    let until = cluster.now.after(2 * cluster.config(1).request_timeout);
    while cluster.now < until {
        cluster.step();
    }
    assert_eq!(cluster.responses.get(&compaction), None);
    drop(job);
    assert!(matches!(
        cluster.response(compaction),
        Ok(Response::Compact(_))
    ));
}

#[test]
fn startup_does_not_copy_large_values_from_the_checkpoint_or_wal() {
    let mut cluster = Cluster::new(1);
    let value = "v".repeat(100_000);
    for key in 0..40 {
        let ticket = cluster.put(1, &key.to_string(), &value);
        cluster.response(ticket).unwrap();
        if key == 20 {
            let ticket = cluster.request(1, |_| Request::Checkpoint);
            cluster.response(ticket).unwrap();
        }
    }
    cluster.restart(1);
    for key in ["0", "39"] {
        assert_eq!(cluster.read(1, key).as_ref(), Some(&value));
    }
    let view = cluster.nodes[&1].view();
    assert!(view.memory_bytes() < value.len());
    let ticket = cluster.put(1, "new", &value);
    cluster.response(ticket).unwrap();
    assert!(
        view.memory_bytes() > value.len(),
        "a newly written value is on the heap"
    );
}
