//! Tests membership changes: adding, promoting, updating and removing members, and rejecting
//! changes with etcd's error messages.

use std::time::Duration;

use quorate_core::boundary::{Input, MembersChange, Request, Response};
use quorate_core::node::Recovered;
use quorate_core::{MemberId, RequestError, lease};
use quorate_proto::etcdserverpb as pb;

use super::cluster::{Cluster, member};

pub(crate) fn add(id: u64, is_learner: bool) -> MembersChange {
    let name = String::new();
    MembersChange::Add(quorate_core::checkpoint::MemberRecord {
        is_learner,
        name,
        ..member(id)
    })
}

fn error_message(result: Result<Vec<pb::Member>, RequestError>) -> String {
    result.unwrap_err().message().to_owned()
}

pub(crate) fn ids(members: &[pb::Member]) -> Vec<u64> {
    members.iter().map(|member| member.id).collect()
}

impl Cluster {
    /// Starts a newly added member, and waits until it has published its name and client URLs.
    pub(crate) fn join(&mut self, id: u64) {
        self.disks.entry(id).or_default();
        self.start(id, Recovered::joining(lease::Config::default()));
        self.run_until("the new member publishes itself", |cluster| {
            cluster.status(id).is_published
        });
    }
}

impl Cluster {
    /// Removes the leader while it considers all peers unreachable, so that it cannot transfer
    /// leadership first.
    pub(crate) fn remove_leader_without_transfer(&mut self, leader: u64) {
        for other in self.nodes.keys().copied().collect::<Vec<_>>() {
            if other != leader {
                self.handle(leader, Input::Unreachable(MemberId(other)));
            }
        }
        let members = self.change_members(leader, MembersChange::Remove(MemberId(leader)));
        assert!(!ids(&members.unwrap()).contains(&leader));
        assert!(self.nodes[&leader].is_leader());
    }
}

#[test]
fn cluster_grows_from_one_to_three_members_and_shrinks_back() {
    let mut cluster = Cluster::new(1);
    let ticket = cluster.put(1, "key", "old");
    cluster.response(ticket).unwrap();
    let members = cluster.change_members(1, add(2, true)).unwrap();
    assert_eq!(ids(&members), [1, 2]);
    assert!(members[1].is_learner && members[1].name.is_empty());
    cluster.join(2);
    assert!(cluster.status(2).is_learner);
    assert_eq!(
        cluster
            .change_members(1, MembersChange::Promote(MemberId(1)))
            .unwrap_err(),
        RequestError::MemberNotLearner
    );
    while cluster.change_members(1, MembersChange::Promote(MemberId(2)))
        == Err(RequestError::LearnerNotReady)
    {
        cluster.step();
    }
    cluster.run_until("the learner applies its promotion", |cluster| {
        !cluster.status(2).is_learner
    });
    cluster.connect_all();
    cluster.change_members(1, add(3, false)).unwrap();
    cluster.join(3);
    cluster.connect_all();
    for id in 1..=3 {
        let ticket = cluster.put(id, "key", &format!("from {id}"));
        cluster.response(ticket).unwrap();
        assert_eq!(cluster.read(1, "key"), Some(format!("from {id}")));
    }
    for id in [3, 2] {
        let leader = cluster.leader();
        let via = if leader == id { 1 } else { leader };
        cluster
            .change_members(via, MembersChange::Remove(MemberId(id)))
            .unwrap();
        cluster.run_until("a remaining member leads", |cluster| {
            cluster
                .status(1)
                .leader
                .is_some_and(|leader| leader.0 != id)
        });
        cluster.run_until("the removed member stops", |cluster| {
            cluster.stopped.contains_key(&id)
        });
        cluster.nodes.remove(&id);
        cluster.connect_all();
    }
    let ticket = cluster.put(1, "key", "alone");
    cluster.response(ticket).unwrap();
    assert_eq!(cluster.read(1, "key").as_deref(), Some("alone"));
    assert_eq!(ids(&cluster.status(1).members), [1]);
    assert_eq!(cluster.peers[&1], Vec::<u64>::new());
}

#[test]
fn changes_that_endanger_quorum_are_rejected_with_etcds_errors() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let other = if leader == 1 { 2 } else { 1 };
    assert_eq!(
        error_message(cluster.change_members(leader, add(4, false))),
        "etcdserver: unhealthy cluster",
        "no peer has been connected for five seconds"
    );
    assert_eq!(
        error_message(cluster.change_members(leader, add(4, true))),
        "etcdserver: unhealthy cluster"
    );
    let is_active = true;
    for member in (1..=3).filter(|id| *id != leader).map(MemberId) {
        cluster.handle(leader, Input::PeerActivity { member, is_active });
    }
    assert_eq!(
        error_message(cluster.change_members(leader, MembersChange::Remove(MemberId(other)))),
        "etcdserver: unhealthy cluster",
        "connections younger than five seconds do not count"
    );
    cluster.connect_all();
    cluster.change_members(leader, add(4, false)).unwrap();
    cluster.change_members(leader, add(5, false)).unwrap();
    assert_eq!(
        error_message(cluster.change_members(leader, add(6, false))),
        "etcdserver: re-configuration failed due to not enough started members",
        "three members have started, but a quorum of six needs four"
    );
    let id = MemberId(5);
    cluster
        .change_members(leader, MembersChange::Remove(id))
        .unwrap();
    // Three of the four members have started, so the removal is allowed.
    cluster
        .change_members(leader, MembersChange::Remove(MemberId(4)))
        .unwrap();
    assert_eq!(
        error_message(cluster.change_members(leader, MembersChange::Remove(MemberId(4)))),
        "etcdserver: member not found",
        "a removed member is not found"
    );
    assert_eq!(
        error_message(cluster.change_members(leader, add(4, false))),
        "etcdserver: member not found"
    );
    assert_eq!(
        error_message(cluster.change_members(leader, add(other, false))),
        "etcdserver: member ID already exist"
    );
    assert_eq!(
        error_message(cluster.change_members(leader, MembersChange::Remove(MemberId(77)))),
        "etcdserver: member not found"
    );
}

#[test]
fn a_member_can_be_added_while_one_of_five_is_down() {
    let mut cluster = Cluster::new(5);
    cluster.connect_all();
    let leader = cluster.leader();
    let down = leader % 5 + 1;
    cluster.nodes.remove(&down);
    let (member, is_active) = (MemberId(down), false);
    cluster.handle(leader, Input::PeerActivity { member, is_active });
    let members = cluster.change_members(leader, add(6, false)).unwrap();
    assert_eq!(ids(&members), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn learner_stays_a_learner_after_a_url_update() {
    let mut cluster = Cluster::new(1);
    cluster.change_members(1, add(2, true)).unwrap();
    cluster.join(2);
    let peer_urls = vec!["http://10.0.0.22:2380".to_owned()];
    let change = MembersChange::UpdateUrls {
        member: MemberId(2),
        peer_urls: peer_urls.clone(),
    };
    let members = cluster.change_members(1, change).unwrap();
    assert_eq!(members[1].peer_urls, peer_urls);
    assert!(members[1].is_learner);
    // The learner still does not count toward the quorum, so the voter commits without it.
    cluster.nodes.remove(&2);
    let put = cluster.put(1, "key", "alone");
    cluster.response(put).unwrap();
}

#[test]
fn members_that_never_started_count_against_the_quorum() {
    let mut cluster = Cluster::new(1);
    cluster.change_members(1, add(2, false)).unwrap();
    // Only one of the two voters has started, so the cluster has no quorum.
    assert_eq!(
        error_message(cluster.change_members(1, add(3, false))),
        "etcdserver: re-configuration failed due to not enough started members"
    );
    assert_eq!(
        error_message(cluster.change_members(1, MembersChange::Remove(MemberId(1)))),
        "etcdserver: re-configuration failed due to not enough started members"
    );
}

#[test]
fn without_the_strict_check_only_invalid_changes_are_rejected() {
    let mut cluster = Cluster::new(3);
    cluster.strict_reconfig_check = false;
    for id in 1..=3 {
        cluster.restart(id);
    }
    cluster.run_until("a leader", |cluster| {
        cluster
            .nodes
            .values()
            .any(quorate_core::node::Node::is_leader)
    });
    let leader = cluster.leader();
    cluster.change_members(leader, add(4, true)).unwrap();
    assert_eq!(
        error_message(cluster.change_members(leader, add(5, true))),
        "etcdserver: too many learner members in cluster"
    );
    assert_eq!(
        error_message(cluster.change_members(leader, MembersChange::Promote(MemberId(4)))),
        "etcdserver: can only promote a learner member which is in sync with leader"
    );
    let follower = if leader == 1 { 2 } else { 1 };
    assert_eq!(
        cluster.change_members(follower, MembersChange::Promote(MemberId(4))),
        Err(RequestError::NotLeader),
        "only the leader knows a learner's progress"
    );
    assert_eq!(
        error_message(cluster.change_members(leader, MembersChange::Promote(MemberId(9)))),
        "etcdserver: member not found"
    );
    let duplicate = MembersChange::UpdateUrls {
        member: MemberId(4),
        peer_urls: member(1).peer_urls,
    };
    assert_eq!(
        error_message(cluster.change_members(leader, duplicate)),
        "etcdserver: Peer URLs already exists"
    );
    let moved = MembersChange::UpdateUrls {
        member: MemberId(4),
        peer_urls: vec!["http://10.0.0.44:2380".into()],
    };
    let members = cluster.change_members(follower, moved).unwrap();
    assert_eq!(members[3].peer_urls, ["http://10.0.0.44:2380"]);
    assert!(members[3].is_learner);
}

#[test]
fn removed_leader_notifies_followers_and_exits() {
    for size in [2, 3] {
        let mut cluster = Cluster::new(size);
        cluster.connect_all();
        let leader = cluster.leader();
        let removed_at = cluster.now;
        cluster.remove_leader_without_transfer(leader);
        let read = cluster.request(leader, |_| Request::ReadIndex);
        assert_eq!(cluster.response(read), Err(RequestError::Stopped));
        cluster.run_until("the old leader exits", |cluster| {
            cluster.stopped.contains_key(&leader)
        });
        assert_eq!(
            cluster.stopped[&leader],
            "the member has been permanently removed from the cluster"
        );
        let exit_delay = cluster.now.since(removed_at);
        assert!(exit_delay >= Duration::from_secs(1) && exit_delay < Duration::from_secs(2));
        cluster.nodes.remove(&leader);
        cluster.run_until("another leader", |cluster| {
            cluster
                .nodes
                .values()
                .any(quorate_core::node::Node::is_leader)
        });
        let next = cluster.leader();
        let ticket = cluster.put(next, "key", "value");
        cluster.response(ticket).unwrap();
    }
}

#[test]
fn follower_holds_proposals_until_a_removed_leader_is_replaced() {
    let mut cluster = Cluster::new(3);
    cluster.connect_all();
    let leader = cluster.leader();
    cluster.remove_leader_without_transfer(leader);
    let follower = leader % 3 + 1;
    cluster.run_until("the follower knows", |cluster| {
        !ids(&cluster.status(follower).members).contains(&leader)
    });
    assert_eq!(cluster.status(follower).leader, Some(MemberId(leader)));
    let ticket = cluster.put(follower, "key", "value");
    cluster.response(ticket).unwrap();
    assert_ne!(cluster.status(follower).leader, Some(MemberId(leader)));
}

#[test]
fn leader_transfers_leadership_before_its_removal_via_any_member() {
    for (size, via_leader) in [(2, true), (2, false), (3, true), (3, false), (5, false)] {
        let mut cluster = Cluster::new(size);
        cluster.connect_all();
        let leader = cluster.leader();
        let other = leader % size + 1;
        let via = if via_leader { leader } else { other };
        let started_at = cluster.now;
        let term = cluster.nodes[&leader].term();
        let removal = cluster.request(via, |_| {
            Request::ChangeMembers(MembersChange::Remove(MemberId(leader)))
        });
        // Writes that immediately follow the removal must succeed, although Raft drops proposals
        // during a leadership transfer.
        cluster.step();
        let puts: Vec<_> = (1..=size)
            .map(|id| cluster.put(id, "key", &id.to_string()))
            .collect();
        let Ok(Response::Members(members)) = cluster.response(removal) else {
            panic!("the removal failed");
        };
        assert!(!ids(&members).contains(&leader));
        for put in puts {
            cluster.response(put).unwrap();
        }
        let ticket = cluster.put(other, "key", "after");
        cluster.response(ticket).unwrap();
        // The removal takes less than an election timeout, and exactly one election.
        assert!(cluster.now.since(started_at) < Duration::from_millis(500));
        assert_eq!(cluster.nodes[&other].term().0, term.0 + 1);
        cluster.run_until("the old leader exits", |cluster| {
            cluster.stopped.contains_key(&leader)
        });
    }
}

#[test]
fn leader_removal_waits_until_the_successor_accepts_conf_changes() {
    let mut cluster = Cluster::new(5);
    cluster.connect_all();
    let leader = cluster.leader();
    let successor = if leader == 5 { 4 } else { 5 };
    // Store an entry on only two of five disks, so that the successor is elected before the entry
    // commits. raft-rs drops conf changes until that entry is applied.
    let others = (1..=5).filter(|id| ![leader, successor].contains(id));
    cluster.stalled_disks = others.collect();
    let put = cluster.put(leader, "key", "value");
    cluster.step();
    cluster.step();
    let removal = cluster.request(leader, |_| {
        Request::ChangeMembers(MembersChange::Remove(MemberId(leader)))
    });
    for _ in 0..5 {
        cluster.step();
    }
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
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let target = leader % 3 + 1;
    let third = target % 3 + 1;
    let started_at = cluster.now;
    let transfer = cluster.request(leader, |_| Request::TransferLeader(Some(MemberId(target))));
    // Spread the puts over all phases: before the old leader steps down, while it knows no leader,
    // and after it learns of the new leader.
    let puts: Vec<_> = (0..8)
        .map(|round| {
            let put = cluster.put(third, "key", &round.to_string());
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
        let peer_urls = vec!["http://10.0.0.4:2380".to_owned(), url.to_owned()];
        let MembersChange::Add(record) = add(4, true) else {
            unreachable!("`add` returns `MembersChange::Add`");
        };
        let added = MembersChange::Add(quorate_core::checkpoint::MemberRecord {
            peer_urls: peer_urls.clone(),
            ..record
        });
        let member = MemberId(1);
        let updated = MembersChange::UpdateUrls { member, peer_urls };
        let without_urls = MembersChange::UpdateUrls {
            member,
            peer_urls: Vec::new(),
        };
        for change in [added, updated, without_urls] {
            assert_eq!(
                error_message(cluster.change_members(1, change)),
                "etcdserver: given member URLs are invalid"
            );
        }
    }
}

/// As in etcd, "member not found" takes precedence over any error in the URLs.
#[test]
fn updating_an_unknown_member_returns_member_not_found() {
    let mut cluster = Cluster::new(1);
    let MembersChange::Add(record) = add(4, true) else {
        unreachable!("`add` returns `MembersChange::Add`");
    };
    let duplicate = record.peer_urls.clone();
    cluster
        .change_members(1, MembersChange::Add(record))
        .unwrap();
    for peer_urls in [Vec::new(), vec!["http://{IP}:2380".to_owned()], duplicate] {
        let member = MemberId(99);
        let updated = MembersChange::UpdateUrls { member, peer_urls };
        assert_eq!(
            error_message(cluster.change_members(1, updated)),
            "etcdserver: member not found"
        );
    }
}
