//! Integration tests that drive `Node`s through their `Input`/`Output` contract in a scripted,
//! in-memory cluster, and tests of the files that a node loads.
//!
//! The simulator tests the same contract with random fault injection.

mod availability;
mod backups;
mod checkpoints;
mod client;
mod cluster;
mod compactions;
mod corruption;
mod counts;
mod damaged_values;
mod downgrade;
mod elections;
mod entries;
mod etcd_checkpoints;
mod force_new_cluster;
mod fuzz_seeds;
mod joiner;
mod large_requests;
mod leader_moves;
mod leases;
mod members;
mod migration;
mod placeholder;
mod policies;
mod purges;
mod quota;
mod reads;
mod rejoin;
mod restarts;
mod snapshots;
mod space;
mod stalled_appends;
mod v2;

use std::time::Duration;

use quorate_core::machine::node::{LogContents, Recovered};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{Index, MemberId, Term};
use quorate_core::protocol::interface::{Input, Request, Response};
use quorate_core::store::lease;
use quorate_proto::raftpb;

use cluster::Cluster;

#[test]
fn single_member_keeps_acknowledged_writes_across_restart() {
    let mut cluster = Cluster::new(1);
    let Ok(Response::Put(response)) = cluster.put(1, "foo", "bar") else {
        panic!("expected a put response")
    };
    assert_eq!(response.header.unwrap().revision, 2);
    assert_eq!(cluster.read(1, "foo").as_deref(), Some("bar"));
    cluster.restart(1);
    assert_eq!(cluster.read(1, "foo").as_deref(), Some("bar"));
    assert_eq!(cluster.status(1).cluster_version.as_deref(), Some("3.7.0"));
}

#[test]
fn every_member_serves_writes_and_reads() {
    let mut cluster = Cluster::new(3);
    for id in 1..=3 {
        cluster.put(id, "key", &format!("from {id}")).unwrap();
        for reader in 1..=3 {
            assert_eq!(cluster.read(reader, "key"), Some(format!("from {id}")));
        }
    }
    assert_eq!(cluster.status(1).members.len(), 3);
}

#[test]
fn nothing_is_acknowledged_before_a_quorum_is_durable() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.stalled_disks = vec![1, 2, 3];
    let ticket = cluster.start_put(leader, "foo", "bar");
    cluster.run_steps(50);
    assert!(!cluster.responses.contains_key(&ticket));
    cluster.resume_disks();
    assert!(cluster.response(ticket).is_ok());
}

#[test]
fn failed_leader_is_replaced_and_catches_up_from_the_wal() {
    let (mut cluster, first) = Cluster::with_leader(3);
    cluster.log_bytes_in_memory_max = 1000;
    cluster.nodes.remove(&first);
    let leader = cluster.wait_for_leader();
    cluster.restart(leader); // Picks up `log_bytes_in_memory_max`.
    cluster.wait_for_leader();
    let value = "a value that is large enough to fill the log cache";
    cluster.put_keys(200, value);
    cluster.restart(first);
    cluster.wait_until_caught_up(first);
    assert_eq!(cluster.read(first, "key199").as_deref(), Some(value));
}

#[test]
fn wal_replay_stays_short_under_insert_only_load() {
    let mut cluster = Cluster::new(1);
    cluster.checkpoint_bytes_min = 2_000;
    cluster.restart_all();
    let value = "a value that takes as much space in the log as it does in the store";
    let count = 500;
    cluster.put_keys(count, value);
    let applied = cluster.status(1).applied;
    let last = cluster.checkpoints.last().unwrap();
    assert!(
        applied.0 - last.0 < count / 2,
        "a restart would replay from {last:?} to {applied:?}"
    );
    // Each checkpoint is about 1.5 times as large as the previous one, so the number of checkpoints
    // grows only logarithmically with the number of puts.
    assert!(cluster.checkpoints.len() < 20, "{:?}", cluster.checkpoints);
}

/// Runs the cluster for `seconds` of simulated time, and returns the number of checkpoints started
/// since the cluster was created.
fn checkpoints_after(cluster: &mut Cluster, seconds: u64) -> usize {
    cluster.run_for(Duration::from_secs(seconds));
    cluster.checkpoints.len()
}

#[test]
fn idle_member_checkpoints_once_after_a_delay_that_grows_with_store_size() {
    let mut cluster = Cluster::new(1);
    cluster.put(1, "key", "value").unwrap();
    assert_eq!(checkpoints_after(&mut cluster, 20), 0);
    assert_eq!(checkpoints_after(&mut cluster, 15), 1);
    assert_eq!(cluster.checkpoints[0], cluster.status(1).applied);
    assert_eq!(
        checkpoints_after(&mut cluster, 120),
        1,
        "an unchanged store needs no checkpoint"
    );

    // The larger the store, the longer an idle member waits before it writes a checkpoint. The
    // delay is chosen so that these checkpoints write at most 256 KiB/s on average. The puts below
    // add 20 MiB, so the delay is 80 seconds.
    cluster.put_keys(40, &"x".repeat(512 << 10));
    assert_eq!(checkpoints_after(&mut cluster, 70), 1);
    assert_eq!(checkpoints_after(&mut cluster, 15), 2);
}

#[test]
fn member_can_lead_right_after_restart_and_wal_purge() {
    let mut cluster = Cluster::new(3);
    cluster.log_bytes_in_memory_max = 1_000;
    for _ in 0..3 {
        let leader = cluster.leader();
        cluster.put_keys(30, "some value");
        let next = leader % 3 + 1;
        cluster.restart(next);
        let checkpoint = cluster.request(next, Request::Checkpoint);
        cluster.assert_transfers(leader, next);
        cluster.response(checkpoint).unwrap();
        cluster.put(next, "key", "led").unwrap();
    }
}

#[test]
fn leadership_is_transferred_on_request() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let target = cluster.follower();
    cluster.assert_transfers(leader, target);
    let from_follower = cluster.transfer(leader, leader);
    assert_eq!(from_follower, Err(RequestError::NotLeader));
    let to_unknown_member = cluster.transfer(target, 99);
    assert_eq!(to_unknown_member, Err(RequestError::BadLeaderTransferee));
}

#[test]
fn pending_read_index_is_retried_immediately_with_a_new_leader() {
    // The follower also retries a pending ReadIndex request periodically. That retry could happen
    // right after the election and make the test pass by chance. To rule this out, repeat the test
    // with the read starting at different points in the retry interval.
    for steps in (0..50).step_by(5) {
        let (mut cluster, leader) = Cluster::with_leader(3);
        let follower = leader % 3 + 1;
        cluster.nodes.remove(&leader);
        cluster.run_steps(steps);
        let read = cluster.request(follower, Request::ReadIndex);
        cluster.run_until("another leader", |cluster| {
            let leader = cluster.status(follower).leader;
            leader.is_some_and(|next| cluster.nodes.contains_key(&next.0))
        });
        let leader_known_at = cluster.now;
        assert_eq!(cluster.response(read), Ok(Response::ReadReady));
        assert!(cluster.now.since(leader_known_at) < Duration::from_millis(100));
    }
}

#[test]
fn forwarded_messages_with_a_term_or_no_entries_are_harmless() {
    use quorate_proto::raftpb::MessageType::{MsgProp, MsgReadIndex, MsgTransferLeader};
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = leader % 3 + 1;
    let from = follower % 3 + 1;
    let term = cluster.nodes[&follower].term().0;
    for kind in [MsgProp, MsgReadIndex, MsgTransferLeader] {
        for (to, term, entries) in [
            (follower, term, 1),
            (follower, term + 1, 1),
            (follower, 0, 0),
            (leader, 0, 0),
            (leader, term, 2),
        ] {
            let message = raftpb::Message {
                r#type: kind.into(),
                from,
                to,
                term,
                entries: vec![raftpb::Entry::default(); entries],
                ..raftpb::Message::default()
            };
            let from = MemberId(from);
            cluster.handle(to, Input::Receive { from, message });
            cluster.step();
        }
    }
    cluster.put(from, "key", "value").unwrap();
}

#[test]
fn leadership_transfer_skips_an_unreachable_member() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    // Stop the follower with the higher ID. If it were reachable, the leader would choose it over
    // the other follower as the transfer target.
    let others = cluster.nodes.keys().filter(|id| **id != leader);
    let unreachable = *others.max().unwrap();
    cluster.nodes.remove(&unreachable);
    cluster.handle(leader, Input::Unreachable(MemberId(unreachable)));
    let response = cluster.call(leader, Request::TransferLeader(None));
    let remaining = MemberId(6 - leader - unreachable);
    assert_eq!(response, Ok(Response::LeaderTransferred(remaining)));
}

#[test]
fn leadership_transfer_finds_the_live_follower_at_any_time_between_quorum_checks() {
    // The 10 ms steps cover a whole election timeout, after two that reveal the silent follower.
    for steps in 200..=300 {
        let (mut cluster, leader) = Cluster::with_leader(3);
        cluster.run_steps(50);
        let others = cluster.nodes.keys().filter(|id| **id != leader);
        let silent = *others.max().unwrap();
        cluster.partitioned.extend([silent]);
        cluster.run_steps(steps);
        let response = cluster.call(leader, Request::TransferLeader(None));
        let live = MemberId(6 - leader - silent);
        let expected = Ok(Response::LeaderTransferred(live));
        assert_eq!(response, expected, "after {steps} steps");
    }
}

#[test]
fn a_request_without_a_quorum_times_out_with_etcds_error() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.nodes.retain(|id, _| *id == leader);
    let put = cluster.start_put(leader, "foo", "bar");
    let read = cluster.request(leader, Request::ReadIndex);
    assert_eq!(cluster.response(put), Err(RequestError::Timeout));
    assert_eq!(cluster.response(read), Err(RequestError::Timeout));
    assert_eq!(
        cluster.status(leader).leader,
        None,
        "a leader without a quorum must step down"
    );
}

#[test]
fn inconsistent_wal_and_checkpoint_are_rejected() {
    let error = |log| Recovered::from_disk(None, log, lease::Config::default()).unwrap_err();
    let mut log = LogContents::default();
    (log.snapshot_index, log.snapshot_term) = (Index(10), Term(1));
    let message = error(log).to_string();
    assert!(message.contains("snap/db ends at index 0"), "{message}");
    let mut log = LogContents::default();
    (log.hard_state.term, log.hard_state.commit) = (1, 5);
    let message = error(log).to_string();
    assert!(message.contains("up to index 5"), "{message}");
}
