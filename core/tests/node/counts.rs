//! Tests the counters and timings that a node collects for metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_core::boundary::{Request, Response};
use quorate_core::node::Counts;
use quorate_core::{LeaseId, mvcc};
use quorate_proto::etcdserverpb as pb;

use super::cluster::Cluster;

fn propose(
    cluster: &mut Cluster,
    id: u64,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Response {
    let ticket = cluster.propose(id, fill);
    cluster.response(ticket).unwrap()
}

fn put_operation(key: &str, value: &str) -> pb::RequestOp {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    };
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put)),
    }
}

#[test]
fn all_members_count_applied_requests_and_only_the_leader_counts_renewals() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let ticket = cluster.put(leader, "a", "12345");
    cluster.response(ticket).unwrap();
    propose(&mut cluster, leader, |request| {
        let success = vec![put_operation("b", "1"), put_operation("c", "1")];
        request.txn = Some(pb::TxnRequest {
            success,
            ..Default::default()
        });
    });
    propose(&mut cluster, leader, |request| {
        let key = "a".into();
        request.delete_range = Some(pb::DeleteRangeRequest {
            key,
            ..Default::default()
        });
    });
    for (lease, ttl) in [(7, 60), (8, 64), (9, 65)] {
        let ticket = cluster.grant(leader, lease, ttl);
        cluster.response(ticket).unwrap();
    }
    let ticket = cluster.request(leader, |_| Request::LeaseRenew(LeaseId(7)));
    cluster.response(ticket).unwrap();
    propose(&mut cluster, leader, |request| {
        request.lease_revoke = Some(pb::LeaseRevokeRequest { id: 8 });
    });
    propose(&mut cluster, leader, |request| {
        request.compaction = Some(pb::CompactionRequest {
            revision: 4,
            physical: false,
        });
    });
    let is_done = |counts: &Counts| counts.compactions == 1 && !counts.is_compacting;
    cluster.run_until("compaction everywhere", |cluster| {
        cluster.nodes.values().all(|node| is_done(&node.counts()))
    });
    for (id, node) in &cluster.nodes {
        let counts = node.counts();
        let store = mvcc::Counts {
            ranges: 0,
            puts: 3,
            put_bytes: 10,
            deletes: 1,
            txns: 1,
            // Only the put of the deleted key is compacted. Its tombstone is kept, because it is
            // exactly at the compaction revision.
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
        propose(&mut cluster, 1, |request| {
            let success = (0..10_000).map(|key| put_operation(&key.to_string(), value));
            request.txn = Some(pb::TxnRequest {
                success: success.collect(),
                ..Default::default()
            });
        });
    }
    propose(&mut cluster, 1, |request| {
        request.compaction = Some(pb::CompactionRequest {
            revision: 3,
            physical: false,
        });
    });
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
    let ticket = cluster.put(1, "a", "1");
    cluster.response(ticket).unwrap();
    let untimed = cluster.nodes.get_mut(&1).unwrap().take_applied().count();
    assert_eq!(untimed, 0);
    cluster.nodes.get_mut(&1).unwrap().set_stopwatch(ticks);
    let ticket = cluster.put(1, "a", "2");
    cluster.response(ticket).unwrap();
    let node = cluster.nodes.get_mut(&1).unwrap();
    let applied: Vec<_> = node.take_applied().collect();
    assert_eq!(applied.len(), 1);
    assert_eq!((applied[0].operation, applied[0].succeeded), ("Put", true));
    assert!(applied[0].took >= Duration::from_millis(1));
    assert_eq!(
        node.take_applied().count(),
        0,
        "each timing is reported only once"
    );
}
