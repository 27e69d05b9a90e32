//! Tests the counters and timings that a node collects for metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_core::machine::node::Counts;
use quorate_core::primitives::types::{LeaseId, Ticket};
use quorate_core::protocol::interface::{Input, Request};
use quorate_core::store::mvcc;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;

use super::client::{put_request, txn};
use super::cluster::Cluster;

fn txn_of(puts: impl IntoIterator<Item = pb::PutRequest>) -> pb::TxnRequest {
    txn(Vec::new(), puts.into_iter().map(RequestPut))
}

#[test]
fn all_members_count_applied_requests_and_only_the_leader_counts_renewals() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.put(leader, "a", "12345").unwrap();
    let txn = txn_of([put_request("b", "1"), put_request("c", "1")]);
    cluster.apply(leader, |request| request.txn = Some(txn));
    cluster.apply(leader, |request| {
        request.delete_range.get_or_insert_default().key = "a".into();
    });
    for (lease, ttl) in [(7, 60), (8, 64), (9, 65)] {
        cluster.grant(leader, lease, ttl);
    }
    cluster
        .call(leader, Request::LeaseRenew(LeaseId(7)))
        .unwrap();
    cluster.revoke(leader, 8);
    cluster.compact(leader, 4, false).unwrap();
    let is_done = |counts: &Counts| counts.compactions == 1 && !counts.is_compacting;
    cluster.run_until("compaction everywhere", |it| {
        it.nodes.values().all(|node| is_done(&node.counts()))
    });
    for (id, node) in &cluster.nodes {
        let counts = node.counts();
        let store = mvcc::Counts {
            ranges: 0,
            puts: 3,
            put_bytes: 10,
            deletes: 1,
            txns: 1,
            // The compaction removes one row: the put of "a" at revision 2. The tombstone of "a" is
            // kept, because it is exactly at the compaction revision, 4.
            rows_compacted: 1,
        };
        assert_eq!(counts.store, store, "{id:x}");
        assert_eq!((counts.leases_granted, counts.leases_revoked), (3, 1));
        assert_eq!(counts.lease_ttl_seconds, 60 + 64 + 65);
        assert_eq!((counts.lease_ttls[6], counts.lease_ttls[7]), (2, 1));
        assert_eq!(counts.leases_renewed, u64::from(*id == leader));
    }
}

#[test]
fn compaction_runs_in_the_background_with_pauses() {
    let mut cluster = Cluster::new(1);
    for value in ["old", "new"] {
        let txn = txn_of((0..10_000).map(|key| put_request(&key.to_string(), value)));
        cluster.apply(1, |request| request.txn = Some(txn));
    }
    cluster.compact(1, 3, false).unwrap();
    let mut pauses = 0;
    cluster.run_until("the end of the compaction", |cluster| {
        let node = &cluster.nodes[&1];
        let is_compacting = node.counts().is_compacting;
        if is_compacting {
            let pause = node.deadline().since(cluster.now);
            assert!(!pause.is_zero() && pause < Duration::from_millis(10));
            pauses += 1;
        }
        !is_compacting
    });
    assert!(pauses > 1);
}

#[test]
fn apply_latency_is_reported_only_with_a_stopwatch() {
    fn ticks() -> Duration {
        static TICKS: AtomicU64 = AtomicU64::new(0);
        Duration::from_millis(TICKS.fetch_add(1, Ordering::Relaxed))
    }
    let mut cluster = Cluster::new(1);
    cluster.put(1, "a", "1").unwrap();
    assert_eq!(cluster.latencies, []);
    cluster.restart_with(1, |it| it.stopwatch = Some(ticks));
    cluster.wait_until_published(1);
    cluster.latencies.clear();
    cluster.put(1, "a", "2").unwrap();
    cluster.flush(1);
    let applied = cluster.latencies;
    assert_eq!(applied.len(), 1);
    assert_eq!((applied[0].operation, applied[0].succeeded), ("Put", true));
    assert!(applied[0].took >= Duration::from_millis(1));
}

#[test]
fn checkpoint_is_awaited_from_its_request_until_its_reply() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "a", "1").unwrap();
    let is_awaited = |cluster: &Cluster| cluster.nodes[&1].counts().is_checkpoint_awaited;
    assert!(!is_awaited(&cluster));
    let (ticket, request) = (Ticket(u64::MAX), Request::Checkpoint);
    cluster.handle(1, Input::Request { ticket, request });
    assert!(is_awaited(&cluster));
    let mut outputs = Vec::new();
    cluster.node(1).flush(&mut outputs);
    assert!(is_awaited(&cluster));
    outputs.into_iter().for_each(|it| cluster.execute(1, it));
    cluster.run_until("the checkpoint", |it| !is_awaited(it));
}
