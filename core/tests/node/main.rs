//! Integration tests that drive `Node`s through their `Input`/`Output` contract in a scripted,
//! in-memory cluster.
//!
//! The simulator tests the same contract with random fault injection.

mod backups;
mod cluster;
mod corruption;
mod counts;
mod downgrade;
mod elections;
mod entries;
mod force_new_cluster;
mod leases;
mod members;
mod migration;
mod policies;
mod quota;
mod reads;
mod snapshots;
mod v2;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::boundary::{Input, Request, Response};
use quorate_core::lease;
use quorate_core::node::{LogContents, Node, Recovered};
use quorate_core::{Index, LeaseId, MemberId, RequestError, Term};
use quorate_proto::{etcdserverpb as pb, raftpb};

use cluster::Cluster;

#[test]
fn single_member_keeps_acknowledged_writes_across_restart() {
    let mut cluster = Cluster::new(1);
    let ticket = cluster.put(1, "foo", "bar");
    let Ok(Response::Put(response)) = cluster.response(ticket) else {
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
        let ticket = cluster.put(id, "key", &format!("from {id}"));
        cluster.response(ticket).unwrap();
        for reader in 1..=3 {
            assert_eq!(cluster.read(reader, "key"), Some(format!("from {id}")));
        }
    }
    assert_eq!(cluster.status(1).members.len(), 3);
}

#[test]
fn nothing_is_acknowledged_before_a_quorum_is_durable() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    cluster.stalled_disks = vec![1, 2, 3];
    let ticket = cluster.put(leader, "foo", "bar");
    for _ in 0..50 {
        cluster.step();
    }
    assert!(!cluster.responses.contains_key(&ticket));
    cluster.resume_disks();
    assert!(cluster.response(ticket).is_ok());
}

#[test]
fn failed_leader_is_replaced_and_catches_up_from_the_wal() {
    let mut cluster = Cluster::new(3);
    cluster.log_bytes_in_memory_max = 1000;
    let first = cluster.leader();
    cluster.nodes.remove(&first);
    cluster.run_until("another leader", |cluster| {
        cluster.nodes.values().any(Node::is_leader)
    });
    let leader = cluster.leader();
    cluster.restart(leader); // Applies the smaller log cache limit.
    cluster.run_until("a leader again", |cluster| {
        cluster.nodes.values().any(Node::is_leader)
    });
    for number in 0..200 {
        let leader = cluster.leader();
        let ticket = cluster.put(
            leader,
            &format!("key{number}"),
            "some value that takes some room in the log",
        );
        cluster.response(ticket).unwrap();
    }
    cluster.restart(first);
    let applied = cluster.status(cluster.leader()).applied;
    cluster.run_until("the old leader catches up", |cluster| {
        cluster.status(first).applied >= applied
    });
    assert_eq!(
        cluster.read(first, "key199").as_deref(),
        Some("some value that takes some room in the log")
    );
}

#[test]
fn wal_replay_stays_short_under_insert_only_load() {
    let mut cluster = Cluster::new(1);
    cluster.checkpoint_bytes_min = 2_000;
    cluster.restart(1);
    let value = "some value that takes some room in the log and as much in the store";
    let count = 500;
    for number in 0..count {
        let ticket = cluster.put(1, &format!("key{number}"), value);
        cluster.response(ticket).unwrap();
    }
    let applied = cluster.status(1).applied;
    let last = cluster.checkpoints.last().unwrap();
    assert!(
        applied.0 - last.0 < count / 2,
        "a restart would replay from {last:?} to {applied:?}"
    );
    // Each checkpoint is about 1.5 times as large as the previous one, so their number grows
    // logarithmically.
    assert!(cluster.checkpoints.len() < 20, "{:?}", cluster.checkpoints);
}

/// Runs the cluster for `seconds` of simulated time, and returns the total number of checkpoints so
/// far.
fn checkpoints_after(cluster: &mut Cluster, seconds: u64) -> usize {
    let end = cluster.now.after(Duration::from_secs(seconds));
    while cluster.now < end {
        cluster.step();
    }
    cluster.checkpoints.len()
}

#[test]
fn idle_member_checkpoints_once_after_a_delay_that_grows_with_store_size() {
    let mut cluster = Cluster::new(1);
    let ticket = cluster.put(1, "key", "value");
    cluster.response(ticket).unwrap();
    assert_eq!(checkpoints_after(&mut cluster, 20), 0);
    assert_eq!(checkpoints_after(&mut cluster, 15), 1);
    assert_eq!(cluster.checkpoints[0], cluster.status(1).applied);
    assert_eq!(
        checkpoints_after(&mut cluster, 120),
        1,
        "an unchanged store needs no checkpoint"
    );

    // The delay scales with the store size: 20 MiB at 256 KiB/s gives 80 seconds.
    for number in 0..40 {
        let ticket = cluster.put(1, &format!("key{number}"), &"x".repeat(512 << 10));
        cluster.response(ticket).unwrap();
    }
    assert_eq!(checkpoints_after(&mut cluster, 70), 1);
    assert_eq!(checkpoints_after(&mut cluster, 15), 2);
}

#[test]
fn member_can_lead_right_after_restart_and_wal_purge() {
    let mut cluster = Cluster::new(3);
    cluster.log_bytes_in_memory_max = 1_000;
    for round in 0..3 {
        let leader = cluster.leader();
        for number in 0..30 {
            let put = cluster.put(leader, &format!("key{number}"), "some value");
            cluster.response(put).unwrap();
        }
        let next = leader % 3 + 1;
        cluster.restart(next);
        let checkpoint = cluster.request(next, |_| Request::Checkpoint);
        let target = Some(MemberId(next));
        let transfer = cluster.request(leader, |_| Request::TransferLeader(target));
        let done = Ok(Response::LeaderTransferred(MemberId(next)));
        assert_eq!(cluster.response(transfer), done, "round {round}");
        cluster.response(checkpoint).unwrap();
        let put = cluster.put(next, "key", "led");
        cluster.response(put).unwrap();
    }
}

#[test]
fn leadership_is_transferred_on_request() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let target = if leader == 1 { 2 } else { 1 };
    let ticket = cluster.request(leader, |_| Request::TransferLeader(Some(MemberId(target))));
    assert_eq!(
        cluster.response(ticket),
        Ok(Response::LeaderTransferred(MemberId(target)))
    );
    let follower = cluster.request(leader, |_| Request::TransferLeader(Some(MemberId(leader))));
    assert_eq!(cluster.response(follower), Err(RequestError::NotLeader));
    let to_unknown_member =
        cluster.request(target, |_| Request::TransferLeader(Some(MemberId(99))));
    assert_eq!(
        cluster.response(to_unknown_member),
        Err(RequestError::BadLeaderTransferee)
    );
}

#[test]
fn pending_read_index_is_retried_immediately_with_a_new_leader() {
    // Vary the start of the read across the retry interval, so that a timed retry cannot pass the
    // test by chance.
    for steps in (0..50).step_by(5) {
        let mut cluster = Cluster::new(3);
        let leader = cluster.leader();
        let follower = leader % 3 + 1;
        cluster.nodes.remove(&leader);
        (0..steps).for_each(|_| cluster.step());
        let read = cluster.request(follower, |_| Request::ReadIndex);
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
    use quorate_proto::raftpb::MessageType;
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    let from = follower % 3 + 1;
    let term = cluster.nodes[&follower].term().0;
    let kinds = [
        MessageType::MsgProp,
        MessageType::MsgReadIndex,
        MessageType::MsgTransferLeader,
    ];
    for kind in kinds {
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
    let put = cluster.put(from, "key", "value");
    cluster.response(put).unwrap();
}

#[test]
fn leadership_transfer_skips_an_unreachable_member() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    // Fail the follower with the higher ID, which would otherwise win the tie as transfer target.
    let others = cluster.nodes.keys().filter(|id| **id != leader);
    let unreachable = *others.max().unwrap();
    cluster.nodes.remove(&unreachable);
    cluster.handle(leader, Input::Unreachable(MemberId(unreachable)));
    let ticket = cluster.request(leader, |_| Request::TransferLeader(None));
    let remaining = MemberId(6 - leader - unreachable);
    assert_eq!(
        cluster.response(ticket),
        Ok(Response::LeaderTransferred(remaining))
    );
}

#[test]
fn a_request_without_a_quorum_times_out_with_etcds_error() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let others: Vec<_> = cluster
        .nodes
        .keys()
        .copied()
        .filter(|id| *id != leader)
        .collect();
    for id in others {
        cluster.nodes.remove(&id);
    }
    let put = cluster.put(leader, "foo", "bar");
    let read = cluster.request(leader, |_| Request::ReadIndex);
    assert_eq!(cluster.response(put), Err(RequestError::Timeout));
    assert_eq!(cluster.response(read), Err(RequestError::Timeout));
    assert_eq!(
        cluster.status(leader).leader,
        None,
        "a leader without a quorum must step down"
    );
}

/// Returns a three-member cluster and its leader, which has just granted lease 77 with a TTL of
/// three seconds and attached the key "leased" to it.
fn cluster_with_leased_key() -> (Cluster, u64) {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let grant = cluster.grant(leader, 77, 3);
    cluster.response(grant).unwrap();
    put_leased_key(&mut cluster, leader);
    (cluster, leader)
}

/// Puts the key "leased", attached to lease 77.
fn put_leased_key(cluster: &mut Cluster, id: u64) {
    let put = pb::PutRequest {
        key: Bytes::from_static(b"leased"),
        lease: 77,
        ..Default::default()
    };
    let put = cluster.propose(id, |request| request.put = Some(put));
    cluster.response(put).unwrap();
}

/// Whether the key "leased" has been deleted on all members.
fn is_leased_key_deleted(cluster: &Cluster) -> bool {
    let key = pb::RangeRequest {
        key: Bytes::from_static(b"leased"),
        ..Default::default()
    };
    cluster
        .nodes
        .values()
        .all(|node| node.view().range(&key).unwrap().kvs.is_empty())
}

#[test]
fn lease_expires_by_the_leaders_clock_and_deletes_its_keys() {
    let (mut cluster, leader) = cluster_with_leased_key();
    let granted_at = cluster.now;
    assert!(cluster.read(leader, "leased").is_some());
    cluster.run_until("the lease expires", is_leased_key_deleted);
    assert!(
        cluster.now.since(granted_at) >= Duration::from_millis(2_900),
        "the lease expired early"
    );
}

#[test]
fn lease_expiry_during_leadership_transfer_does_not_busy_loop() {
    let (mut cluster, leader) = cluster_with_leased_key();
    let granted_at = cluster.now;
    let since = |cluster: &Cluster| cluster.now.since(granted_at);
    cluster.run_until("most of the TTL has elapsed", |cluster| {
        since(cluster) >= Duration::from_millis(2_500)
    });
    // Partition the transfer target, so that the leadership transfer lasts until it times out.
    let next = if leader == 1 { 2 } else { 1 };
    cluster.step();
    cluster.partitioned.push(next);
    let transfer = Request::TransferLeader(Some(MemberId(next)));
    let ticket = cluster.request(leader, |_| transfer);
    cluster.run_until("the transfer times out", |cluster| {
        let deadline = cluster.nodes[&leader].deadline();
        assert!(
            deadline > cluster.now,
            "the timer is still due after {:?}",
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
    cluster.run_until("most of the TTL has elapsed", |cluster| {
        cluster.now.since(granted_at) >= Duration::from_secs(2)
    });
    // raft-rs appends an empty entry in place of a conf change that it rejects.
    let applied = cluster.status(leader).applied;
    cluster.request(leader, |_| Request::Propose(Bytes::new()));
    cluster.run_until("the empty entry is applied", |cluster| {
        cluster.status(leader).applied > applied
    });
    cluster.run_until("the lease expires", is_leased_key_deleted);
    let lifetime = cluster.now.since(granted_at);
    assert!(lifetime < Duration::from_secs(4), "{lifetime:?}");
}

#[test]
fn stale_leader_does_not_renew_leases() {
    let mut cluster = Cluster::new(3);
    let old = cluster.leader();
    let grant = cluster.grant(old, 77, 60);
    cluster.response(grant).unwrap();
    let renewal = cluster.request(old, |_| Request::LeaseRenew(LeaseId(77)));
    let renewed = Ok(Response::LeaseRenewed { ttl: 60 });
    assert_eq!(
        cluster.response(renewal),
        renewed,
        "the current leader renews the lease"
    );

    // Pause the leader until the others elect a new one, then resume it in isolation.
    let paused = cluster.nodes.remove(&old).unwrap();
    cluster.run_until("another leader", |cluster| {
        cluster.nodes.values().any(Node::is_leader)
    });
    let others = std::mem::replace(&mut cluster.nodes, BTreeMap::from([(old, paused)]));
    let late = cluster.request(old, |_| Request::LeaseRenew(LeaseId(77)));
    cluster.flush(old);
    assert!(
        cluster.nodes[&old].is_leader(),
        "the stale leader has not seen the new term"
    );
    assert!(!cluster.responses.contains_key(&late));

    // After rejoining, the stale leader learns of the new term and rejects the renewal.
    cluster.nodes.extend(others);
    assert_eq!(cluster.response(late), Err(RequestError::NotLeader));
}

#[test]
fn inconsistent_wal_and_checkpoint_are_rejected() {
    let log = LogContents {
        snapshot_index: Index(10),
        snapshot_term: Term(1),
        ..LogContents::default()
    };
    let error = Recovered::from_disk(None, log, lease::Config::default()).unwrap_err();
    assert!(
        error.to_string().contains("snap/db ends at index 0"),
        "{error}"
    );
    let log = LogContents {
        hard_state: raftpb::HardState {
            term: 1,
            vote: 0,
            commit: 5,
        },
        ..LogContents::default()
    };
    let error = Recovered::from_disk(None, log, lease::Config::default()).unwrap_err();
    assert!(error.to_string().contains("up to index 5"), "{error}");
}
