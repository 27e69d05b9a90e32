//! Adaptive availability with one faulty member. All times are virtual.

use std::time::Duration;

use quorate_core::decisions::availability::{Condition, Extension};
use quorate_core::machine::node::Recovered;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Revision, Ticket};
use quorate_core::protocol::interface::{Config, Input, Request, Response};

use crate::cluster::{Cluster, TICK, member};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const CUT: Duration = Duration::from_secs(3600);

/// Starts a cluster that member 1 leads.
pub(crate) fn mixed_cluster(size: u64, adaptive: &[u64]) -> Cluster {
    restart_under_first(Cluster::new(size), adaptive)
}

fn restart_under_first(mut cluster: Cluster, adaptive: &[u64]) -> Cluster {
    cluster.adaptive = adaptive.to_vec();
    let leader = cluster.restart_all();
    cluster.run_for(SECOND);
    cluster.assert_transfers(leader, 1);
    cluster.run_for(SECOND);
    cluster
}

pub(crate) fn cluster(size: u64) -> Cluster {
    cluster_with(size, |_| {})
}

pub(crate) fn cluster_with(size: u64, configure: fn(&mut Config)) -> Cluster {
    restart_under_first(Cluster::with_config(size, configure), &[1, 2, 3, 4, 5])
}

impl Cluster {
    pub(crate) fn set_link(&mut self, a: u64, b: u64, delay: Duration) {
        self.delays.extend([((a, b), delay), ((b, a), delay)]);
    }

    /// Ends all link faults, and delivers the messages that they held.
    pub(crate) fn heal_links(&mut self) {
        self.delays.clear();
        self.delayed.iter_mut().for_each(|(at, _)| *at = self.now);
        self.run_for(SECOND);
    }

    pub(crate) fn condition(&self, id: u64) -> Condition {
        self.nodes[&id].availability().condition
    }

    pub(crate) fn assert_serves_quickly(&mut self, id: u64) {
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
                cluster.handle(*id, Input::PeerDown(MemberId(1)));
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
        cluster.handle(3, Input::PeerDown(MemberId(1)));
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
    cluster.handle(2, Input::Canceled(Ticket(put)));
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
        cluster.handle(2, Input::Canceled(Ticket(put)));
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
    cluster.handle(2, Input::Canceled(Ticket(old)));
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
fn no_write_is_dropped_if_a_member_leads_right_after_its_downgrade() {
    let mut cluster = cluster(3);
    cluster.assert_transfers(1, 3);
    cluster.adaptive.clear();
    cluster.restart(1);
    cluster.run_for(TICK);
    let (member, is_active) = (MemberId(1), false);
    cluster.handle(2, Input::PeerActivity { member, is_active });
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
fn members_serve_as_soon_as_they_have_a_leader_again() {
    let mut cluster = cluster(3);
    cluster.partitioned = vec![1, 2, 3];
    cluster.run_for(5 * SECOND);
    // Health reports recover later than Raft does.
    cluster.partitioned.clear();
    while (1..=3).any(|id| cluster.status(id).leader.is_none()) {
        cluster
            .network
            .retain(|(.., it)| Extension::of(it).is_none());
        cluster.step();
    }
    assert_eq!(
        [1, 2, 3].map(|id| cluster.condition(id)),
        [Condition::Healthy; 3]
    );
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
    cluster.step();
    assert_eq!(cluster.status(2).committed, cluster.status(1).committed);
}
