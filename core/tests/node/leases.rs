//! Tests lease renewal, including across pauses of the leader.

use std::time::Duration;

use quorate_core::boundary::{Input, Request, Response};
use quorate_core::node::Node;
use quorate_core::{LeaseId, Time};
use quorate_proto::raftpb::Message;

use super::cluster::Cluster;

const RENEWED: Response = Response::LeaseRenewed { ttl: 3 };

impl Cluster {
    /// Renews lease 7, which has a TTL of three seconds, through member `id`.
    fn renew(&mut self, id: u64) {
        let renewal = self.request(id, |_| Request::LeaseRenew(LeaseId(7)));
        assert_eq!(self.response(renewal), Ok(RENEWED));
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now.after(time);
        self.run_until("some time passes", |cluster| cluster.now >= end);
    }

    fn lease_count(&mut self, id: u64) -> usize {
        let listed = self.request(id, |_| Request::LeaseLeases);
        match self.response(listed) {
            Ok(Response::LeaseLeases(listed)) => listed.leases.len(),
            other => panic!("expected a lease list: {other:?}"),
        }
    }
}

#[test]
fn paused_leader_does_not_expire_a_lease_renewed_by_its_successor() {
    let mut cluster = Cluster::new(3);
    let old = cluster.leader();
    let grant = cluster.grant(old, 7, 3);
    cluster.response(grant).unwrap();
    let paused = cluster.nodes.remove(&old).unwrap();
    cluster.run_until("another leader", |cluster| {
        cluster.nodes.values().any(Node::is_leader)
    });
    let next = cluster.leader();
    for _ in 0..5 {
        cluster.run_for(Duration::from_secs(1));
        cluster.renew(next);
    }
    // The old leader resumes. It still considers itself leader, and by its deadline the lease
    // expired long ago.
    cluster.nodes.insert(old, paused);
    cluster.handle(old, Input::Wake);
    cluster.flush(old);
    cluster.run_until("the old leader learns of the new one", |cluster| {
        cluster.status(old).leader == cluster.status(next).leader
    });
    cluster.run_for(Duration::from_secs(1));
    cluster.renew(next);
    assert_eq!(cluster.lease_count(old), 1);
}

#[test]
fn lease_renewed_during_a_pause_of_the_only_member_does_not_expire() {
    let mut cluster = Cluster::new(1);
    let grant = cluster.grant(1, 7, 3);
    cluster.response(grant).unwrap();
    cluster.run_for(Duration::from_secs(1));
    // After a 60-second pause, the timer fires before the member reads the renewal that is waiting
    // in its socket.
    cluster.now = Time(cluster.now.0 + 60_000_000_000);
    cluster.handle(1, Input::Wake);
    cluster.renew(1);
    // Without further renewals, the lease expires after its TTL.
    let renewed = cluster.now;
    cluster.run_until("the lease expires", |cluster| {
        cluster.nodes[&1].counts().leases_revoked == 1
    });
    let lifetime = cluster.now.since(renewed);
    assert!(
        lifetime > Duration::from_millis(2_900) && lifetime < Duration::from_secs(4),
        "{lifetime:?}"
    );
}

#[test]
fn concurrent_renewals_share_one_read_index_round() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    for lease in 1..=50 {
        let grant = cluster.grant(leader, lease, 60);
        cluster.response(grant).unwrap();
    }
    cluster.run_for(Duration::from_millis(50));
    let renewals: Vec<_> = (0..2000)
        .map(|number| {
            let lease = LeaseId(1 + number % 50);
            cluster.request(leader, |_| Request::LeaseRenew(lease))
        })
        .collect();
    cluster.network.clear();
    cluster.flush(leader);
    let is_read_index_heartbeat =
        |(_, _, message): &&(u64, u64, Message)| !message.context.is_empty();
    assert_eq!(
        cluster
            .network
            .iter()
            .filter(is_read_index_heartbeat)
            .count(),
        2,
        "expected one heartbeat per follower"
    );
    for renewal in renewals {
        assert!(cluster.response(renewal).is_ok());
    }
}
