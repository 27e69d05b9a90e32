//! Tests that the Raft checker detects a violation of each invariant.

use bytes::Bytes;

use super::*;
use crate::model::Model;

const A: MemberId = MemberId(1);
const B: MemberId = MemberId(2);
const C: MemberId = MemberId(3);

struct Run {
    raft: Raft,
    facts: Facts,
    ledger: Ledger,
}

impl Run {
    fn new() -> Self {
        Self {
            raft: Raft::new(&[A, B, C], 0),
            facts: Facts::new(),
            ledger: Ledger::new(Model::new(1)),
        }
    }

    /// Emits a write of entries `(index, term)` with the hard state `(term, vote)`.
    fn emit(
        &mut self,
        member: MemberId,
        entries: &[(u64, u64)],
        state: (u64, u64),
    ) -> Result<(), Violation> {
        let number = WriteNumber(self.raft.shadow(member).write_last.0 + 1);
        let entry = |&(index, term): &(u64, u64)| Entry::normal(term, index, Bytes::new());
        let write = Write {
            number,
            entries: entries.iter().map(entry).collect(),
            hard_state: Some(HardState {
                term: state.0,
                vote: state.1,
                commit: 0,
            }),
            snapshot: None,
            must_sync: true,
            ..Write::default()
        };
        self.raft.on_write(&mut self.facts, member, &write)
    }

    /// Emits a write and immediately marks it as durable.
    fn write(&mut self, member: MemberId, entries: &[(u64, u64)], state: (u64, u64)) {
        self.emit(member, entries, state).unwrap();
        let number = self.raft.shadow(member).write_last;
        self.raft.on_written(member, number);
    }

    fn send(
        &mut self,
        kind: MessageType,
        from: MemberId,
        to: MemberId,
        term: u64,
        index: u64,
    ) -> Result<(), Violation> {
        let message = Message {
            r#type: kind as i32,
            from: from.0,
            to: to.0,
            term,
            index,
            ..Message::default()
        };
        self.raft.on_send(&mut self.facts, from, &message)
    }

    fn position(
        &mut self,
        member: MemberId,
        term: u64,
        committed: u64,
        leads: bool,
    ) -> Result<(), Violation> {
        let position = Position {
            term,
            committed,
            applied: committed,
            leads,
        };
        self.raft
            .on_position(&mut self.facts, &mut self.ledger, member, position)
    }
}

fn property(result: Result<(), Violation>) -> &'static str {
    result.unwrap_err().property
}

#[test]
fn accepts_valid_run_and_extends_the_ledger() {
    let mut run = Run::new();
    for member in [A, B] {
        run.write(member, &[(1, 1), (2, 1)], (1, 1));
    }
    run.send(MessageType::MsgAppResp, B, A, 1, 2).unwrap();
    run.position(A, 1, 2, true).unwrap();
    assert_eq!(run.ledger.last(), 2);
}

#[test]
fn detects_two_leaders_in_one_term() {
    let mut run = Run::new();
    run.position(A, 3, 0, true).unwrap();
    assert_eq!(
        property(run.position(B, 3, 0, true)),
        "raft.election-safety"
    );
    run.position(A, 4, 0, false).unwrap();
    assert_eq!(
        property(run.send(MessageType::MsgHeartbeat, C, A, 3, 0)),
        "raft.election-safety"
    );
}

#[test]
fn detects_double_vote_after_first_vote_is_overwritten() {
    let mut run = Run::new();
    run.write(A, &[], (2, B.0));
    run.send(MessageType::MsgVoteResp, A, B, 2, 0).unwrap();
    run.write(A, &[], (2, C.0));
    assert_eq!(
        property(run.send(MessageType::MsgVoteResp, A, C, 2, 0)),
        "raft.one-vote"
    );
}

#[test]
fn detects_ack_and_vote_before_fsync() {
    let mut run = Run::new();
    run.emit(A, &[(1, 1)], (1, B.0)).unwrap();
    assert_eq!(
        property(run.send(MessageType::MsgAppResp, A, B, 1, 1)),
        "raft.promise"
    );
    assert_eq!(
        property(run.send(MessageType::MsgVoteResp, A, B, 1, 0)),
        "raft.promise"
    );
    run.raft.on_written(A, WriteNumber(1));
    run.send(MessageType::MsgAppResp, A, B, 1, 1).unwrap();
}

#[test]
fn detects_commit_without_durable_quorum() {
    let mut run = Run::new();
    run.write(A, &[(1, 1)], (1, A.0));
    run.emit(B, &[(1, 1)], (1, A.0)).unwrap();
    assert_eq!(
        property(run.position(A, 1, 1, true)),
        "raft.committed-on-quorum"
    );
}

#[test]
fn detects_overwritten_committed_entry() {
    let mut run = Run::new();
    for member in [A, B] {
        run.write(member, &[(1, 1)], (1, A.0));
    }
    run.position(A, 1, 1, true).unwrap();
    assert_eq!(
        property(run.emit(A, &[(1, 2)], (2, B.0))),
        "raft.committed-immutable"
    );
    run.write(C, &[(1, 2)], (2, C.0));
    assert_eq!(
        property(run.position(C, 2, 1, false)),
        "raft.committed-immutable"
    );
}

#[test]
fn detects_leader_missing_a_committed_entry() {
    let mut run = Run::new();
    for member in [A, B] {
        run.write(member, &[(1, 1)], (1, A.0));
    }
    run.position(A, 1, 1, true).unwrap();
    assert_eq!(
        property(run.position(C, 2, 0, true)),
        "raft.leader-completeness"
    );
}

#[test]
fn leader_may_lack_entries_committed_in_later_terms() {
    let mut run = Run::new();
    for member in [A, B] {
        run.write(member, &[(1, 1), (2, 3)], (3, A.0));
    }
    run.position(A, 3, 0, true).unwrap();
    run.position(A, 3, 2, true).unwrap();
    run.position(C, 2, 0, true).unwrap();
    assert_eq!(
        property(run.position(C, 4, 0, true)),
        "raft.leader-completeness"
    );
}

#[test]
fn detects_log_matching_violation() {
    let mut run = Run::new();
    run.write(A, &[(1, 1), (2, 3)], (3, A.0));
    assert_eq!(
        property(run.emit(B, &[(1, 2), (2, 3)], (3, A.0))),
        "raft.log-matching"
    );
}

#[test]
fn detects_term_regression_and_commit_beyond_log() {
    let mut run = Run::new();
    run.position(A, 5, 0, false).unwrap();
    assert_eq!(property(run.position(A, 4, 0, false)), "raft.monotone");
    assert_eq!(property(run.position(B, 1, 1, false)), "raft.monotone");
}

#[test]
fn detects_out_of_sequence_writes_and_log_gaps() {
    let mut run = Run::new();
    assert_eq!(property(run.emit(A, &[(2, 1)], (1, 0))), "contract.output");
    let write = Write {
        number: WriteNumber(7),
        entries: Vec::new(),
        hard_state: None,
        snapshot: None,
        must_sync: false,
        ..Write::default()
    };
    assert_eq!(
        property(run.raft.on_write(&mut run.facts, B, &write)),
        "contract.output"
    );
}

#[test]
fn detects_data_loss_on_restart() {
    let entry = |index, term| Entry::normal(term, index, Bytes::new());
    let state = |term, vote| HardState {
        term,
        vote,
        commit: 0,
    };
    let restart = |entries: &[Entry], hard_state| {
        let mut run = Run::new();
        run.write(A, &[(1, 1), (2, 1)], (1, B.0));
        let Run {
            raft,
            facts,
            ledger,
        } = &mut run;
        let found = RecoveredLog {
            base_term: 0,
            base: 0,
            entries,
            hard_state,
        };
        raft.on_restart(facts, ledger, A, &found)
    };
    restart(&[entry(1, 1), entry(2, 1)], state(1, B.0)).unwrap();
    restart(&[entry(1, 1), entry(2, 1), entry(3, 1)], state(2, 0)).unwrap();
    restart(&[entry(1, 2)], state(2, 0)).unwrap();
    for (entries, hard_state) in [
        (vec![entry(1, 1)], state(1, B.0)),
        (vec![entry(1, 1), entry(2, 1)], state(1, C.0)),
        (vec![entry(1, 1), entry(2, 1)], state(0, 0)),
        (Vec::new(), state(2, 0)),
    ] {
        assert_eq!(property(restart(&entries, hard_state)), "durable.recovered");
    }
}

#[test]
fn recovered_unsynced_entries_count_toward_promotion() {
    let mut run = Run::new();
    run.write(A, &[(1, 1), (2, 1)], (1, A.0));
    run.position(A, 1, 0, true).unwrap();
    run.write(B, &[(1, 1)], (1, A.0));
    run.emit(B, &[(2, 1)], (1, A.0)).unwrap();
    let promote = |run: &mut Run| run.raft.check_promotion(&mut run.facts, A, B);
    assert_eq!(property(promote(&mut run)), "members.promotion");
    let entries = [1, 2].map(|index| Entry::normal(1, index, Bytes::new()));
    let found = RecoveredLog {
        base_term: 0,
        base: 0,
        entries: &entries,
        hard_state: HardState {
            term: 1,
            vote: A.0,
            commit: 0,
        },
    };
    run.raft
        .on_restart(&mut run.facts, &run.ledger, B, &found)
        .unwrap();
    promote(&mut run).unwrap();
}
