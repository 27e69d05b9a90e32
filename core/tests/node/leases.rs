//! Tests lease renewal and expiration, including across pauses of the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{LeaseId, MemberId, Time};
use quorate_core::protocol::interface::{Input, Request, Response};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::raftpb::Message;

use super::client::put_request;
use super::cluster::Cluster;

const RENEWED: Response = Response::LeaseRenewed { ttl: 3 };

impl Cluster {
    /// Renews lease 7, which has a TTL of three seconds, through member `id`.
    fn renew(&mut self, id: u64) {
        assert_eq!(self.call(id, Request::LeaseRenew(LeaseId(7))), Ok(RENEWED));
    }

    fn lease_count(&mut self, id: u64) -> usize {
        match self.call(id, Request::LeaseLeases) {
            Ok(Response::LeaseLeases(listed)) => listed.leases.len(),
            other => panic!("expected a lease list: {other:?}"),
        }
    }
}

#[test]
fn paused_leader_does_not_expire_a_lease_renewed_by_its_successor() {
    let (mut cluster, old) = Cluster::with_leader(3);
    cluster.grant(old, 7, 3);
    let paused = cluster.nodes.remove(&old).unwrap();
    let next = cluster.wait_for_leader();
    for _ in 0..5 {
        cluster.run_for(Duration::from_secs(1));
        cluster.renew(next);
    }
    // Resume the old leader. It still considers itself leader, and it has seen none of the
    // renewals, so in its view the lease expired long ago.
    cluster.nodes.insert(old, paused);
    cluster.handle(old, Input::Wake);
    cluster.flush(old);
    cluster.run_until("the old leader learns of the new one", |it| {
        it.status(old).leader == it.status(next).leader
    });
    cluster.run_for(Duration::from_secs(1));
    cluster.renew(next);
    assert_eq!(cluster.lease_count(old), 1);
}

#[test]
fn lease_renewed_during_a_pause_of_the_only_member_does_not_expire() {
    let mut cluster = Cluster::new(1);
    cluster.grant(1, 7, 3);
    cluster.run_for(Duration::from_secs(1));
    // Simulate a 60-second pause of the process. On resuming, the member handles its overdue timer
    // first, and only then the renewal that a client sent during the pause.
    cluster.now = Time(cluster.now.0 + 60_000_000_000);
    cluster.handle(1, Input::Wake);
    cluster.renew(1);
    // Without further renewals, the lease expires after its TTL.
    let renewed = cluster.now;
    cluster.run_until("the lease expires", |it| {
        it.nodes[&1].counts().leases_revoked == 1
    });
    let lifetime = cluster.now.since(renewed);
    assert!(
        lifetime > Duration::from_millis(2_900) && lifetime < Duration::from_secs(4),
        "{lifetime:?}"
    );
}

#[test]
fn concurrent_renewals_share_one_read_index_round() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    for lease in 1..=50 {
        cluster.grant(leader, lease, 60);
    }
    cluster.run_for(Duration::from_millis(50));
    let renew =
        |number: i64| cluster.request(leader, Request::LeaseRenew(LeaseId(1 + number % 50)));
    let renewals: Vec<_> = (0..2000).map(renew).collect();
    cluster.network.clear();
    cluster.flush(leader);
    let has_context = |(_, _, message): &&(u64, u64, Message)| !message.context.is_empty();
    let heartbeats = cluster.network.iter().filter(has_context).count();
    assert_eq!(heartbeats, 2, "expected one heartbeat per follower");
    for renewal in renewals {
        assert!(cluster.response(renewal).is_ok());
    }
}

#[test]
fn renewal_of_a_checkpointed_lease_does_not_wait_for_a_tick() {
    let mut cluster = Cluster::new(1);
    cluster.grant(1, 7, 3);
    let checkpoints = vec![pb::LeaseCheckpoint {
        id: 7,
        remaining_ttl: 2,
    }];
    let checkpoint = pb::LeaseCheckpointRequest { checkpoints };
    cluster.apply(1, |request| request.lease_checkpoint = Some(checkpoint));

    let (before, applied) = (cluster.now, cluster.node(1).applied());
    let renewal = cluster.request(1, Request::LeaseRenew(LeaseId(7)));
    cluster.flush(1);
    assert_eq!(
        cluster.node(1).applied(),
        applied.next(),
        "the saved TTL is cleared"
    );
    assert_eq!(
        (cluster.response(renewal), cluster.now),
        (Ok(RENEWED), before)
    );
}

/// Returns a three-member cluster and its leader, which has just granted lease 77 with a TTL of
/// three seconds and attached the key "leased" to it.
fn cluster_with_leased_key() -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.grant(leader, 77, 3);
    put_leased_key(&mut cluster, leader);
    (cluster, leader)
}

/// Puts the key "leased", attached to lease 77.
pub(crate) fn put_leased_key(cluster: &mut Cluster, id: u64) {
    let mut put = put_request("leased", "");
    put.lease = 77;
    cluster.apply(id, |request| request.put = Some(put));
}

/// Whether the key "leased" has been deleted on all members.
fn is_leased_key_deleted(cluster: &Cluster) -> bool {
    (1..=3).all(|id| cluster.read_locally(id, "leased").is_none())
}

#[test]
fn lease_expires_by_the_leaders_clock_and_deletes_its_keys() {
    let (mut cluster, leader) = cluster_with_leased_key();
    let granted_at = cluster.now;
    assert!(cluster.read(leader, "leased").is_some());
    cluster.run_until("the lease expires", is_leased_key_deleted);
    let lifetime = cluster.now.since(granted_at);
    assert!(lifetime >= Duration::from_millis(2_900), "{lifetime:?}");
}

#[test]
fn lease_expiry_during_leadership_transfer_does_not_busy_loop() {
    let (mut cluster, leader) = cluster_with_leased_key();
    let granted_at = cluster.now;
    let since = |cluster: &Cluster| cluster.now.since(granted_at);
    cluster.run_for(Duration::from_millis(2_500));
    // Partition the transfer target, so that the leadership transfer lasts until it times out.
    let next = cluster.follower();
    cluster.step();
    cluster.partitioned.push(next);
    let transfer = Request::TransferLeader(Some(MemberId(next)));
    let ticket = cluster.request(leader, transfer);
    cluster.run_until("the transfer times out", |cluster| {
        let deadline = cluster.nodes[&leader].deadline();
        assert!(
            deadline > cluster.now,
            "busy loop: the leader's timer is still due at {:?}",
            since(cluster)
        );
        cluster.responses.contains_key(&ticket)
    });
    assert!(
        since(&cluster) >= Duration::from_secs(3),
        "the lease must become due during the transfer"
    );
    assert!(cluster.response(ticket).is_err());
    cluster.partitioned.clear();
    cluster.run_until("the lease expires", is_leased_key_deleted);
}

#[test]
fn empty_entry_within_a_term_does_not_extend_leases() {
    let (mut cluster, leader) = cluster_with_leased_key();
    let granted_at = cluster.now;
    cluster.run_for(Duration::from_secs(2));
    // Propose an empty entry, like the one that raft-rs appends in place of a conf change that it
    // rejects. Unlike the empty entry of a new leader, it must not extend the lease.
    let applied = cluster.status(leader).applied;
    cluster.request(leader, Request::Propose(Bytes::new()));
    cluster.run_until("the empty entry is applied", |it| {
        it.status(leader).applied > applied
    });
    cluster.run_until("the lease expires", is_leased_key_deleted);
    let lifetime = cluster.now.since(granted_at);
    assert!(lifetime < Duration::from_secs(4), "{lifetime:?}");
}

#[test]
fn stale_leader_does_not_renew_leases() {
    let (mut cluster, old) = Cluster::with_leader(3);
    cluster.grant(old, 77, 60);
    let renewal = cluster.call(old, Request::LeaseRenew(LeaseId(77)));
    assert_eq!(renewal, Ok(Response::LeaseRenewed { ttl: 60 }));

    // Pause the leader until the other members elect a new one. Then resume the old leader, and
    // keep it cut off from the other members.
    let paused = cluster.nodes.remove(&old).unwrap();
    cluster.wait_for_leader();
    let others = std::mem::replace(&mut cluster.nodes, BTreeMap::from([(old, paused)]));
    let late = cluster.request(old, Request::LeaseRenew(LeaseId(77)));
    cluster.flush(old);
    assert!(
        cluster.nodes[&old].is_leader(),
        "the stale leader has not seen the new term"
    );
    assert!(!cluster.responses.contains_key(&late));

    // Bring the other members back. The stale leader learns of the new term from them, and rejects
    // the renewal.
    cluster.nodes.extend(others);
    assert_eq!(cluster.response(late), Err(RequestError::NotLeader));
}

#[test]
fn forwarded_renewal_outwaits_a_slow_quorum() {
    let mut cluster = Cluster::with_config(3, |config| config.election_ticks = 50);
    let leader = cluster.leader();
    cluster.grant(leader, 7, 60);
    cluster.partitioned.push(leader);
    let renewal = cluster.request(leader, Request::LeaseRenewForwarded(LeaseId(7)));
    cluster.run_for(Duration::from_secs(2));
    assert!(!cluster.responses.contains_key(&renewal));
    cluster.partitioned.clear();
    let renewed = Response::LeaseRenewed { ttl: 60 };
    assert_eq!(cluster.response(renewal), Ok(renewed));
}

#[test]
fn only_a_forwarded_renewal_stops_waiting_for_a_revocation_after_a_second() {
    // The limit also holds while the clock has not reached the request timeout.
    let mut cluster = Cluster::with_config(1, |it| it.request_timeout = Duration::from_secs(60));
    cluster.grant(1, 7, 3);
    cluster.apply(1, |it| it.alarm = Some(alarm(AlarmAction::Activate)));
    cluster.run_for(Duration::from_secs(4));
    let local = cluster.request(1, Request::LeaseRenew(LeaseId(7)));
    let forwarded = cluster.request(1, Request::LeaseRenewForwarded(LeaseId(7)));
    cluster.run_for(Duration::from_millis(900));
    assert!(!cluster.responses.contains_key(&forwarded));
    cluster.run_for(Duration::from_millis(300));
    let response = cluster.responses.remove(&forwarded);
    assert_eq!(response, Some(Err(RequestError::Timeout)));
    cluster.apply(1, |it| it.alarm = Some(alarm(AlarmAction::Deactivate)));
    let ended = Response::LeaseRenewed { ttl: 0 };
    assert_eq!(cluster.response(local), Ok(ended));
}

fn alarm(action: AlarmAction) -> pb::AlarmRequest {
    pb::AlarmRequest {
        action: action.into(),
        member_id: 1,
        alarm: pb::AlarmType::Corrupt.into(),
    }
}

#[test]
fn lease_that_expires_during_a_corrupt_alarm_is_revoked_when_the_alarm_ends() {
    let mut cluster = Cluster::new(1);
    cluster.grant(1, 7, 3);
    cluster.apply(1, |it| it.alarm = Some(alarm(AlarmAction::Activate)));
    cluster.run_for(Duration::from_secs(4));
    assert_eq!(cluster.lease_count(1), 1);
    cluster.apply(1, |it| it.alarm = Some(alarm(AlarmAction::Deactivate)));
    cluster.run_for(Duration::from_millis(100));
    assert_eq!(cluster.lease_count(1), 0);
}
