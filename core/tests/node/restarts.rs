//! Entries from before a restart do not count as events of the new process.

use std::time::Duration;

use quorate_core::machine::node::Node;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, Output, Request};
use quorate_proto::{etcdserverpb as pb, raftpb};

use crate::cluster::Cluster;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn restarted_member_needs_a_quorum_and_publishes_its_new_urls() {
    let mut cluster = Cluster::new(3);
    for _ in 0..2 {
        cluster.put(1, "key", "value").unwrap();
    }
    let (recovered, mut config) = (cluster.recovered(1), cluster.config(1));
    let urls = vec!["http://moved:2379".to_owned()];
    config.client_urls.clone_from(&urls);
    cluster
        .nodes
        .insert(1, Node::new(config, recovered, cluster.now));
    cluster.partitioned = vec![1];
    cluster.run_for(3 * SECOND);
    assert!(!cluster.status(1).is_published);
    cluster.partitioned.clear();
    cluster.wait_until_published(1);
    assert_eq!(cluster.status(1).members[0].client_urls, urls);
}

#[test]
fn publication_that_commits_after_its_process_has_crashed_does_not_count() {
    let mut cluster = Cluster::new(3);
    let (leader, id) = (cluster.leader(), cluster.follower());
    cluster.restart(id);
    let last = cluster.status(leader).last;
    cluster.run_until("a proposal", |it| it.status(leader).last != last);
    cluster.network.clear();
    let (recovered, mut config) = (cluster.recovered(id), cluster.config(id));
    config.name = "renamed".to_owned();
    cluster.run_for(SECOND);
    // The member can follow the log, but cannot propose.
    cluster
        .nodes
        .insert(id, Node::new(config, recovered, cluster.now));
    let applied = cluster.status(leader).applied;
    while cluster.status(id).applied < applied {
        cluster
            .network
            .retain(|it| it.0 != id || it.2.entries.is_empty());
        cluster.step();
    }
    assert!(!cluster.status(id).is_published);
    cluster.wait_until_published(id);
    assert!(
        cluster
            .status(id)
            .members
            .iter()
            .any(|it| it.name == "renamed")
    );
}

#[test]
fn entry_that_overwrites_the_recovered_log_changes_tokens() {
    let (mut cluster, old) = Cluster::with_leader(3);
    let other = cluster.follower();
    cluster.partitioned = vec![old];
    (0..20).for_each(|_| _ = cluster.start_put(old, "lost", ""));
    cluster.run_for(5 * SECOND);
    cluster.restart(old);
    cluster.partitioned.clear();
    let name = || "user".to_owned();
    let add = pb::AuthUserAddRequest {
        name: name(),
        ..Default::default()
    };
    let added = cluster.propose(other, |it| it.auth_user_add = Some(add));
    cluster.response(added).unwrap();
    let delete = pb::AuthUserDeleteRequest { name: name() };
    let deleted = cluster.propose(other, |it| it.auth_user_delete = Some(delete));
    cluster.response(deleted).unwrap();
    cluster.wait_until_caught_up(old);
    assert!(cluster.token_changes.iter().any(|(id, _)| *id == old));
}

#[test]
fn a_checkpoint_record_does_not_commit_a_stale_entry() {
    let (mut cluster, old) = Cluster::with_leader(3);
    cluster.put(old, "key", "committed").unwrap();
    cluster.partitioned = vec![old];
    let (committed, term) = cluster.status(old).last;
    cluster.start_put(old, "key", "stale");
    cluster.flush(old);
    cluster.request(old, Request::Checkpoint);
    let mut outputs = Vec::new();
    cluster.node(old).flush(&mut outputs);

    // The entry that replaces the stale one arrives in the step in which the checkpoint ends.
    let (from, stale) = (old % 3 + 1, committed.0 + 1);
    let message = raftpb::Message {
        r#type: raftpb::MessageType::MsgApp.into(),
        from,
        to: old,
        term: term.0 + 1,
        index: committed.0,
        log_term: term.0,
        entries: vec![raftpb::Entry::normal(term.0 + 1, stale, Default::default())],
        commit: stale,
        ..raftpb::Message::default()
    };
    cluster.handle(
        old,
        Input::Receive {
            from: MemberId(from),
            message,
        },
    );
    cluster.handle(
        old,
        Input::Checkpointed {
            index: committed,
            done: true,
        },
    );
    cluster.node(old).flush(&mut outputs);
    let writes = outputs.iter().filter_map(|it| match it {
        Output::Write(write) => Some((write.entries.len(), write.hard_state?.commit)),
        _ => None,
    });
    assert_eq!(Vec::from_iter(writes), [(0, committed.0), (1, stale)]);
}

#[test]
fn member_adopts_the_term_of_an_entry_whose_hard_state_was_torn_off() {
    let mut cluster = Cluster::new(3);
    let id = cluster.follower();
    cluster.partitioned = vec![id];
    let disk = cluster.disk(id);
    let (term, index) = (
        disk.hard_state.term + 1,
        disk.entries.keys().max().unwrap() + 1,
    );
    disk.entries.insert(
        index,
        raftpb::Entry::normal(term, index, bytes::Bytes::new()),
    );
    cluster.restart(id);
    cluster.run_steps(1);
    let saved = &cluster.disk(id).hard_state;
    assert_eq!((saved.term, saved.vote), (term, 0));
}

#[test]
fn a_member_whose_db_file_missed_a_rollback_stops() {
    let mut cluster = Cluster::new(3);
    cluster.put(1, "key", "restored").unwrap();
    cluster.run_for(SECOND);
    // The clones share the `db` files, and only member 3 writes one.
    let earlier = cluster.disks.clone();
    cluster.put(3, "key", "mistake").unwrap();
    cluster.checkpoint(3);
    cluster.disks = earlier;
    cluster.network.clear();
    cluster.restart_all();
    let reason = cluster.wait_for_exit(3).to_string();
    assert!(reason.contains("this file was not"), "{reason}");
    cluster.nodes.remove(&3);
    cluster.run_for(5 * SECOND);
    assert_eq!(cluster.read(1, "key").as_deref(), Some("restored"));
}
