//! One member's consensus with the others played by hand: answers that come late, writes that take long.

use std::time::Duration;

use quorate_proto::raftpb::{ConfState, Entry, HardState, Message, MessageType};
use raft::ProgressState;

use super::*;
use crate::boundary::RequestIds;
use crate::types::{ClusterId, Time};

/// Member 1 of three, whose log has this many entries of term 1, all durable, one of which goes into each append.
fn member(entries: u64) -> Consensus {
    let config = Config {
        member: MemberId(1),
        cluster: ClusterId(1),
        seed: 1,
        tick: Duration::from_millis(100),
        election_ticks: 10,
        pre_vote: false,
        request_bytes_max: 1 << 20,
        quota_bytes: 0,
        learners_max: 1,
        strict_reconfig_check: true,
        corrupt_check_interval: Duration::ZERO,
        compact_hash_check_interval: None,
        lease_checkpoint: false,
        checkpoint_bytes_min: u64::MAX,
        log_bytes_in_memory_max: 1 << 20,
        append_bytes_max: 1,
        request_timeout: Duration::from_secs(7),
        name: String::new(),
        client_urls: Vec::new(),
        request_ids: RequestIds::new(MemberId(1), 0, 0, 1),
    };
    let start = Start {
        hard_state: HardState {
            term: 1,
            vote: 0,
            commit: 0,
        },
        conf_state: ConfState {
            voters: vec![1, 2, 3],
            ..ConfState::default()
        },
        snapshot_index: Index(0),
        snapshot_term: Term(0),
        entries: entries_in((1..=entries).map(|index| entry(index, 1)).collect()).unwrap(),
        older: Vec::new(),
    };
    Consensus::new(&config, start)
}

fn entry(index: u64, term: u64) -> Entry {
    Entry::normal(term, index, Bytes::from_static(b"x"))
}

/// A message from another member.
fn message(kind: MessageType, from: u64, term: u64) -> Message {
    Message {
        r#type: kind.into(),
        from,
        to: 1,
        term,
        ..Message::default()
    }
}

impl Consensus {
    /// Everything that leaves now.
    fn out(&mut self) -> Vec<Output> {
        let mut out = Vec::new();
        while self.step(&mut out).is_some() {}
        self.check();
        out
    }

    fn hear(&mut self, message: Message) -> Vec<Output> {
        self.receive(message).unwrap();
        self.out()
    }

    fn written(&mut self, number: u64) -> Vec<Output> {
        let mut out = Vec::new();
        self.on_written(WriteNumber(number), &mut out);
        out.extend(self.out());
        out
    }

    /// Makes it the leader of term 2.
    fn elect(&mut self) {
        self.campaign();
        self.out();
        self.written(1);
        self.hear(message(MessageType::MsgVoteResp, 2, 2));
        assert!(self.is_leader());
    }
}

/// What is sent to a member: (kind, index).
fn sent(out: &[Output], receiver: u64) -> Vec<(MessageType, u64)> {
    let sent = out.iter().filter_map(|output| match output {
        Output::Send { to, message } if to.0 == receiver => {
            Some((message.kind().unwrap(), message.index))
        }
        _ => None,
    });
    sent.collect()
}

#[test]
fn a_rejection_that_comes_late_takes_nothing_back_that_a_follower_has() {
    let mut leader = member(10);
    leader.elect();
    let rejection = Message {
        index: 10,
        log_term: 1,
        reject: true,
        reject_hint: 4,
        ..message(MessageType::MsgAppResp, 2, 2)
    };
    let again = leader.hear(rejection.clone());
    assert_eq!(sent(&again, 2), [(MessageType::MsgApp, 4)]);
    for index in 5..=10 {
        leader.hear(Message {
            index,
            ..message(MessageType::MsgAppResp, 2, 2)
        });
    }
    leader.report_unreachable(MemberId(2));
    // The same place is tried once more, and this is the answer to the first try.
    let out = leader.hear(rejection);
    assert!(
        sent(&out, 2).iter().all(|(_, index)| *index >= 10),
        "{out:?}"
    );
}

/// With `batch_append`, raft-rs adds retransmitted entries to a queued empty append for a later
/// index, and the follower acknowledges entries that it never stored (raft-rs#599).
#[test]
fn the_entries_of_an_append_always_follow_its_previous_index() {
    let mut leader = member(10);
    leader.elect();
    let response = |index| Message {
        index,
        ..message(MessageType::MsgAppResp, 2, 2)
    };
    leader.hear(response(4));
    // Before the next `Ready`: a heartbeat response queues an empty append, then a rejection
    // makes the leader send older entries again.
    let rejection = Message {
        reject: true,
        reject_hint: 4,
        ..response(6)
    };
    for message in [message(MessageType::MsgHeartbeatResp, 2, 2), rejection] {
        leader.receive(message).unwrap();
    }
    let appends: Vec<_> = (leader.out().into_iter())
        .filter_map(|output| match output {
            Output::Send { message, .. } if message.kind() == Ok(MessageType::MsgApp) => {
                Some((message.index, message.entries.first().map(|it| it.index)))
            }
            _ => None,
        })
        .collect();
    assert_eq!(appends, [(11, None), (4, Some(5))]);
}

/// raft-rs#570 reports that a new learner stores old entries but is never told to apply them.
/// raft-rs returns only persisted entries as committed, so they come after the write, not with it.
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
fn an_answer_at_index_0_does_not_say_that_a_log_fits() {
    let mut leader = member(10);
    leader.elect();
    // What a member says to a leader of an earlier term.
    leader.hear(message(MessageType::MsgAppResp, 2, 2));
    let progress = leader.raw.raft.prs().get(2).unwrap();
    assert_eq!(
        (progress.state, progress.matched),
        (ProgressState::Probe, 0)
    );
}

/// An append of entries after the one at `index`, of term `log_term`.
fn append(from: u64, term: u64, (index, log_term): (u64, u64), entries: Vec<Entry>) -> Message {
    Message {
        index,
        log_term,
        entries,
        ..message(MessageType::MsgApp, from, term)
    }
}

#[test]
fn a_write_acknowledges_nothing_that_replaced_its_entries_even_if_they_came_back() {
    let mut follower = member(1);
    let accepted = (MessageType::MsgAppResp, 2);
    follower.hear(append(2, 2, (1, 1), vec![entry(2, 2)]));
    follower.hear(append(3, 3, (1, 1), vec![entry(2, 3)]));
    // The first leader is back, with the entry that it had.
    follower.hear(append(2, 4, (1, 1), vec![entry(2, 2), entry(3, 4)]));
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
fn nobody_asks_for_votes_with_a_log_that_is_not_durable() {
    let mut follower = member(1);
    follower.hear(append(2, 2, (1, 1), vec![entry(2, 2)]));
    let mut out = Vec::new();
    for _ in 0..20 {
        follower.tick();
        out.extend(follower.out());
    }
    assert!(!follower.is_leader() && follower.leader().is_none());
    assert_eq!(sent(&out, 3), []);
    let asked = follower.written(2);
    assert_eq!(sent(&asked, 3)[0], (MessageType::MsgVote, 2));
}

/// The contexts of reads that are confirmed now, and those of the heartbeats that leave.
fn confirmed(member: &mut Consensus) -> (Vec<Bytes>, Vec<Bytes>) {
    let (mut out, mut reads) = (Vec::new(), Vec::new());
    while let Some(progress) = member.step(&mut out) {
        reads.extend(progress.reads.into_iter().map(|(context, _)| context));
    }
    let contexts = out.iter().filter_map(|output| match output {
        Output::Send { message, .. } if message.kind() == Ok(MessageType::MsgHeartbeat) => {
            Some(message.context.clone())
        }
        _ => None,
    });
    (reads, contexts.collect())
}

#[test]
fn a_request_that_comes_twice_confirms_no_read_that_came_in_between() {
    let mut leader = member(10);
    leader.elect();
    leader.written(2);
    let caught_up = Message {
        index: 11,
        ..message(MessageType::MsgAppResp, 2, 2)
    };
    leader.hear(caught_up);
    assert!(leader.has_committed_in_term());
    let asked = Message {
        entries: vec![Entry::normal(0, 0, Bytes::from_static(b"first"))],
        ..message(MessageType::MsgReadIndex, 2, 0)
    };
    leader.receive(asked.clone()).unwrap();
    let (_, rounds) = confirmed(&mut leader);
    let answer = |from, context: &Bytes| Message {
        context: context.clone(),
        ..message(MessageType::MsgHeartbeatResp, from, 2)
    };
    let told = leader.hear(answer(3, &rounds[0]));
    let of_follower = told.iter().find_map(|output| match output {
        Output::Send { to, message } if to.0 == 2 => message.entries.first(),
        _ => None,
    });
    assert_eq!(of_follower.unwrap().payload(), &b"first"[..]);

    leader.read_index(b"second".to_vec());
    leader.receive(asked).unwrap();
    let (_, later) = confirmed(&mut leader);
    // Sent before the second read came.
    leader.receive(answer(2, &rounds[0])).unwrap();
    assert_eq!(confirmed(&mut leader).0, Vec::<Bytes>::new());
    leader.receive(answer(2, &later[0])).unwrap();
    assert_eq!(confirmed(&mut leader).0, [&b"second"[..]]);
}

#[test]
fn a_commit_is_told_with_the_next_entries_or_to_who_waits_for_it() {
    let mut leader = member(1);
    leader.elect();
    // Of each message: (receiver, entries, commit index).
    let told = |leader: &mut Consensus, now: Time| {
        leader.tell_committed(now);
        let out = leader.out().into_iter();
        let told = out.filter_map(|output| match output {
            Output::Send { to, message } => Some((to.0, message.entries.len(), message.commit)),
            _ => None,
        });
        let mut told: Vec<_> = told.collect();
        told.sort_unstable();
        told
    };
    let commit = |leader: &mut Consensus, write: u64, index: u64| {
        leader.written(write);
        for from in [2, 3] {
            leader.hear(Message {
                index,
                ..message(MessageType::MsgAppResp, from, 2)
            });
        }
        assert_eq!(leader.committed(), Index(index));
    };
    let begun = Time(0);
    commit(&mut leader, 2, 2);
    assert_eq!(told(&mut leader, begun), []);
    assert!(leader.propose(vec![Proposal::Request(Bytes::from_static(b"own"))]));
    assert_eq!(told(&mut leader, begun), [(2, 1, 2), (3, 1, 2)]);
    assert_eq!(leader.tell_due(), Time::NEVER);

    commit(&mut leader, 3, 3);
    assert_eq!(told(&mut leader, begun), []);
    let due = leader.tell_due();
    assert!(due.since(begun) < Duration::from_millis(1));
    assert_eq!(told(&mut leader, due), [(2, 0, 3), (3, 0, 3)]);
    assert_eq!(leader.tell_due(), Time::NEVER);

    leader.hear(Message {
        entries: vec![Entry::normal(0, 0, Bytes::from_static(b"passed on"))],
        ..message(MessageType::MsgProp, 2, 0)
    });
    commit(&mut leader, 4, 4);
    assert_eq!(told(&mut leader, begun), [(2, 0, 4)]);
    assert_eq!(told(&mut leader, begun), []);
    assert_eq!(told(&mut leader, due), [(2, 0, 4), (3, 0, 4)]);
}

#[test]
fn entries_that_are_kept_and_cannot_be_read_are_not_asked_for_again() {
    let mut member = member(9);
    member.raw.mut_store().shrink(7, 0);
    member.kept_from = Index(3);
    member.on_entries_read(Index(2), Vec::new());
    assert_eq!(member.first_index(), Index(3), "these were purged");
    member.on_entries_read(Index(3), Vec::new());
    assert_eq!(member.first_index(), Index(8), "only memory is left");
}
