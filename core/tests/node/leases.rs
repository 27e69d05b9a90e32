//! Leases that are kept alive, and leaders that stand still.

use std::time::Duration;

use quorate_core::boundary::{Input, Request, Response};
use quorate_core::node::Node;
use quorate_core::{LeaseId, Time};
use quorate_proto::raftpb::Message;

use super::cluster::Cluster;

const RENEWED: Response = Response::LeaseRenewed { ttl: 3 };

impl Cluster {
    /// Renews lease 7, of three seconds.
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
            other => panic!("a list: {other:?}"),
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
    // For the old one the lease is long over, and it still believes to lead.
    cluster.nodes.insert(old, paused);
    cluster.handle(old, Input::Wake);
    cluster.flush(old);
    cluster.run_until("it hears of the other one", |cluster| {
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
    // The renewal waits in the member's socket: it is read after the timer.
    cluster.now = Time(cluster.now.0 + 60_000_000_000);
    cluster.handle(1, Input::Wake);
    cluster.renew(1);
    // Without renewals it ends in time.
    let renewed = cluster.now;
    cluster.run_until("its end", |cluster| {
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
        "one for each follower"
    );
    for renewal in renewals {
        assert!(cluster.response(renewal).is_ok());
    }
}
