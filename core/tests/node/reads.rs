//! Tests that queries which bypass the Raft log are linearizable: they observe every write
//! acknowledged before they started.

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{LeaseId, MemberId};
use quorate_core::protocol::interface::{Request, Response};
use quorate_proto::etcdserverpb as pb;

use super::client::Reply;
use super::cluster::Cluster;
use super::members::{add, promote};

impl Cluster {
    /// Sends a query to member `id`, whose disk the caller has stalled, and asserts that the member
    /// does not respond. Then resumes the disk and returns the response.
    fn query_lagging_member(&mut self, id: u64, request: Request) -> Reply {
        let ticket = self.request(id, request);
        self.run_steps(20);
        assert!(
            !self.responses.contains_key(&ticket),
            "the member responded from stale state: {:?}",
            self.responses[&ticket]
        );
        self.resume_disks();
        self.response(ticket)
    }
}

fn other_than(leader: u64) -> u64 {
    leader % 3 + 1
}

fn time_to_live(id: i64) -> Request {
    let id = LeaseId(id);
    Request::LeaseTimeToLive { id, keys: false }
}

fn lease_ids(response: Reply) -> Vec<i64> {
    match response {
        Ok(Response::LeaseLeases(pb::LeaseLeasesResponse { leases, .. })) => {
            leases.iter().map(|lease| lease.id).collect()
        }
        other => panic!("expected a lease list: {other:?}"),
    }
}

#[test]
fn leader_with_a_slow_disk_sees_a_lease_granted_via_a_follower() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.stalled_disks = vec![leader];
    cluster.grant(other_than(leader), 77, 60);
    let Ok(Response::LeaseTimeToLive(info)) =
        cluster.query_lagging_member(leader, time_to_live(77))
    else {
        panic!("expected a LeaseTimeToLive response")
    };
    assert_eq!((info.id, info.ttl, info.granted_ttl), (77, 60, 60));
    let unknown = cluster.call(leader, time_to_live(78));
    assert!(matches!(unknown, Ok(Response::LeaseTimeToLive(info)) if info.ttl == -1));
}

#[test]
fn leader_with_a_slow_disk_sees_a_learner_added_via_a_follower() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.connect_all();
    cluster.stalled_disks = vec![leader];
    cluster
        .change_members(other_than(leader), add(4, true))
        .unwrap();
    let promote = Request::ChangeMembers(promote(4));
    let result = cluster.query_lagging_member(leader, promote);
    assert_eq!(result, Err(RequestError::LearnerNotReady));
}

#[test]
fn lagging_member_lists_leases_granted_via_other_members() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let lagging = other_than(leader);
    cluster.stalled_disks = vec![lagging];
    cluster.grant(leader, 77, 60);
    let response = cluster.query_lagging_member(lagging, Request::LeaseLeases);
    assert_eq!(lease_ids(response), [77]);
}

#[test]
fn leaderless_member_lists_leases_from_local_state() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.grant(leader, 77, 60);
    let remaining = other_than(leader);
    cluster.wait_until_caught_up(remaining);
    cluster.nodes.retain(|id, _| *id == remaining);
    // List the leases twice: before the member detects the loss of its leader, and afterward. Both
    // requests must succeed.
    let early = cluster.call(remaining, Request::LeaseLeases);
    assert_eq!(lease_ids(early), [77]);
    assert_eq!(cluster.status(remaining).leader, None);
    let late = cluster.call(remaining, Request::LeaseLeases);
    assert_eq!(lease_ids(late), [77]);
}

#[test]
fn stale_leader_does_not_serve_lease_ttls() {
    let (mut cluster, old) = Cluster::with_leader(3);
    cluster.grant(old, 77, 60);
    let paused = cluster.nodes.remove(&old).unwrap();
    let next = cluster.wait_for_leader();
    cluster.revoke(next, 77);
    cluster.nodes.insert(old, paused);
    let late = cluster.request(old, time_to_live(77));
    cluster.flush(old);
    assert!(
        cluster.nodes[&old].is_leader(),
        "the stale leader has not seen the new term"
    );
    assert!(!cluster.responses.contains_key(&late));
    // The stale leader fails the request with `LeaderChanged`, which tells the caller to retry with
    // the new leader.
    assert_eq!(cluster.response(late), Err(RequestError::LeaderChanged));
}

#[test]
fn removed_leader_serves_no_reads_when_one_voter_remains() {
    let (mut cluster, leader) = Cluster::with_leader(2);
    cluster.connect_all();
    let remaining = 3 - leader;
    cluster.change_members(leader, add(3, true)).unwrap();
    cluster.join(3);
    // Stall the learner's disk, so that it does not apply the leader's removal.
    cluster.stalled_disks = vec![3];
    cluster.remove_leader_without_transfer(leader);
    cluster.wait_until_leads(remaining);
    cluster.partitioned = vec![remaining];
    cluster.put(remaining, "key", "new").unwrap();
    assert_eq!(cluster.status(3).leader, Some(MemberId(leader)));
    let read = cluster.request(3, Request::ReadIndex);
    cluster.run_steps(10);
    cluster.resume_disks();
    cluster.run_steps(10);
    assert!(
        !cluster.responses.contains_key(&read),
        "a removed leader confirmed the read"
    );
    cluster.partitioned.clear();
    assert_eq!(cluster.response(read), Ok(Response::ReadReady));
    assert_eq!(cluster.read(3, "key").as_deref(), Some("new"));
}

#[test]
fn only_a_sole_member_that_has_caught_up_skips_read_index() {
    let (mut cluster, id) = Cluster::with_leader(1);
    cluster.put(id, "key", "value").unwrap();
    assert!(cluster.status(id).can_skip_read_index);
    cluster.restart(id);
    assert!(!cluster.status(id).can_skip_read_index);
    cluster.run_until("the member skips ReadIndex", |it| {
        it.status(id).can_skip_read_index
    });
    assert_eq!(cluster.read_locally(id, "key").as_deref(), Some("value"));
    // A learner can apply an entry before the leader does.
    cluster.wait_until_published(id);
    cluster.change_members(id, add(2, true)).unwrap();
    assert!(!cluster.status(id).can_skip_read_index);
}
