//! Tests of one member's Raft layer against scripted peers, with delayed messages and slow writes.

use quorate_proto::raftpb::{ConfState, Entry, Message, MessageType};
use raft::ProgressState;

use super::*;
use crate::primitives::types::{Time, WriteNumber};
use crate::protocol::interface::InFlight;
use crate::testing::config;

/// Creates member 1 of a three-member cluster. Its log starts with `entries` entries, all durable
/// and of term 1. Each append message that the member sends carries at most one entry.
fn member(entries: u64) -> Consensus {
    let mut start = LogContents::default();
    start.hard_state.term = 1;
    start
        .entries
        .extend((1..=entries).map(|index| entry(index, 1)));
    Consensus::new(&config(), start, &ConfState::simple(vec![1, 2, 3], vec![]))
}

fn entry(index: u64, term: u64) -> Entry {
    Entry::normal(term, index, Bytes::from_static(b"x"))
}

/// Builds a message from a peer to member 1.
fn message(kind: MessageType, from: u64, term: u64) -> Message {
    Message {
        r#type: kind.into(),
        from,
        to: 1,
        term,
        ..Message::default()
    }
}

/// Builds a peer's acknowledgment of the entries up to `index`, in term 2.
fn acknowledgment(from: u64, index: u64) -> Message {
    Message {
        index,
        ..message(MessageType::MsgAppResp, from, 2)
    }
}

impl Consensus {
    /// Steps until idle, checks the invariants and returns the outputs.
    fn drain(&mut self) -> Vec<Output> {
        let mut out = Vec::new();
        while self.step(&mut out).is_some() {}
        self.check();
        out
    }

    fn deliver(&mut self, message: Message) -> Vec<Output> {
        self.receive(message).unwrap();
        self.drain()
    }

    fn written(&mut self, number: u64) -> Vec<Output> {
        let mut out = Vec::new();
        self.on_written(WriteNumber(number), &mut out);
        out.extend(self.drain());
        out
    }
}

/// Creates a member as [`member`] does, and then makes it win the election for term 2.
fn leader(entries: u64) -> Consensus {
    let mut leader = member(entries);
    leader.campaign();
    leader.drain();
    leader.written(1);
    leader.deliver(message(MessageType::MsgVoteResp, 2, 2));
    assert!(leader.is_leader());
    leader
}

/// Returns the (type, index) of each message sent to `receiver`.
fn sent(out: &[Output], receiver: u64) -> Vec<(MessageType, u64)> {
    let sent = messages(out).filter(|message| message.to == receiver);
    sent.map(|it| (it.kind().unwrap(), it.index)).collect()
}

fn messages(out: &[Output]) -> impl Iterator<Item = &Message> {
    out.iter().filter_map(|output| match output {
        Output::Send { message, .. } => Some(message),
        _ => None,
    })
}

#[test]
fn stale_rejection_does_not_resend_acknowledged_entries() {
    let mut leader = leader(10);
    let rejection = Message {
        log_term: 1,
        reject: true,
        reject_hint: 4,
        ..acknowledgment(2, 10)
    };
    let resent = leader.deliver(rejection.clone());
    assert_eq!(sent(&resent, 2), [(MessageType::MsgApp, 4)]);
    for index in 5..=10 {
        leader.deliver(acknowledgment(2, index));
    }
    leader.report_unreachable(MemberId(2));
    // Member 2 has acknowledged index 10. The call to `report_unreachable` has moved its progress
    // back to Raft's `Probe` state. A duplicate of member 2's old rejection must not make the
    // leader resend earlier entries.
    let out = leader.deliver(rejection);
    assert!(
        sent(&out, 2).iter().all(|(_, index)| *index >= 10),
        "{out:?}"
    );
}

/// Fails if raft-rs's `batch_append` option is enabled. That option has a bug (raft-rs#599):
/// raft-rs can add retransmitted entries to an empty `MsgApp` that is already queued for a later
/// log index. The follower then acknowledges entries that it never stored.
#[test]
fn the_entries_of_an_append_always_follow_its_previous_index() {
    let mut leader = leader(10);
    leader.deliver(acknowledgment(2, 4));
    // Deliver two messages to the leader before it produces its next raft-rs `Ready`. The heartbeat
    // response makes the leader queue an empty append. The rejection makes it queue a second append
    // with older entries. The leader must not merge the two appends.
    let rejection = Message {
        reject: true,
        reject_hint: 4,
        ..acknowledgment(2, 6)
    };
    for message in [message(MessageType::MsgHeartbeatResp, 2, 2), rejection] {
        leader.receive(message).unwrap();
    }
    let out = leader.drain();
    let appends = messages(&out).filter(|it| it.kind() == Ok(MessageType::MsgApp));
    let first_entry = |append: &Message| append.entries.first().map(|entry| entry.index);
    let appends: Vec<_> = appends.map(|it| (it.index, first_entry(it))).collect();
    assert_eq!(appends, [(11, None), (4, Some(5))]);
}

/// According to the issue raft-rs#570, a new learner stores already committed entries but never
/// applies them. In fact, raft-rs only delays those entries until they are persisted. This test
/// checks that raft-rs returns them for applying once their WAL write is reported as durable.
#[test]
fn entries_that_were_committed_before_they_arrived_are_applied_once_they_are_durable() {
    let mut follower = member(0);
    let history = (1..=5).map(|index| entry(index, 1)).collect();
    let catch_up = Message {
        commit: 5,
        ..append(2, 1, (0, 0), history)
    };
    follower.receive(catch_up).unwrap();
    let to_apply = |follower: &mut Consensus| {
        let steps = std::iter::from_fn(|| follower.step(&mut Vec::new()));
        let entries = steps.flat_map(|progress| progress.committed);
        entries.map(|entry| entry.index).collect::<Vec<_>>()
    };
    assert_eq!(to_apply(&mut follower), [0; 0]);
    follower.on_written(WriteNumber(1), &mut Vec::new());
    assert_eq!(to_apply(&mut follower), [1, 2, 3, 4, 5]);
}

#[test]
fn append_response_at_index_0_does_not_end_probing() {
    let mut leader = leader(10);
    // A member sends an empty `MsgAppResp` in reply to a message from an earlier term. Such a reply
    // acknowledges no entry, so a leader that receives it must keep that member in the `Probe`
    // state.
    leader.deliver(message(MessageType::MsgAppResp, 2, 2));
    let progress = leader.raw.raft.prs().get(2).unwrap();
    assert_eq!(
        (progress.state, progress.matched),
        (ProgressState::Probe, 0)
    );
}

/// Builds an append whose previous entry has the given `index` and `log_term`.
fn append(from: u64, term: u64, (index, log_term): (u64, u64), entries: Vec<Entry>) -> Message {
    Message {
        index,
        log_term,
        entries,
        ..message(MessageType::MsgApp, from, term)
    }
}

#[test]
fn earlier_write_does_not_acknowledge_overwritten_and_reappended_entries() {
    let mut follower = member(1);
    let accepted = (MessageType::MsgAppResp, 2);
    follower.deliver(append(2, 2, (1, 1), vec![entry(2, 2)]));
    follower.deliver(append(3, 3, (1, 1), vec![entry(2, 3)]));
    // Member 2 is reelected in term 4. It resends its entry at index 2, which member 3 had
    // overwritten, and adds a new entry at index 3. This append causes the follower's third WAL
    // write. The follower must not acknowledge the append until that write is durable.
    follower.deliver(append(2, 4, (1, 1), vec![entry(2, 2), entry(3, 4)]));
    let first = follower.written(1);
    assert!(
        sent(&first, 2).iter().all(|sent| *sent == accepted),
        "{first:?}"
    );
    let second = follower.written(2);
    assert_eq!(sent(&second, 2), [], "{second:?}");
    let third = follower.written(3);
    assert_eq!(sent(&third, 2), [(MessageType::MsgAppResp, 3)]);
}

#[test]
fn vote_requests_wait_until_the_log_is_durable() {
    let mut follower = member(1);
    follower.deliver(append(2, 2, (1, 1), vec![entry(2, 2)]));
    let mut out = Vec::new();
    for _ in 0..20 {
        follower.tick();
        out.extend(follower.drain());
    }
    assert!(!follower.is_leader() && follower.leader().is_none());
    assert_eq!(sent(&out, 3), []);
    let outputs = follower.written(2);
    assert_eq!(sent(&outputs, 3)[0], (MessageType::MsgVote, 2));
}

/// Calls `member.step` until it has no more work. Returns two lists of ReadIndex contexts: one from
/// the reads that were confirmed, and one from the heartbeats that were sent.
fn confirmed(member: &mut Consensus) -> (Vec<Bytes>, Vec<Bytes>) {
    let (mut out, mut reads) = (Vec::new(), Vec::new());
    while let Some(progress) = member.step(&mut out) {
        reads.extend(progress.reads.into_iter().map(|(context, _)| context));
    }
    let heartbeats = messages(&out).filter(|it| it.kind() == Ok(MessageType::MsgHeartbeat));
    (reads, heartbeats.map(|it| it.context.clone()).collect())
}

#[test]
fn duplicated_read_index_request_does_not_confirm_later_reads() {
    let mut leader = leader(10);
    leader.written(2);
    leader.deliver(acknowledgment(2, 11));
    assert!(leader.has_committed_in_term());
    let request = Message {
        entries: vec![Entry::normal(0, 0, Bytes::from_static(b"first"))],
        ..message(MessageType::MsgReadIndex, 2, 0)
    };
    leader.receive(request.clone()).unwrap();
    let (_, rounds) = confirmed(&mut leader);
    let response = |from, context: &Bytes| Message {
        context: context.clone(),
        ..message(MessageType::MsgHeartbeatResp, from, 2)
    };
    let outputs = leader.deliver(response(3, &rounds[0]));
    let to_follower = messages(&outputs).find(|it| it.to == 2 && !it.entries.is_empty());
    assert_eq!(to_follower.unwrap().entries[0].payload(), &b"first"[..]);

    leader.read_index(b"second".to_vec());
    leader.receive(request).unwrap();
    let (_, later) = confirmed(&mut leader);
    // A late response to the first heartbeat round must not confirm the read `second`, which
    // arrived after that round started.
    leader.receive(response(2, &rounds[0])).unwrap();
    assert_eq!(confirmed(&mut leader).0, Vec::<Bytes>::new());
    leader.receive(response(2, &later[0])).unwrap();
    assert_eq!(confirmed(&mut leader).0, [&b"second"[..]]);
}

#[test]
fn read_needs_no_heartbeats_if_its_sender_completes_a_quorum_in_this_term() {
    use raftpb::ConfChangeType::{ConfChangeAddLearnerNode, ConfChangeAddNode};

    for (joiner, from, log_term, is_served) in [
        (ConfChangeAddLearnerNode, 2, 2, true),
        (ConfChangeAddLearnerNode, 2, 0, false),
        (ConfChangeAddLearnerNode, 2, 3, false),
        (ConfChangeAddLearnerNode, 4, 2, false),
        (ConfChangeAddNode, 2, 2, false),
    ] {
        let mut leader = leader(10);
        leader.is_adaptive = true;
        leader.written(2);
        leader.deliver(acknowledgment(2, 11));
        let change = raftpb::ConfChange::new(0, joiner, 4, Bytes::new());
        leader.apply_conf_change(&change).unwrap();
        leader.drain();
        let out = leader.deliver(Message {
            entries: vec![Entry::normal(0, 0, Bytes::from_static(b"context"))],
            log_term,
            ..message(MessageType::MsgReadIndex, from, 0)
        });
        let expected = match is_served {
            true => (MessageType::MsgReadIndexResp, 11),
            false => (MessageType::MsgHeartbeat, 0),
        };
        assert_eq!(sent(&out, from), [expected], "{joiner:?} {from} {log_term}");
    }
}

#[test]
fn follower_names_its_term_in_a_read() {
    let mut follower = member(1);
    follower.is_adaptive = true;
    follower.deliver(message(MessageType::MsgHeartbeat, 2, 1));
    follower.read_index(b"context".to_vec());
    let out = follower.drain();
    assert!(messages(&out).map(|it| (it.to, it.log_term)).eq([(2, 1)]));
}

#[test]
fn commit_index_is_piggybacked_only_by_a_busy_leader_for_which_no_follower_waits() {
    let mut leader = leader(1);
    // Returns the (receiver, entry count, commit index) of each message that the leader sends.
    let notified = |leader: &mut Consensus| {
        leader.notify_commit();
        let out = leader.drain();
        let notified = messages(&out).map(|it| (it.to, it.entries.len(), it.commit));
        let mut notified: Vec<_> = notified.collect();
        notified.sort_unstable();
        notified
    };
    let commit = |leader: &mut Consensus, index: u64| {
        leader.written(index);
        for from in [2, 3] {
            leader.deliver(acknowledgment(from, index));
        }
        assert_eq!(leader.committed(), Index(index));
    };
    let propose = |leader: &mut Consensus| {
        assert!(leader.propose(vec![Proposal::Request(Bytes::from_static(b"own"))]));
    };
    commit(&mut leader, 2);
    assert_eq!(notified(&mut leader), [(2, 0, 2), (3, 0, 2)]);
    assert_eq!(notified(&mut leader), []);

    propose(&mut leader);
    leader.drain();
    commit(&mut leader, 3);
    assert_eq!(notified(&mut leader), []);
    propose(&mut leader);
    assert_eq!(notified(&mut leader), [(2, 1, 3), (3, 1, 3)]);
    assert_eq!(leader.notify_deadline(), Time::NEVER);

    commit(&mut leader, 4);
    assert_eq!(notified(&mut leader), []);
    leader.set_time(leader.notify_deadline());
    assert_eq!(notified(&mut leader), [(2, 0, 4), (3, 0, 4)]);

    leader.deliver(Message {
        entries: vec![Entry::normal(0, 0, Bytes::from_static(b"forwarded"))],
        ..message(MessageType::MsgProp, 2, 0)
    });
    commit(&mut leader, 5);
    assert_eq!(notified(&mut leader), [(2, 0, 5), (3, 0, 5)]);

    leader.set_time(Time(10_000_000));
    propose(&mut leader);
    leader.drain();
    commit(&mut leader, 6);
    assert_eq!(notified(&mut leader), [(2, 0, 6), (3, 0, 6)]);
}

#[test]
fn waiting_follower_with_a_full_window_gets_the_next_commit_index_at_once() {
    let mut leader = leader(1);
    leader.written(2);
    for from in [2, 3] {
        leader.deliver(acknowledgment(from, 2));
    }
    leader.notify_commit();
    leader.raw.raft.adjust_max_inflight_msgs(2, 2);
    leader.deliver(Message {
        entries: vec![Entry::normal(0, 0, Bytes::from_static(b"forwarded"))],
        ..message(MessageType::MsgProp, 2, 0)
    });
    assert!(leader.propose(vec![Proposal::Request(Bytes::from_static(b"own"))]));
    leader.drain();
    leader.written(4);
    leader.deliver(acknowledgment(3, 3));
    leader.notify_commit();
    assert_eq!(sent(&leader.drain(), 2), [], "the window is full");
    leader.deliver(acknowledgment(2, 4));
    leader.notify_commit();
    assert!(messages(&leader.drain()).any(|it| (it.to, it.commit) == (2, 4)));
}

#[test]
fn follower_without_space_acknowledges_the_entries_that_it_already_has() {
    let mut follower = member(3);
    follower.set_intake(0, 0);
    let mut append = |index: u64| {
        let out = follower.deliver(Message {
            index,
            log_term: 1,
            entries: vec![entry(index + 1, 1), entry(index + 2, 1)],
            ..message(MessageType::MsgApp, 2, 1)
        });
        sent(&out, 2)
    };
    assert_eq!(append(2), [(MessageType::MsgAppResp, 3)]);
    assert_eq!(append(3), []);
}

#[test]
fn follower_responds_to_a_probe_but_not_to_a_commit_notification() {
    let mut follower = member(3);
    let mut responses = |commit: u64| {
        let out = follower.deliver(Message {
            index: 3,
            log_term: 1,
            commit,
            ..message(MessageType::MsgApp, 2, 1)
        });
        messages(&out).map(|it| it.index).collect::<Vec<_>>()
    };
    assert_eq!(responses(1), [3], "the first acknowledgment is needed");
    assert!(responses(2).is_empty());
    assert_eq!(responses(2), [3], "a probe commits nothing");
}

#[test]
fn full_entry_cache_is_kept_only_for_a_lagging_follower() {
    let cached_from = |followers: &[u64]| {
        let mut leader = leader(40);
        leader.written(2);
        for from in followers {
            leader.deliver(acknowledgment(*from, 41));
        }
        let all = log::entry_bytes(&eraftpb::Entry::default()) * 60;
        leader.on_applied(Index(41), all);
        leader.raw.store().first_cached()
    };
    assert_eq!(cached_from(&[2]), 1);
    assert!(cached_from(&[2, 3]) > 30);
}

#[test]
fn unreadable_entries_are_not_requested_again() {
    let mut member = member(9);
    member.raw.mut_store().shrink(7, 0);
    member.retained_from = Index(3);
    member.on_entries_read(Index(2), Vec::new());
    assert_eq!(member.raw.store().first(), 3, "earlier entries are purged");
    member.on_entries_read(Index(3), Vec::new());
    assert_eq!(member.raw.store().first(), 8, "only cached entries remain");
}

/// Returns a candidate, and a record in which the write of its vote is in flight.
fn candidate() -> (Consensus, InFlight) {
    let (mut candidate, mut in_flight) = (member(1), InFlight::default());
    candidate.campaign();
    candidate
        .drain()
        .iter()
        .for_each(|it| in_flight.on_output(it));
    (candidate, in_flight)
}

#[test]
fn check_accepts_a_write_in_flight() {
    let (candidate, in_flight) = candidate();
    candidate.check_writes(&in_flight);
}

#[test]
#[should_panic(expected = "durable_writes_are_the_completed_ones")]
fn check_rejects_a_durable_write_that_is_still_in_flight() {
    let (mut candidate, in_flight) = candidate();
    candidate.written(1);
    candidate.check_writes(&in_flight);
}
