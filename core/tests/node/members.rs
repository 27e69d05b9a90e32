//! Tests membership changes: adding, promoting, updating and removing members, and rejecting
//! changes with etcd's error messages.

use std::time::Duration;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::machine::node::Recovered;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, MembersChange, Request, Response};
use quorate_core::store::lease;
use quorate_proto::etcdserverpb as pb;

use super::cluster::{Cluster, member};

const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
const NOT_FOUND: &str = "etcdserver: member not found";
const TOO_FEW_STARTED: &str =
    "etcdserver: re-configuration failed due to not enough started members";

/// Returns the record of a member that has been added but has never started.
fn unstarted(id: u64, is_learner: bool) -> MemberRecord {
    let mut record = member(id);
    record.name.clear();
    record.is_learner = is_learner;
    record
}

pub(crate) fn add(id: u64, is_learner: bool) -> MembersChange {
    MembersChange::Add(unstarted(id, is_learner))
}

pub(crate) fn promote(id: u64) -> MembersChange {
    MembersChange::Promote(MemberId(id))
}

pub(crate) fn remove(id: u64) -> MembersChange {
    MembersChange::Remove(MemberId(id))
}

fn update(id: u64, peer_urls: &[&str]) -> MembersChange {
    MembersChange::UpdateUrls {
        member: MemberId(id),
        peer_urls: peer_urls.iter().map(|url| (*url).to_owned()).collect(),
    }
}

pub(crate) fn ids(members: &[pb::Member]) -> Vec<u64> {
    members.iter().map(|member| member.id).collect()
}

impl Cluster {
    /// Starts a newly added member, and waits until it has published its name and client URLs.
    pub(crate) fn join(&mut self, id: u64) {
        self.disks.entry(id).or_default();
        self.start(id, Recovered::joining(lease::Config::default()));
        self.wait_until_published(id);
    }

    /// Asks member 1 to promote `learner`, retrying until the learner has caught up.
    pub(crate) fn promote_when_ready(&mut self, learner: u64) {
        while self.change_members(1, promote(learner)) == Err(RequestError::LearnerNotReady) {
            self.step();
        }
    }

    #[track_caller]
    fn assert_rejected(&mut self, id: u64, change: MembersChange, message: &str) {
        let error = self.change_members(id, change).unwrap_err();
        assert_eq!(error.message(), message);
    }

    /// Removes the leader while it considers all peers unreachable, so that it cannot transfer
    /// leadership first.
    pub(crate) fn remove_leader_without_transfer(&mut self, leader: u64) {
        for other in self.ids() {
            if other != leader {
                self.handle(leader, Input::Unreachable(MemberId(other)));
            }
        }
        let members = self.change_members(leader, remove(leader));
        assert!(!ids(&members.unwrap()).contains(&leader));
        assert!(self.nodes[&leader].is_leader());
    }
}

#[test]
fn follower_promotes_a_caught_up_learner_only_if_it_is_connected() {
    let mut cluster = Cluster::new(3);
    cluster.connect_all();
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    cluster.change_members(leader, add(4, true)).unwrap();
    cluster.join(4);
    let request = Request::PromoteCaughtUp(MemberId(4));
    cluster.set_connected(follower, 4, false);
    let rejected = cluster.call(follower, request.clone());
    assert_eq!(rejected, Err(RequestError::LearnerNotReady));

    cluster.set_connected(follower, 4, true);
    cluster.call(follower, request.clone()).unwrap();
    cluster.run_until("the promotion", |it| !it.status(4).is_learner);
    let repeated = cluster.call(follower, request);
    assert_eq!(repeated, Err(RequestError::MemberNotLearner));
}

#[test]
fn cluster_grows_from_one_to_three_members_and_shrinks_back() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "old").unwrap();
    let members = cluster.change_members(1, add(2, true)).unwrap();
    assert_eq!(ids(&members), [1, 2]);
    assert!(members[1].is_learner && members[1].name.is_empty());
    cluster.join(2);
    assert!(cluster.status(2).is_learner);
    let result = cluster.change_members(1, promote(1));
    assert_eq!(result, Err(RequestError::MemberNotLearner));
    cluster.promote_when_ready(2);
    cluster.run_until("the promotion", |it| !it.status(2).is_learner);
    cluster.connect_all();
    cluster.change_members(1, add(3, false)).unwrap();
    cluster.join(3);
    cluster.connect_all();
    for id in 1..=3 {
        cluster.put(id, "key", &format!("from {id}")).unwrap();
        assert_eq!(cluster.read(1, "key"), Some(format!("from {id}")));
    }
    for id in [3, 2] {
        let leader = cluster.leader();
        let via = if leader == id { 1 } else { leader };
        cluster.change_members(via, remove(id)).unwrap();
        cluster.run_until("a remaining member leads", |it| {
            it.status(1).leader.is_some_and(|leader| leader.0 != id)
        });
        cluster.wait_for_exit(id);
        cluster.nodes.remove(&id);
        cluster.connect_all();
    }
    cluster.put(1, "key", "alone").unwrap();
    assert_eq!(cluster.read(1, "key").as_deref(), Some("alone"));
    assert_eq!(ids(&cluster.status(1).members), [1]);
    assert_eq!(cluster.peers[&1], Vec::<u64>::new());
}

#[test]
fn changes_that_endanger_quorum_are_rejected_with_etcds_errors() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let other = cluster.follower();
    // The cluster counts as unhealthy until the leader has been connected to its peers for five
    // seconds, and no connection has been reported yet.
    cluster.assert_rejected(leader, add(4, false), UNHEALTHY);
    cluster.assert_rejected(leader, add(4, true), UNHEALTHY);
    for peer in (1..=3).filter(|id| *id != leader) {
        cluster.set_connected(leader, peer, true);
    }
    // The peer connections are now up, but they are less than five seconds old, so the cluster
    // still counts as unhealthy.
    cluster.assert_rejected(leader, remove(other), UNHEALTHY);
    cluster.connect_all();
    cluster.change_members(leader, add(4, false)).unwrap();
    cluster.change_members(leader, add(5, false)).unwrap();
    // Members 4 and 5 have never started. A sixth member would raise the quorum to four, but only
    // three members have started, so it is rejected.
    cluster.assert_rejected(leader, add(6, false), TOO_FEW_STARTED);
    cluster.change_members(leader, remove(5)).unwrap();
    // Member 4 never started. Removing it leaves three members that have all started, so the
    // removal is allowed.
    cluster.change_members(leader, remove(4)).unwrap();
    // Member 4 has been removed, so both removing it again and reusing its ID fail with "member not
    // found".
    cluster.assert_rejected(leader, remove(4), NOT_FOUND);
    cluster.assert_rejected(leader, add(4, false), NOT_FOUND);
    let message = "etcdserver: member ID already exist";
    cluster.assert_rejected(leader, add(other, false), message);
    cluster.assert_rejected(leader, remove(77), NOT_FOUND);
}

#[test]
fn a_member_can_be_added_while_one_of_five_is_down() {
    let (mut cluster, leader) = Cluster::with_leader(5);
    cluster.connect_all();
    let down = leader % 5 + 1;
    cluster.nodes.remove(&down);
    cluster.set_connected(leader, down, false);
    let members = cluster.change_members(leader, add(6, false)).unwrap();
    assert_eq!(ids(&members), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn learner_stays_a_learner_after_a_url_update() {
    let mut cluster = Cluster::new(1);
    cluster.change_members(1, add(2, true)).unwrap();
    cluster.join(2);
    let peer_urls = ["http://10.0.0.22:2380"];
    let members = cluster.change_members(1, update(2, &peer_urls)).unwrap();
    assert_eq!(members[1].peer_urls, peer_urls);
    assert!(members[1].is_learner);
    // The learner still does not count toward the quorum, so the voter commits without it.
    cluster.nodes.remove(&2);
    cluster.put(1, "key", "alone").unwrap();
}

#[test]
fn members_that_never_started_count_against_the_quorum() {
    let mut cluster = Cluster::new(1);
    cluster.change_members(1, add(2, false)).unwrap();
    // Only one of the two voters has started, so the cluster has no quorum.
    cluster.assert_rejected(1, add(3, false), TOO_FEW_STARTED);
    cluster.assert_rejected(1, remove(1), TOO_FEW_STARTED);
}

#[test]
fn without_the_strict_check_only_invalid_changes_are_rejected() {
    let mut cluster = Cluster::new(3);
    cluster.strict_reconfig_check = false;
    let leader = cluster.restart_all();
    cluster.change_members(leader, add(4, true)).unwrap();
    let message = "etcdserver: too many learner members in cluster";
    cluster.assert_rejected(leader, add(5, true), message);
    let message = "etcdserver: can only promote a learner member which is in sync with leader";
    cluster.assert_rejected(leader, promote(4), message);
    let follower = cluster.follower();
    assert_eq!(
        cluster.change_members(follower, promote(4)),
        Err(RequestError::NotLeader),
        "only the leader knows a learner's progress"
    );
    cluster.assert_rejected(leader, promote(9), NOT_FOUND);
    let duplicate = update(4, &[&member(1).peer_urls[0]]);
    cluster.assert_rejected(leader, duplicate, "etcdserver: Peer URLs already exists");
    let moved = update(4, &["http://10.0.0.44:2380"]);
    let members = cluster.change_members(follower, moved).unwrap();
    assert_eq!(members[3].peer_urls, ["http://10.0.0.44:2380"]);
    assert!(members[3].is_learner);
}

#[test]
fn removed_leader_notifies_followers_and_exits() {
    for size in [2, 3] {
        let (mut cluster, leader) = Cluster::with_leader(size);
        cluster.connect_all();
        let removed_at = cluster.now;
        cluster.remove_leader_without_transfer(leader);
        let read = cluster.call(leader, Request::ReadIndex);
        assert_eq!(read, Err(RequestError::Stopped));
        let reason = "the member has been permanently removed from the cluster";
        assert_eq!(cluster.wait_for_exit(leader).to_string(), reason);
        let exit_delay = cluster.now.since(removed_at);
        assert!(exit_delay >= Duration::from_secs(1) && exit_delay < Duration::from_secs(2));
        cluster.nodes.remove(&leader);
        let next = cluster.wait_for_leader();
        cluster.put(next, "key", "value").unwrap();
    }
}

#[test]
fn last_voter_waits_for_an_election_timeout_after_its_leader_is_removed() {
    let (mut cluster, leader) = Cluster::with_leader(2);
    cluster.connect_all();
    cluster.remove_leader_without_transfer(leader);
    let last = leader % 2 + 1;
    cluster.run_until("the removal", |it| it.status(last).members.len() == 1);
    cluster.run_for(Duration::from_millis(800));
    assert!(!cluster.nodes[&last].is_leader());
    cluster.wait_until_leads(last);
}

#[test]
fn follower_holds_proposals_until_a_removed_leader_is_replaced() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.connect_all();
    cluster.remove_leader_without_transfer(leader);
    let follower = leader % 3 + 1;
    cluster.run_until("the follower knows", |it| {
        !ids(&it.status(follower).members).contains(&leader)
    });
    assert_eq!(cluster.status(follower).leader, Some(MemberId(leader)));
    cluster.put(follower, "key", "value").unwrap();
    assert_ne!(cluster.status(follower).leader, Some(MemberId(leader)));
}

#[test]
fn leader_transfers_leadership_before_its_removal_via_any_member() {
    for (size, via_leader) in [(2, true), (2, false), (3, true), (3, false), (5, false)] {
        let (mut cluster, leader) = Cluster::with_leader(size);
        cluster.connect_all();
        let other = leader % size + 1;
        let via = if via_leader { leader } else { other };
        let started_at = cluster.now;
        let term = cluster.nodes[&leader].term();
        let removal = cluster.request(via, Request::ChangeMembers(remove(leader)));
        // The leader transfers leadership before it is removed, and Raft drops proposals during a
        // transfer. Writes that are sent right after the removal request must still succeed.
        cluster.step();
        let puts: Vec<_> = (1..=size)
            .map(|id| cluster.start_put(id, "key", &id.to_string()))
            .collect();
        let Ok(Response::Members(members)) = cluster.response(removal) else {
            panic!("the removal failed");
        };
        assert!(!ids(&members).contains(&leader));
        for put in puts {
            cluster.response(put).unwrap();
        }
        cluster.put(other, "key", "after").unwrap();
        // The removal takes less than an election timeout, and exactly one election.
        assert!(cluster.now.since(started_at) < Duration::from_millis(500));
        assert_eq!(cluster.nodes[&other].term().0, term.0 + 1);
        cluster.wait_for_exit(leader);
    }
}

#[test]
fn leader_removal_waits_until_the_successor_accepts_conf_changes() {
    let (mut cluster, leader) = Cluster::with_leader(5);
    cluster.connect_all();
    let successor = if leader == 5 { 4 } else { 5 };
    // Stall the disks of all members except `leader` and `successor`. The put below then becomes
    // durable on only two of the five members, so `successor` is elected before the put commits.
    // raft-rs on the new leader drops conf changes until that leader has applied the put.
    let others = (1..=5).filter(|id| ![leader, successor].contains(id));
    cluster.stalled_disks = others.collect();
    let put = cluster.start_put(leader, "key", "value");
    cluster.run_steps(2);
    let removal = cluster.request(leader, Request::ChangeMembers(remove(leader)));
    cluster.run_steps(5);
    cluster.resume_disks();
    cluster.response(put).unwrap();
    let Ok(Response::Members(members)) = cluster.response(removal) else {
        panic!("the removal failed");
    };
    assert!(!ids(&members).contains(&leader));
    assert!(cluster.nodes[&successor].is_leader());
}

#[test]
fn proposals_forwarded_during_a_transfer_reach_the_new_leader() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let target = leader % 3 + 1;
    let third = target % 3 + 1;
    let started_at = cluster.now;
    let transfer = cluster.request(leader, Request::TransferLeader(Some(MemberId(target))));
    // Send one put per step, to cover every phase of the transfer: before the old leader steps
    // down, while it knows no leader, and after it learns of the new leader.
    let puts: Vec<_> = (0..8)
        .map(|round| {
            let put = cluster.start_put(third, "key", &round.to_string());
            cluster.step();
            put
        })
        .collect();
    cluster.response(transfer).unwrap();
    for put in puts {
        cluster.response(put).unwrap();
    }
    assert!(cluster.now.since(started_at) < Duration::from_millis(500));
    assert_eq!(cluster.read(third, "key").as_deref(), Some("7"));
}

/// An unparsable URL in the Raft log would crash every etcd member, both when the entry is applied
/// and on every later restart.
#[test]
fn urls_that_etcd_cannot_parse_are_never_proposed() {
    let mut cluster = Cluster::new(1);
    for url in [
        "http://{IP}:2380",
        "http://%xx:2380",
        "http://a|b:2380",
        "10.0.0.4:2380",
        "",
    ] {
        let peer_urls = ["http://10.0.0.4:2380", url];
        let added = MembersChange::Add(MemberRecord {
            peer_urls: peer_urls.map(str::to_owned).into(),
            ..unstarted(4, true)
        });
        for change in [added, update(1, &peer_urls), update(1, &[])] {
            cluster.assert_rejected(1, change, "etcdserver: given member URLs are invalid");
        }
    }
}

/// As in etcd, "member not found" takes precedence over any error in the URLs.
#[test]
fn updating_an_unknown_member_returns_member_not_found() {
    let mut cluster = Cluster::new(1);
    cluster.change_members(1, add(4, true)).unwrap();
    let duplicate = &member(4).peer_urls[0];
    for peer_urls in [&[][..], &["http://{IP}:2380"], &[duplicate]] {
        cluster.assert_rejected(1, update(99, peer_urls), NOT_FOUND);
    }
}
