//! Tests that the Raft checker detects a violation of each invariant.

use MessageType::{MsgAppResp, MsgHeartbeat, MsgVoteResp};

use super::*;
use crate::engine::check::fixtures::*;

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
            ledger: ledger_of([]),
        }
    }

    /// Reports an unsynced WAL write by `member` to the checker. Each of `entries` is an
    /// `(index, term)`, and `state` is the hard state `(term, vote)`.
    fn emit(&mut self, member: MemberId, entries: &[(u64, u64)], state: (u64, u64)) -> Checked {
        let number = self.raft.shadow(member).write_last.0 + 1;
        let write = wal_write(number, entries, Some(hard_state(state.0, state.1)));
        self.raft.on_write(&mut self.facts, member, &write)
    }

    /// Like [`Self::emit`], but also reports the WAL write as synced.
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
    ) -> Checked {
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

    fn position(&mut self, member: MemberId, term: u64, committed: u64, leads: bool) -> Checked {
        let position = Position {
            term,
            committed,
            applied: committed,
            leads,
        };
        self.raft
            .check_position(&mut self.facts, &mut self.ledger, member, position)
    }

    /// Restarts `member` with the recovered entries `(index, term)` and hard state `(term, vote)`.
    fn restart(&mut self, member: MemberId, log: &[(u64, u64)], state: (u64, u64)) -> Checked {
        let found = RecoveredLog {
            base_term: 0,
            base: 0,
            entries: &entries(log),
            hard_state: hard_state(state.0, state.1),
        };
        self.raft
            .check_restart(&mut self.facts, &self.ledger, member, &found)
    }

    /// Returns a test fixture in which member A is the leader in term 1 and has committed entry 1.
    fn with_committed_entry() -> Self {
        let mut run = Self::new();
        for member in [A, B] {
            run.write(member, &[(1, 1)], (1, A.0));
        }
        run.position(A, 1, 1, true).unwrap();
        run
    }
}

#[test]
fn accepts_valid_run_and_extends_the_ledger() {
    let mut run = Run::new();
    for member in [A, B] {
        run.write(member, &[(1, 1), (2, 1)], (1, 1));
    }
    run.send(MsgAppResp, B, A, 1, 2).unwrap();
    run.position(A, 1, 2, true).unwrap();
    assert_eq!(run.ledger.last(), 2);
}

#[test]
fn detects_two_leaders_in_one_term() {
    let mut run = Run::new();
    run.position(A, 3, 0, true).unwrap();
    let checked = run.position(B, 3, 0, true);
    assert_eq!(violated(checked), "raft.election-safety");
    run.position(A, 4, 0, false).unwrap();
    let checked = run.send(MsgHeartbeat, C, A, 3, 0);
    assert_eq!(violated(checked), "raft.election-safety");
}

#[test]
fn detects_double_vote_after_first_vote_is_overwritten() {
    let mut run = Run::new();
    run.write(A, &[], (2, B.0));
    run.send(MsgVoteResp, A, B, 2, 0).unwrap();
    run.write(A, &[], (2, C.0));
    let checked = run.send(MsgVoteResp, A, C, 2, 0);
    assert_eq!(violated(checked), "raft.one-vote");
}

#[test]
fn detects_ack_and_vote_before_fsync() {
    let mut run = Run::new();
    run.emit(A, &[(1, 1)], (1, B.0)).unwrap();
    let checked = run.send(MsgAppResp, A, B, 1, 1);
    assert_eq!(violated(checked), "raft.promise");
    let checked = run.send(MsgVoteResp, A, B, 1, 0);
    assert_eq!(violated(checked), "raft.promise");
    run.raft.on_written(A, WriteNumber(1));
    run.send(MsgAppResp, A, B, 1, 1).unwrap();
}

#[test]
fn detects_commit_without_durable_quorum() {
    let mut run = Run::new();
    run.write(A, &[(1, 1)], (1, A.0));
    run.emit(B, &[(1, 1)], (1, A.0)).unwrap();
    let checked = run.position(A, 1, 1, true);
    assert_eq!(violated(checked), "raft.committed-on-quorum");
}

#[test]
fn detects_overwritten_committed_entry() {
    let mut run = Run::with_committed_entry();
    let checked = run.emit(A, &[(1, 2)], (2, B.0));
    assert_eq!(violated(checked), "raft.committed-immutable");
    run.write(C, &[(1, 2)], (2, C.0));
    let checked = run.position(C, 2, 1, false);
    assert_eq!(violated(checked), "raft.committed-immutable");
}

#[test]
fn detects_leader_missing_a_committed_entry() {
    let mut run = Run::with_committed_entry();
    let checked = run.position(C, 2, 0, true);
    assert_eq!(violated(checked), "raft.leader-completeness");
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
    let checked = run.position(C, 4, 0, true);
    assert_eq!(violated(checked), "raft.leader-completeness");
}

#[test]
fn detects_log_matching_violation() {
    let mut run = Run::new();
    run.write(A, &[(1, 1), (2, 3)], (3, A.0));
    let checked = run.emit(B, &[(1, 2), (2, 3)], (3, A.0));
    assert_eq!(violated(checked), "raft.log-matching");
}

#[test]
fn detects_term_regression_and_commit_beyond_log() {
    let mut run = Run::new();
    run.position(A, 5, 0, false).unwrap();
    assert_eq!(violated(run.position(A, 4, 0, false)), "raft.monotone");
    assert_eq!(violated(run.position(B, 1, 1, false)), "raft.monotone");
}

#[test]
fn detects_out_of_sequence_writes_and_log_gaps() {
    let mut run = Run::new();
    assert_eq!(violated(run.emit(A, &[(2, 1)], (1, 0))), "contract.output");
    let write = wal_write(7, &[], None);
    let checked = run.raft.on_write(&mut run.facts, B, &write);
    assert_eq!(violated(checked), "contract.output");
}

#[test]
fn detects_data_loss_on_restart() {
    let synced: &[_] = &[(1, 1), (2, 1)];
    let restart = |log, state| {
        let mut run = Run::new();
        run.write(A, synced, (1, B.0));
        run.restart(A, log, state)
    };
    restart(synced, (1, B.0)).unwrap();
    restart(&[(1, 1), (2, 1), (3, 1)], (2, 0)).unwrap();
    for (log, state) in [
        (&synced[..1], (1, B.0)),
        (synced, (1, C.0)),
        (synced, (0, 0)),
        (&[], (2, 0)),
        (&[(1, 2)], (2, 0)),
    ] {
        assert_eq!(violated(restart(log, state)), "durable.recovered");
    }
}

const BEFORE_OVERWRITE: &[(u64, u64)] = &[(1, 1), (2, 4), (3, 4), (4, 4)];

/// Restarts a member that synced [`BEFORE_OVERWRITE`], then issued `writes`, and recovers `log`.
fn restart_after(writes: &[&[(u64, u64)]], are_synced: bool, log: &[(u64, u64)]) -> Checked {
    let mut run = Run::new();
    run.write(A, BEFORE_OVERWRITE, (4, 0));
    for entries in writes {
        match are_synced {
            true => run.write(A, entries, (7, 0)),
            false => run.emit(A, entries, (7, 0)).unwrap(),
        }
    }
    run.restart(A, log, (7, 0))
}

#[test]
fn unsynced_overwrite_of_any_term_may_survive_a_crash() {
    for term in [3, 5] {
        let new = [(1, 1), (2, term), (3, 7)];
        for log in [BEFORE_OVERWRITE, &new[..2], &new] {
            restart_after(&[&new[1..]], false, log).unwrap();
        }
        // A further leader brings back the start of the truncated suffix.
        restart_after(&[&[(2, term)], &[(2, 4)]], false, &[(1, 1), (2, 4)]).unwrap();
    }
}

#[test]
fn unsynced_overwrite_excuses_no_other_loss() {
    for (write, log) in [
        ((2, 3), &[(1, 1)][..]),     // Neither suffix is left.
        ((2, 3), &[(1, 1), (2, 4)]), // The old suffix is cut short.
        ((2, 3), &[(1, 1), (2, 5)]), // The member never wrote this entry.
        ((2, 3), &[(1, 2), (2, 3)]), // An entry before the overwrite has changed.
        ((2, 4), &[(1, 1), (2, 4)]), // The write had no conflict to truncate.
    ] {
        assert_eq!(
            violated(restart_after(&[&[write]], false, log)),
            "durable.recovered"
        );
    }
}

#[test]
fn detects_loss_of_a_synced_overwrite_of_any_term() {
    for term in [3, 5] {
        let checked = restart_after(&[&[(2, term)]], true, BEFORE_OVERWRITE);
        assert_eq!(violated(checked), "durable.recovered");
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
    assert_eq!(violated(promote(&mut run)), "members.promotion");
    run.restart(B, &[(1, 1), (2, 1)], (1, A.0)).unwrap();
    promote(&mut run).unwrap();
}
