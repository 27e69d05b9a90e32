//! Tests that large requests and streams of compactions hold up neither Raft nor other work.

use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::files::checkpoint::DATABASE;
use quorate_core::primitives::types::LeaseId;
use quorate_core::protocol::interface::{Config, Input, MemoryPressure, Request, Response};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;

use super::client::{put_request, txn};
use super::cluster::Cluster;

const KEYS: usize = 6_000;
const LEASE: i64 = 7;

/// Writes `KEYS` keys that start with `k`, in one revision.
fn fill(cluster: &mut Cluster, lease: i64) {
    let put = |key| pb::PutRequest {
        lease,
        ..put_request(&format!("k{key}"), "value")
    };
    let puts = (0..KEYS).map(put).map(Operation::RequestPut);
    cluster.apply(cluster.leader(), |it| it.txn = Some(txn(Vec::new(), puts)));
}

/// Returns a cluster in which a request that visits all keys takes about five simulated seconds.
fn slow_cluster() -> (Cluster, u64) {
    filled_cluster(|it| it.rows_per_flush = NonZeroUsize::new(10).unwrap())
}

fn filled_cluster(configure: fn(&mut Config)) -> (Cluster, u64) {
    let mut cluster = Cluster::with_config(3, configure);
    let leader = cluster.leader();
    cluster.grant(leader, LEASE, 3600);
    fill(&mut cluster, LEASE);
    (cluster, leader)
}

fn delete_all() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: Bytes::from_static(b"k"),
        range_end: Bytes::from_static(b"l"),
        prev_kv: false,
    }
}

#[test]
fn raft_keeps_running_while_a_large_request_is_applied() {
    let pb::DeleteRangeRequest { key, range_end, .. } = delete_all();
    let range = Operation::RequestRange(pb::RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        ..Default::default()
    });
    let exists = pb::Compare {
        result: pb::compare::CompareResult::Greater as i32,
        key,
        range_end,
        ..Default::default()
    };
    let mut requests: [pb::InternalRaftRequest; 4] = Default::default();
    requests[0].delete_range = Some(delete_all());
    requests[1].lease_revoke = Some(pb::LeaseRevokeRequest { id: LEASE });
    requests[2].txn = Some(txn(vec![exists], []));
    requests[3].txn = Some(txn(Vec::new(), [range]));
    for mut request in requests {
        let (mut cluster, leader) = slow_cluster();
        let before = cluster.status(leader);
        let large = cluster.propose(leader, |it| {
            request.header = it.header.take();
            *it = request;
        });
        cluster.run_until("the start", |it| it.nodes[&leader].has_apply_backlog());
        let put = cluster.start_put(leader, "other", "value");
        cluster.run_for(Duration::from_secs(3));
        let during = cluster.status(leader);
        assert_eq!(during.committed.0, before.committed.0 + 2);
        assert_eq!(during.applied, before.applied);
        assert_eq!(during.revision, before.revision);
        assert_eq!(cluster.read_locally(leader, "k0").as_deref(), Some("value"));
        assert_eq!(cluster.nodes[&leader].deadline(), cluster.now);
        // The last request outlasts the request timeout.
        let _ = (cluster.response(large), cluster.response(put));
        cluster.run_until("the end", |it| {
            it.status(leader).applied >= during.committed
        });
        assert_eq!(cluster.read(leader, "other").as_deref(), Some("value"));
        assert_eq!(cluster.status(leader).term, before.term);
    }
}

#[test]
fn checkpoint_and_lease_query_wait_for_a_partly_applied_request() {
    let (mut cluster, leader) = slow_cluster();
    let id = LeaseId(LEASE);
    let query = cluster.request(leader, Request::LeaseTimeToLive { id, keys: true });
    let delete = cluster.propose(leader, |it| it.delete_range = Some(delete_all()));
    cluster.run_until("the start", |it| it.nodes[&leader].has_apply_backlog());
    let index = cluster.checkpoint(leader);
    assert!(cluster.responses.contains_key(&delete));
    assert_eq!(index, cluster.status(leader).applied);
    let Ok(Response::LeaseTimeToLive(lease)) = cluster.response(query) else {
        panic!("expected the lease")
    };
    assert!(
        [0, KEYS].contains(&lease.keys.len()),
        "{}",
        lease.keys.len()
    );
}

#[test]
fn renewal_overtakes_a_large_request_but_not_the_grant_or_revocation_of_its_lease() {
    let (mut cluster, leader) = slow_cluster();
    cluster.grant(leader, 8, 2);
    cluster.grant(leader, 9, 60);
    let delete = cluster.propose(leader, |it| it.delete_range = Some(delete_all()));
    let (revoke, grant) = (
        pb::LeaseRevokeRequest { id: 9 },
        pb::LeaseGrantRequest { id: 10, ttl: 30 },
    );
    cluster.propose(leader, |it| it.lease_revoke = Some(revoke));
    cluster.propose(leader, |it| it.lease_grant = Some(grant));
    cluster.run_for(Duration::from_millis(500));
    let [unaffected, revoked, granted] =
        [8, 9, 10].map(|id| cluster.request(leader, Request::LeaseRenew(LeaseId(id))));
    let renewed = |ttl| Ok(Response::LeaseRenewed { ttl });
    assert_eq!(cluster.response(unaffected), renewed(2));
    assert!(!cluster.responses.contains_key(&delete));
    assert_eq!(cluster.response(revoked), renewed(0));
    assert_eq!(cluster.response(granted), renewed(30));
}

#[test]
fn lease_does_not_expire_during_a_large_request() {
    let (mut cluster, leader) = slow_cluster();
    cluster.grant(leader, 8, 2);
    cluster.apply(leader, |it| it.delete_range = Some(delete_all()));
    let renewed = cluster.call(leader, Request::LeaseRenew(LeaseId(8)));
    assert_eq!(renewed, Ok(Response::LeaseRenewed { ttl: 2 }));
}

#[test]
fn stream_of_compactions_starves_no_checkpoint_backup_or_physical_compaction() {
    let mut cluster = Cluster::new(1);
    let mut tickets = Vec::new();
    // Each round leaves more work than the compaction steps between two rounds can do.
    for round in 0..12 {
        fill(&mut cluster, 0);
        fill(&mut cluster, 0);
        let revision = cluster.status(1).revision.0;
        let compaction = cluster.start_compaction(1, revision, true);
        cluster.flush(1);
        assert!(cluster.nodes[&1].counts().is_compacting);
        if round == 0 {
            let others = [Request::Checkpoint, Request::Snapshot];
            tickets.extend(others.map(|request| cluster.request(1, request)));
            tickets.push(compaction);
        }
        tickets.retain(|it| cluster.responses.remove(it).is_none_or(|it| it.is_err()));
    }
    assert!(tickets.is_empty(), "{tickets:?}");
}

#[test]
fn checkpoint_does_not_depend_on_the_progress_of_a_compaction() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    fill(&mut cluster, 0);
    fill(&mut cluster, 0);
    let follower = cluster.follower();
    let _blocks_compaction = cluster.nodes[&follower].view().pin();
    cluster.compact(leader, 3, true).unwrap();
    cluster.wait_until_caught_up(follower);
    assert_eq!(cluster.checkpoint(follower), cluster.checkpoint(leader));
    assert!(cluster.nodes[&follower].counts().is_compacting);
    let file = |id| cluster.disks[&id].files.bytes(DATABASE);
    assert!(file(follower) == file(leader));
}

#[test]
fn request_times_out_between_two_steps_of_its_apply() {
    let start = || {
        let (mut cluster, leader) = slow_cluster();
        let ticket = cluster.propose(leader, |it| it.delete_range = Some(delete_all()));
        cluster.run_until("a backlog", |it| it.nodes[&leader].has_apply_backlog());
        (cluster, leader, ticket)
    };
    // An identical cluster shows which flush is the last, so that the timeout comes just before it.
    let ((mut ahead, ..), (mut cluster, leader, ticket)) = (start(), start());
    ahead.node(leader).flush(&mut Vec::new());
    while ahead.node(leader).has_apply_backlog() {
        ahead.node(leader).flush(&mut Vec::new());
        cluster.node(leader).flush(&mut Vec::new());
    }
    cluster.now = cluster.now.after(cluster.config(leader).request_timeout);
    cluster.handle(leader, Input::Wake);
    let error = cluster.response(ticket).unwrap_err();
    assert!(error.to_string().contains("timed out"), "{error}");
}

#[test]
fn alarm_that_is_applied_after_the_request_timeout_still_ends_by_itself() {
    let (mut cluster, leader) =
        filled_cluster(|it| it.rows_per_flush = NonZeroUsize::new(2).unwrap());
    let follower = cluster.follower();
    cluster.restart_with(follower, |it| it.rows_per_flush = NonZeroUsize::MAX);
    cluster.start_put(leader, "a", "b");
    cluster.propose(leader, |it| it.delete_range = Some(delete_all()));
    cluster.handle(leader, Input::AlarmRecorded(true));
    cluster.handle(leader, Input::MemoryMeasured(MemoryPressure::Exhausted));
    cluster.flush(leader);
    cluster.handle(leader, Input::MemoryMeasured(MemoryPressure::None));
    cluster.run_for(2 * cluster.config(leader).request_timeout);
    assert!(cluster.node(leader).has_apply_backlog());
    assert!(!cluster.status(follower).alarms.is_empty());
    cluster.run_until("the alarm's end", |it| {
        it.status(follower).alarms.is_empty()
    });
}
