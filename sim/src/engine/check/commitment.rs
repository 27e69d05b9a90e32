//! Checks Raft's commit rule: a leader counts replicas only for entries of its own term, and
//! commits earlier entries indirectly.
//!
//! The rule exists because a later leader can still overwrite an entry of an earlier term that is
//! stored on a majority (Raft paper, section 5.4.2 and figure 8).
//!
//! Only the first member to report a commit index is checked, because all other members learn it
//! from a leader. That first member must be a leader that counted replicas, so the entry at its
//! commit index must be from its own term.

use quorate_core::primitives::types::MemberId;

use super::raft::Position;
use super::shadow::ShadowLog;
use super::{Checked, Facts, show};

/// Checks Raft's commit rule for `member`, which is the first member to reach the commit index
/// `now.committed`. The member must be the leader, or have been the leader in `before`, its
/// previously observed state. The entry at the commit index must be from that leader's own term.
pub(crate) fn check_first_commit(
    facts: &mut Facts,
    member: MemberId,
    log: &ShadowLog,
    before: Position,
    now: Position,
) -> Checked {
    // Find the term in which the member was leader. It might have advanced the commit index as
    // leader and then stepped down. In that case, take the term from its previous state, `before`.
    let leader_term = match (before.leads, now.leads) {
        (_, true) => Some(now.term),
        (true, false) => Some(before.term),
        (false, false) => None,
    };
    let term = log.term(now.committed);
    let is_own_term = leader_term.is_some() && term == leader_term;
    facts.check("raft.own-term", is_own_term, || {
        let (member, index, term) = (show::member(member), now.committed, term.unwrap_or(0));
        match leader_term {
            Some(leader_term) => format!(
                "{member}, the leader in term {leader_term}, committed up to entry {index} from \
                 term {term} without committing an entry from its own term"
            ),
            None => format!(
                "{member} was the first to commit entry {index} (term {term}), but it was not the \
                 leader"
            ),
        }
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_commit_of_earlier_term_entry_by_counting_replicas() {
        let mut log = ShadowLog::default();
        assert!(log.append(&entries(&[(1, 2), (2, 4)])));
        let at = |term, committed, leads| Position {
            term,
            committed,
            applied: 0,
            leads,
        };
        let check =
            |before, now| check_first_commit(&mut Facts::new(), A, &log, before, now).is_ok();
        let leader = at(4, 0, true);
        assert!(check(leader, at(4, 2, true)), "entry of its own term");
        assert!(
            !check(leader, at(4, 1, true)),
            "entry of an earlier term (Raft paper, figure 8)"
        );
        assert!(check(leader, at(5, 2, false)), "stepped down afterward");
        assert!(
            !check(at(4, 0, false), at(4, 2, false)),
            "a follower cannot be the first to commit"
        );
    }
}
