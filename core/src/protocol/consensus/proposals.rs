//! Submits proposals (requests and conf changes) to Raft.

use bytes::Bytes;
use raft::eraftpb;

use super::{Consensus, conf_change_tag};
use crate::bugs::failpoint;
use crate::primitives::types::{Index, MemberId, Term};

/// The payload of a log entry to propose.
#[derive(Clone, Debug)]
pub(crate) enum Proposal {
    /// An encoded request.
    Request(Bytes),
    /// An encoded `ConfChange`.
    Change(Bytes),
}

impl Consensus {
    /// The term of the last entry.
    pub(crate) fn last_term(&self) -> Term {
        Term(self.raw.raft.raft_log.last_term())
    }

    /// The index of the last entry.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.raw.raft.raft_log.last_index())
    }

    /// Proposes a batch of entries. A follower forwards the batch to the leader. Returns `false`
    /// without proposing anything if no leader can accept the batch yet.
    pub(crate) fn propose(&mut self, proposals: Vec<Proposal>) -> bool {
        self.propose_in(Term(0), proposals)
    }

    /// Like [`Self::propose`], but the entries can enter the log only in the current term. A leader
    /// without adaptive availability drops them.
    pub(crate) fn propose_fenced(&mut self, proposals: Vec<Proposal>) -> bool {
        self.propose_in(self.term(), proposals)
    }

    fn propose_in(&mut self, fence: Term, proposals: Vec<Proposal>) -> bool {
        // A leader that was removed from the cluster would silently drop the proposals, so wait for
        // a leader that is a member.
        let is_member = |leader: MemberId| self.raw.raft.prs().get(leader.0).is_some();
        if !self.leader().is_some_and(is_member) {
            return false;
        }
        let entries: Vec<_> = proposals.into_iter().map(entry_of).collect();
        if self.waits_for_successor(&entries) {
            return false;
        }
        failpoint!(hook consensus::allow_overlapping_change(&mut self.raw.raft, &entries));
        let mut message = eraftpb::Message {
            from: self.member,
            log_term: fence.0,
            entries: entries.into(),
            ..Default::default()
        };
        message.set_msg_type(eraftpb::MessageType::MsgPropose);
        let accepted = self.raw.raft.step(message).is_ok();
        if accepted && self.is_leader() {
            self.on_proposed();
        }
        self.reseed();
        accepted
    }

    /// Returns whether raft-rs would drop a new conf change. A leader drops one if it has not
    /// applied the previous conf change yet. A new leader also drops one until it has applied all
    /// entries from earlier terms, because those entries might include a conf change.
    pub(crate) fn has_pending_change(&self) -> bool {
        failpoint!(uncounted ChangeBeforeCommit => return false);
        self.is_leader() && self.raw.raft.has_pending_conf()
    }
}

fn entry_of(proposal: Proposal) -> eraftpb::Entry {
    let mut entry = eraftpb::Entry::default();
    match proposal {
        Proposal::Request(data) => entry.data = data,
        Proposal::Change(data) => {
            entry.set_entry_type(eraftpb::EntryType::EntryConfChange);
            entry.data = conf_change_tag::hide_type(&data);
        }
    }
    entry
}
