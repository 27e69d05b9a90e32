//! Tests how quickly a leader is elected after a restart.

use std::time::Duration;

use quorate_core::machine::node::Node;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, Output};
use quorate_proto::raftpb::MessageType;

use super::cluster::{Cluster, TICK};

const HALF_ELECTION_TIMEOUT: Duration = TICK.saturating_mul(5);

/// Restarts a member that receives no messages, and returns the number of Raft ticks until it
/// requests pre-votes.
fn ticks_until_pre_vote(advances_ticks: bool) -> u32 {
    let mut cluster = Cluster::new(3);
    cluster.restart_with(1, |it| it.advances_election_ticks = advances_ticks);
    let mut now = cluster.now;
    let node = cluster.node(1);
    let mut outputs = Vec::new();
    let is_pre_vote = |output: &Output| matches!(output, Output::Send { message, .. } if message.r#type() == MessageType::MsgPreVote);
    for tick in 0..100 {
        node.handle(now, Input::Wake);
        node.flush(&mut outputs);
        if outputs.iter().any(is_pre_vote) {
            return tick;
        }
        now = now.after(TICK);
    }
    panic!("the member never requested pre-votes");
}

#[test]
fn tick_advance_shortens_the_first_election_timeout() {
    let with_advance = ticks_until_pre_vote(true);
    let without_advance = ticks_until_pre_vote(false);
    // An election timeout is 10 to 19 ticks. The advance skips nine of them, as in etcd.
    assert!(
        with_advance < 10 && without_advance >= 10,
        "{with_advance} ticks with tick advance, {without_advance} without"
    );
}

/// Restarts a member that campaigns at once if it was probably the leader, and otherwise waits for
/// a whole election timeout.
fn restart(cluster: &mut Cluster, id: u64) {
    cluster.restart_with(id, |config| {
        config.advances_election_ticks = false;
        config.campaigns_on_restart = true;
    });
}

#[test]
fn previous_leader_is_reelected_promptly_after_a_full_restart() {
    for is_connected in [true, false] {
        let (mut cluster, leader) = Cluster::with_leader(3);
        let term = cluster.status(leader).term;
        cluster.network.clear();
        (1..=3).for_each(|id| restart(&mut cluster, id));
        if !is_connected {
            cluster.partitioned = vec![leader];
            cluster.run_steps(2);
            cluster.partitioned.clear();
            cluster.step();
            assert!(!cluster.nodes.values().any(Node::is_leader));
            cluster.set_connected(leader, leader % 3 + 1, true);
        }
        cluster.run_for(HALF_ELECTION_TIMEOUT);
        assert!(cluster.nodes[&leader].is_leader());
        assert_eq!(cluster.status(leader).term.0, term.0 + 1);
    }
}

#[test]
fn restarted_leader_does_not_disrupt_its_successor() {
    let (mut cluster, first) = Cluster::with_leader(3);
    cluster.nodes.remove(&first);
    let second = cluster.wait_for_leader();
    cluster.run_for(HALF_ELECTION_TIMEOUT);
    let term = cluster.status(second).term;
    restart(&mut cluster, first);
    cluster.run_for(HALF_ELECTION_TIMEOUT);
    assert_eq!(cluster.status(first).leader, Some(MemberId(second)));
    assert_eq!(cluster.status(second).term, term);
}

#[test]
fn single_member_leads_right_after_a_long_replay() {
    let mut cluster = Cluster::new(1);
    let tickets: Vec<_> = (0..11_000)
        .map(|_| cluster.start_put(1, "key", "old"))
        .collect();
    cluster.response(tickets[tickets.len() - 1]).unwrap();
    // One more put persists a commit index that covers the 11,000 earlier puts, so the restart
    // replays them all.
    cluster.put(1, "key", "new").unwrap();
    cluster.restart(1);
    cluster.flush(1);
    assert!(cluster.nodes[&1].is_leader());
    assert_eq!(cluster.read(1, "key").as_deref(), Some("new"));
}
