//! Adaptive availability with one faulty member. All times are virtual.

use std::time::Duration;

use quorate_core::availability::{Condition, Extension};
use quorate_core::boundary::{Input, MembersChange, Request, Response};
use quorate_core::checkpoint::MemberRecord;
use quorate_core::node::Recovered;
use quorate_core::{MemberId, RequestError, Revision, Ticket};

use crate::cluster::{Cluster, TICK, member};

const SECOND: Duration = Duration::from_secs(1);
const CUT: Duration = Duration::from_secs(3600);

/// Starts a cluster that member 1 leads.
fn mixed_cluster(size: u64, adaptive: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(size);
    cluster.adaptive = adaptive.to_vec();
    let leader = cluster.restart_all();
    cluster.run_for(SECOND);
    cluster.assert_transfers(leader, 1);
    cluster.run_for(SECOND);
    cluster
}

fn cluster(size: u64) -> Cluster {
    mixed_cluster(size, &[1, 2, 3, 4, 5])
}

impl Cluster {
    fn set_link(&mut self, a: u64, b: u64, delay: Duration) {
        self.delays.extend([((a, b), delay), ((b, a), delay)]);
    }

    /// Ends all link faults, and delivers the messages that they held.
    fn heal_links(&mut self) {
        self.delays.clear();
        self.delayed.iter_mut().for_each(|(at, _)| *at = self.now);
        self.run_for(SECOND);
    }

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

    fn condition(&self, id: u64) -> Condition {
        self.nodes[&id].availability().condition
    }

    fn assert_serves_quickly(&mut self, id: u64) {
        let (start, value) = (self.now, self.next_ticket.to_string());
        self.put(id, "key", &value).unwrap();
        assert_eq!(self.read(id, "key"), Some(value));
        assert!(
            self.now.since(start) <= 2 * TICK,
            "{:?}",
            self.now.since(start)
        );
    }
}

#[test]
fn dead_leader_is_replaced_in_one_round_in_any_order_of_detection() {
    for order in [
        &[2, 3][..],
        &[3, 2],
        &[2, 3, 4, 5],
        &[5, 4, 3, 2],
        &[4, 2, 5, 3],
    ] {
        for steps in 0..4 {
            let mut cluster = cluster(order.len() as u64 + 1);
            let term = cluster.status(2).term;
            cluster.nodes.remove(&1);
            cluster.step();
            let put = cluster.start_put(2, "lost", "once");
            cluster.step();
            for id in order {
                cluster.node(*id).on_peer_down(MemberId(1));
                cluster.run_steps(steps);
            }
            cluster.run_for(2 * TICK);
            assert!(
                matches!(cluster.responses.get(&put), Some(Ok(_))),
                "{order:?} {steps}"
            );
            assert_eq!(cluster.status(2).term.0, term.0 + 1);
            assert_eq!(cluster.node(2).availability().proposals_retried, 1);
        }
    }
}

#[test]
fn one_members_suspicion_does_not_depose_the_leader() {
    let mut cluster = cluster(3);
    let term = cluster.status(1).term;
    for _ in 0..300 {
        cluster.node(3).on_peer_down(MemberId(1));
        cluster.step();
    }
    assert!(cluster.node(3).availability().early_elections > 1);
    assert_eq!((cluster.leader(), cluster.status(3).term), (1, term));
}

#[test]
fn late_copy_of_a_retried_write_is_dropped_even_by_a_downgraded_member() {
    for (is_downgraded, leads_again) in [(false, false), (false, true), (true, false)] {
        let mut cluster = cluster(3);
        cluster.delays.insert((2, 1), CUT);
        let put = cluster.start_put(2, "key", "value");
        cluster.assert_transfers(1, 3);
        cluster.response(put).unwrap();
        if is_downgraded {
            cluster.adaptive.clear();
            cluster.restart(1);
            cluster.run_for(SECOND);
        }
        if leads_again {
            cluster.assert_transfers(3, 1);
        }
        cluster.heal_links();
        assert_eq!(cluster.status(2).revision, Revision(2));
    }
}

#[test]
fn canceled_write_is_not_retried() {
    let mut cluster = cluster(3);
    cluster.delays.insert((2, 1), CUT);
    let put = cluster.start_put(2, "key", "old");
    cluster.step();
    cluster.node(2).on_canceled(Ticket(put));
    cluster.assert_transfers(1, 3);
    assert_eq!(cluster.response(put), Err(RequestError::Canceled));
    cluster.heal_links();
    assert_eq!(cluster.read(2, "key"), None);
}

#[test]
fn member_that_may_have_missed_a_cancellation_does_not_retry() {
    for is_paused in [false, true] {
        let mut cluster = cluster(3);
        cluster.partitioned = vec![1];
        let put = cluster.start_put(1, "key", "old");
        cluster.step();
        let paused = is_paused.then(|| cluster.nodes.remove(&1).unwrap());
        cluster.run_until("a new leader", |it| {
            it.nodes[&2].is_leader() || it.nodes[&3].is_leader()
        });
        cluster.put(2, "key", "new").unwrap();
        cluster.nodes.extend(paused.map(|node| (1, node)));
        cluster.partitioned.clear();
        assert!(cluster.response(put).is_err());
        assert_eq!(cluster.read(1, "key").as_deref(), Some("new"));
    }
}

#[test]
fn write_that_is_canceled_while_it_waits_for_a_leader_is_never_proposed() {
    for adaptive in [&[][..], &[1, 2, 3]] {
        let mut cluster = mixed_cluster(3, adaptive);
        cluster.partitioned = vec![2];
        cluster.run_until("the leader is lost", |it| it.status(2).leader.is_none());
        let put = cluster.start_put(2, "key", "old");
        cluster.step();
        cluster.node(2).on_canceled(Ticket(put));
        cluster.put(1, "key", "new").unwrap();
        cluster.partitioned.clear();
        assert_eq!(cluster.response(put), Err(RequestError::Canceled));
        cluster.run_for(SECOND);
        assert_eq!(cluster.read(2, "key").as_deref(), Some("new"));
    }
}

#[test]
fn writes_keep_their_order_when_a_transfer_is_aborted() {
    let mut cluster = cluster(3);
    cluster.partitioned = vec![3];
    cluster.request(1, Request::TransferLeader(Some(MemberId(3))));
    let old = cluster.start_put(2, "key", "old");
    cluster.run_for(3 * TICK);
    cluster.node(2).on_canceled(Ticket(old));
    cluster.put(1, "key", "new").unwrap();
    assert_eq!(cluster.read(1, "key").as_deref(), Some("new"));
}

#[test]
fn write_that_went_to_an_older_leader_is_not_retried() {
    let mut cluster = mixed_cluster(3, &[2, 3]);
    cluster.delays.insert((2, 1), CUT);
    let put = cluster.start_put(2, "key", "value");
    cluster.assert_transfers(1, 3);
    cluster.run_for(SECOND);
    cluster.heal_links();
    cluster.response(put).unwrap();
    assert_eq!(cluster.status(2).revision, Revision(2));
}

#[test]
fn followers_fall_back_when_their_leader_is_downgraded() {
    let mut cluster = cluster(3);
    cluster.assert_transfers(1, 3);
    cluster.adaptive.clear();
    cluster.restart(1);
    cluster.run_for(2 * SECOND);
    cluster.assert_transfers(3, 1);
    cluster.assert_serves_quickly(2);
}

#[test]
fn write_that_a_snapshot_may_include_is_not_retried() {
    let mut cluster = cluster(3);
    cluster.delays.extend([((1, 2), CUT), ((3, 2), CUT)]);
    let put = cluster.start_put(2, "key", "value");
    cluster.run_for(TICK);
    cluster.checkpoint(3);
    cluster.restart(3);
    cluster.run_for(3 * TICK);
    cluster.assert_transfers(1, 3);
    cluster.delayed.clear();
    cluster.heal_links();
    assert!(cluster.response(put).is_err());
    assert_eq!(cluster.snapshots.len(), 1);
    assert_eq!(cluster.status(2).revision, Revision(2));
}

#[test]
fn member_with_a_hung_disk_keeps_serving_and_does_not_lead() {
    for sick in [1, 2] {
        let mut cluster = cluster(3);
        cluster.stalled_disks = vec![sick];
        // More appends than the leader sends without a response.
        for _ in 0..600 {
            cluster.assert_serves_quickly(sick);
        }
        assert_eq!(cluster.condition(sick), Condition::DiskHung);
        let leader = cluster.leader();
        assert_ne!(leader, sick);

        // The next leader never gets an acknowledgment from the member, and then loses messages.
        let next = 6 - leader - sick;
        cluster.checkpoint(next);
        cluster.restart(next);
        cluster.run_for(SECOND);
        cluster.assert_transfers(leader, next);
        for is_reported in [false, true] {
            cluster.assert_serves_quickly(sick);
            cluster.partitioned = vec![sick];
            cluster.put(next, "missed", "value").unwrap();
            if is_reported {
                cluster.handle(next, Input::Unreachable(MemberId(sick)));
            }
            cluster.partitioned.clear();
            cluster.run_for(2 * TICK);
        }
        cluster.assert_serves_quickly(sick);
        cluster.resume_disks();
        cluster.run_for(2 * SECOND);
        assert_eq!(cluster.condition(sick), Condition::Healthy);
        assert_eq!(cluster.snapshots, []);
    }
}

#[test]
fn members_that_cannot_help_to_commit_report_it() {
    use Condition::{DiskHung, Healthy, QuorumHung};
    let all = [1, 2, 3];
    for (adaptive, hung, partitioned, expected) in [
        (
            &all[..],
            &[2][..],
            &[][..],
            &[Healthy, DiskHung, Healthy][..],
        ),
        (&all, &[2, 3], &[], &[QuorumHung, DiskHung, DiskHung]),
        (&all, &[1, 2], &[], &[DiskHung, DiskHung, QuorumHung]),
        (&all, &[2], &[3], &[QuorumHung, DiskHung]),
        (&[], &[2, 3], &[], &[Healthy, DiskHung, DiskHung]),
    ] {
        let mut cluster = mixed_cluster(3, adaptive);
        (cluster.stalled_disks, cluster.partitioned) = (hung.to_vec(), partitioned.to_vec());
        cluster.start_put(1, "key", "value");
        cluster.run_for(4 * SECOND);
        let conditions = all.map(|id| cluster.condition(id));
        assert_eq!(&conditions[..expected.len()], expected);
        cluster.resume_disks();
        cluster.partitioned.clear();
        cluster.run_for(3 * SECOND);
        assert_eq!(all.map(|id| cluster.condition(id)), [Healthy; 3]);
    }
}

#[test]
fn receipts_do_not_commit_an_entry() {
    let mut cluster = cluster(3);
    cluster.stalled_disks = vec![2, 3];
    let put = cluster.start_put(2, "key", "value");
    cluster.run_for(5 * SECOND);
    assert_eq!(cluster.status(1).revision, Revision(1));
    cluster.resume_disks();
    cluster.response(put).unwrap();
}

#[test]
fn checkpoint_is_never_ahead_of_the_wal() {
    let mut cluster = cluster(3);
    cluster.stalled_disks = vec![2];
    cluster.assert_serves_quickly(2);
    let checkpoint = cluster.request(2, Request::Checkpoint);
    cluster.assert_serves_quickly(2);
    assert_eq!(cluster.checkpoints, []);
    cluster.resume_disks();
    cluster.response(checkpoint).unwrap();
}

#[test]
fn checkpoint_waits_for_the_bootstrap_entries() {
    let mut cluster = cluster(1);
    cluster.disks.insert(1, Default::default());
    cluster.stalled_disks = vec![1];
    cluster.start(1, Recovered::fresh(&[member(1)], Default::default()));
    cluster.run_for(SECOND);
    assert_eq!(cluster.status(1).applied.0, 1);
    let checkpoint = cluster.request(1, Request::Checkpoint);
    cluster.run_for(SECOND);
    assert_eq!(cluster.checkpoints, []);
    cluster.resume_disks();
    cluster.response(checkpoint).unwrap();
}

#[test]
fn requested_checkpoint_has_the_writes_that_an_unfinished_one_lacks() {
    let mut cluster = cluster(3);
    cluster.stalled_disks = vec![2];
    cluster.assert_serves_quickly(2);
    let first = cluster.request(2, Request::Checkpoint);
    cluster.assert_serves_quickly(2);
    let applied = cluster.status(2).applied;
    let second = cluster.request(2, Request::Checkpoint);
    cluster.run_for(SECOND);
    cluster.resume_disks();
    assert!(matches!(cluster.response(first), Ok(Response::Checkpointed(it)) if it < applied));
    assert!(matches!(cluster.response(second), Ok(Response::Checkpointed(it)) if it >= applied));
}

#[test]
fn hung_disk_buffers_a_bounded_amount() {
    let mut cluster = cluster(3);
    cluster.stalled_disks = vec![2];
    let (first, value) = (cluster.status(2).last.0, "v".repeat(1_000_000));
    for _ in 0..80 {
        cluster.put(1, "key", &value).unwrap();
    }
    cluster.run_for(SECOND);
    assert!((64..72).contains(&(cluster.status(2).last.0.0 - first.0)));
    assert_eq!(cluster.condition(2), Condition::DiskStalled);
    assert!(cluster.nodes[&2].availability().is_left_behind);
    // Lease renewals go to the leader, so the member must know it.
    for (from, to) in [(1, 3), (3, 1)] {
        cluster.run_for(5 * SECOND);
        assert_eq!(cluster.status(2).leader, Some(MemberId(from)));
        cluster.assert_transfers(from, to);
    }
    cluster.resume_disks();
    cluster.run_for(3 * SECOND);
    cluster.assert_serves_quickly(2);
}

#[test]
fn leadership_moves_once_to_the_member_that_reaches_everyone() {
    for is_one_way in [false, true] {
        let mut cluster = cluster(3);
        let term = cluster.status(1).term;
        cluster.set_link(1, 2, CUT);
        if is_one_way {
            cluster.delays.remove(&(1, 2));
        }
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
}

#[test]
fn leadership_leaves_slow_links_unless_all_are_slow() {
    let (mut cluster, delay) = (cluster(3), Duration::from_millis(150));
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        cluster.set_link(a, b, delay);
    }
    cluster.run_for(60 * SECOND);
    assert_eq!(
        (cluster.leader(), cluster.condition(1)),
        (1, Condition::Healthy)
    );
    cluster.set_link(2, 3, Duration::ZERO);
    cluster.run_for(3 * SECOND);
    assert_eq!(cluster.condition(1), Condition::SlowLinks);
    cluster.assert_serves_quickly(2);

    cluster.heal_links();
    cluster.assert_transfers(cluster.leader(), 1);
    cluster.run_for(60 * SECOND);
    assert_eq!(cluster.leader(), 1, "an operator's choice stands");
}

#[test]
fn slowness_that_follows_the_leader_moves_it_less_and_less() {
    let mut cluster = cluster(3);
    let term = cluster.status(1).term;
    for _ in 0..200 {
        let leader = cluster.wait_for_leader();
        cluster.delays.clear();
        for peer in 1..=3 {
            cluster.set_link(leader, peer, TICK);
        }
        cluster.run_for(SECOND);
    }
    let moves = cluster.status(1).term.0 - term.0;
    assert!((2..=9).contains(&moves), "{moves}");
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
    assert_eq!(follow_leader_with_a_cut(&mut cluster, 2, 40), 2);
}

/// Makes both followers of `leader` suspect it, and returns whether that replaces it at once.
fn is_replaced_early(cluster: &mut Cluster, leader: u64) -> bool {
    let followers = || (1..=3).filter(|id| *id != leader);
    cluster.partitioned = vec![leader];
    followers().for_each(|id| cluster.node(id).on_peer_down(MemberId(leader)));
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
    assert_eq!(follow_leader_with_a_cut(&mut cluster, 2, 5), 1);
    cluster.stalled_disks = vec![3];
    cluster.assert_serves_quickly(3);
    cluster.run_for(5 * SECOND);
    assert_ne!(cluster.leader(), 3);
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
fn only_the_isolated_member_stops_serving() {
    for sick in [1, 2] {
        let mut cluster = cluster(3);
        cluster.partitioned = vec![sick];
        for tick in 0..50 {
            cluster.run_for(TICK);
            assert_eq!(cluster.condition(3), Condition::Healthy);
            assert!(tick < 13 || cluster.condition(sick) == Condition::Isolated);
        }
        cluster.partitioned.clear();
        cluster.run_for(SECOND);
        assert_eq!(cluster.condition(sick), Condition::Healthy);
    }
}

#[test]
fn member_among_older_peers_stops_serving_without_a_leader() {
    let mut cluster = mixed_cluster(3, &[2]);
    cluster.run_for(5 * SECOND);
    assert_eq!(cluster.condition(2), Condition::Healthy);
    cluster.partitioned = vec![2];
    cluster.run_for(6 * SECOND);
    assert_eq!(cluster.condition(2), Condition::NoLeader);
}

#[test]
fn link_that_barely_works_does_not_attract_leadership() {
    let mut cluster = cluster(3);
    cluster.set_link(1, 2, CUT);
    cluster.set_link(3, 2, 4 * TICK);
    cluster.run_for(10 * SECOND);
    assert_eq!(cluster.leader(), 1);
}

#[test]
fn writes_stay_fenced_while_the_leaders_reports_are_late() {
    let mut cluster = cluster(3);
    for _ in 0..150 {
        cluster
            .network
            .retain(|(from, _, it)| *from != 1 || Extension::of(it).is_none());
        cluster.step();
    }
    cluster.nodes.remove(&1);
    cluster.network.clear();
    cluster.put(2, "key", "value").unwrap();
}

#[test]
fn lost_read_index_request_is_retried_within_an_election_timeout() {
    let mut cluster = Cluster::new(3);
    cluster.tick = Duration::from_millis(20);
    cluster.restart_all();
    cluster.run_for(SECOND);
    let (follower, start) = (cluster.follower(), cluster.now);
    let read = cluster.request(follower, Request::ReadIndex);
    cluster.flush(follower);
    cluster.network.clear();
    cluster.response(read).unwrap();
    assert!((200..300).contains(&cluster.now.since(start).as_millis()));
}

#[test]
fn compaction_does_not_delay_the_commit_index_notification() {
    let mut cluster = cluster(3);
    (0..5000).for_each(|_| _ = cluster.start_put(1, "key", "value"));
    cluster.run_for(SECOND);
    cluster.compact(1, 5000, false).unwrap();
    assert!(cluster.nodes[&1].counts().is_compacting);
    assert!(cluster.nodes[&1].deadline().since(cluster.now) <= Duration::from_micros(500));
}
