//! Automatic leadership moves and their rate limit. All times are virtual.

use std::time::Duration;

use quorate_core::decisions::availability::Condition;
use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, MembersChange, Request};

use crate::availability::{CUT, SECOND, cluster, mixed_cluster};
use crate::cluster::{Cluster, TICK, member};

impl Cluster {
    /// Hangs the disk of leader 1, and commits a membership change, which must wait for that disk.
    fn stall_leader(&mut self) {
        self.connect_all();
        self.stalled_disks = vec![1];
        let learner = MemberRecord {
            is_learner: true,
            ..member(4)
        };
        self.request(2, Request::ChangeMembers(MembersChange::Add(learner)));
    }
}

#[test]
fn leadership_moves_once_to_the_member_that_reaches_everyone() {
    let mut cluster = cluster(3);
    let term = cluster.status(1).term;
    cluster.set_link(1, 2, CUT);
    cluster.run_for(7 * SECOND);
    let put = cluster.start_put(2, "key", "value");
    cluster.run_for(3 * SECOND);
    assert!(matches!(cluster.responses.get(&put), Some(Ok(_))));
    cluster.run_for(60 * SECOND);
    assert_eq!(
        (cluster.leader(), cluster.status(3).term.0),
        (3, term.0 + 1)
    );
    assert_eq!(cluster.condition(1), Condition::PartialPartition);
}

#[test]
fn follower_whose_stream_has_stalled_sends_clients_elsewhere_and_moves_nothing() {
    let mut cluster = cluster(3);
    let term = cluster.status(1).term;
    cluster.set_link(1, 2, CUT);
    cluster.delays.remove(&(1, 2));
    cluster.run_for(60 * SECOND);
    assert_eq!((cluster.leader(), cluster.status(3).term), (1, term));
    assert_eq!(cluster.condition(2), Condition::NoLeader);
}

#[test]
fn slow_links_are_reported_but_move_nothing() {
    let (mut cluster, delay) = (cluster(3), Duration::from_millis(150));
    let term = cluster.status(1).term;
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        cluster.set_link(a, b, delay);
    }
    cluster.run_for(60 * SECOND);
    assert_eq!(cluster.condition(1), Condition::Healthy);
    cluster.set_link(2, 3, Duration::ZERO);
    cluster.run_for(60 * SECOND);
    assert_eq!(cluster.condition(1), Condition::SlowLinks);
    assert_eq!(cluster.status(1).term, term);
}

#[test]
fn outage_that_heals_link_by_link_loses_no_write() {
    let mut cluster = cluster(3);
    let term = cluster.status(1).term;
    cluster.set_link(1, 2, CUT);
    cluster.set_link(3, 2, CUT);
    let put = cluster.start_put(2, "key", "value");
    cluster.run_for(2 * SECOND);
    cluster.delays.retain(|link, _| link.0 != 3 && link.1 != 3);
    let held = std::mem::take(&mut cluster.delayed);
    cluster.run_for(3 * SECOND);
    cluster.delayed.extend(held);
    cluster.heal_links();
    assert!(matches!(cluster.responses.get(&put), Some(Ok(_))));
    assert_eq!(cluster.status(1).term, term);
}

#[test]
fn member_that_applies_entries_past_a_stalled_disk_is_not_left_behind() {
    let mut cluster = mixed_cluster(3, &[2]);
    cluster.stalled_disks = vec![2];
    cluster.start_put(1, "key", "value");
    cluster.run_for(6 * SECOND);
    assert_eq!(cluster.condition(2), Condition::DiskStalled);
    assert!(!cluster.nodes[&2].availability().is_left_behind);
}

/// Cuts the leader's link to `follower` for `seconds`, whichever other member leads. Returns the
/// number of new terms.
fn follow_leader_with_a_cut(cluster: &mut Cluster, follower: u64, seconds: u64) -> u64 {
    let term = cluster.status(follower).term;
    for _ in 0..seconds {
        let leader = cluster.wait_for_leader();
        cluster.delays.clear();
        cluster.delayed.clear();
        cluster.set_link(leader, follower, CUT);
        cluster.run_for(SECOND);
    }
    cluster.heal_links();
    cluster.status(follower).term.0 - term.0
}

#[test]
fn moves_back_off_while_a_fault_follows_the_leader_and_recover_afterward() {
    let mut cluster = cluster(3);
    assert_eq!(follow_leader_with_a_cut(&mut cluster, 2, 30), 1);
    // The next moves come after 30, 60 and 120 s.
    assert_eq!(follow_leader_with_a_cut(&mut cluster, 2, 200), 3);
    cluster.run_for(480 * SECOND);
    assert_eq!(follow_leader_with_a_cut(&mut cluster, 2, 50), 2);
}

/// Makes both followers of `leader` suspect it, and returns whether that replaces it at once.
fn is_replaced_early(cluster: &mut Cluster, leader: u64) -> bool {
    let followers = || (1..=3).filter(|id| *id != leader);
    cluster.partitioned = vec![leader];
    followers().for_each(|id| cluster.handle(id, Input::PeerDown(MemberId(leader))));
    cluster.run_for(TICK);
    cluster.partitioned.clear();
    followers().any(|id| cluster.nodes[&id].is_leader())
}

#[test]
fn wrong_suspicion_pauses_both_early_elections_and_transfers() {
    let mut cluster = cluster(3);
    assert!(is_replaced_early(&mut cluster, 1));
    cluster.run_for(SECOND);
    let leader = cluster.leader();
    assert!(!is_replaced_early(&mut cluster, leader));
    assert_eq!(follow_leader_with_a_cut(&mut cluster, 1, 20), 0);
    cluster.run_for(10 * SECOND);
    assert!(is_replaced_early(&mut cluster, leader));
}

#[test]
fn replacing_a_dead_leader_pauses_nothing() {
    let mut cluster = cluster(3);
    for _ in 0..3 {
        let leader = cluster.leader();
        cluster.nodes.remove(&leader);
        assert!(is_replaced_early(&mut cluster, leader));
        cluster.restart(leader);
        cluster.run_for(2 * SECOND);
    }
}

#[test]
fn leadership_leaves_a_hung_disk_even_while_moves_are_paused() {
    let mut cluster = cluster(3);
    assert_eq!(follow_leader_with_a_cut(&mut cluster, 2, 10), 1);
    cluster.stalled_disks = vec![3];
    cluster.assert_serves_quickly(3);
    cluster.run_for(5 * SECOND);
    assert_ne!(cluster.leader(), 3);
}

#[test]
fn leadership_leaves_a_hung_disk_once_etcd_would_have_elected_another_leader() {
    let mut cluster = cluster(3);
    cluster.stalled_disks = vec![1];
    cluster.start_put(1, "key", "value");
    cluster.run_for(SECOND + 4 * TICK);
    assert_eq!(cluster.leader(), 1);
    cluster.run_for(SECOND);
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn a_write_that_waits_behind_another_slow_fsync_moves_nothing() {
    let mut cluster = cluster(3);
    cluster.stalled_disks = vec![1];
    cluster.start_put(1, "first", "value");
    cluster.run_for(TICK);
    let (_, first) = cluster.pending_writes.pop().unwrap();
    cluster.pending_writes.clear();
    cluster.start_put(1, "second", "value");
    cluster.run_for(SECOND - 2 * TICK);
    cluster.handle(1, Input::Written(first));
    cluster.run_for(SECOND - TICK);
    cluster.resume_disks();
    cluster.run_for(3 * SECOND);
    assert_eq!(cluster.leader(), 1);
}

#[test]
fn leader_that_cannot_apply_entries_is_replaced_no_later_than_on_etcd() {
    let mut cluster = cluster(3);
    cluster.stall_leader();
    cluster.run_for(2 * SECOND);
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn leader_that_cannot_serve_renewals_expires_no_lease() {
    for adaptive in [&[][..], &[1]] {
        let mut cluster = mixed_cluster(3, adaptive);
        cluster.grant(1, 7, 9);
        cluster.stall_leader();
        cluster.run_for(20 * SECOND);
        assert_eq!(
            (cluster.leader(), cluster.nodes[&2].leases().count()),
            (1, 1)
        );
        cluster.resume_disks();
        cluster.run_for(10 * SECOND);
        assert_eq!(cluster.nodes[&2].leases().count(), 0);
    }
}

#[test]
fn link_that_barely_works_does_not_attract_leadership() {
    let mut cluster = cluster(3);
    cluster.set_link(1, 2, CUT);
    cluster.set_link(3, 2, 4 * TICK);
    cluster.run_for(20 * SECOND);
    assert_eq!(cluster.leader(), 1);
}
