//! Handing over leadership: the choice of a successor, and what becomes of proposals meanwhile.
//!
//! raft-rs drops what is proposed to a leader that hands over, or passed on to a member that knows no leader any more,
//! without an error: the client of a follower that has passed its proposal on would wait until its time is over. What
//! followers send is held here until there is a leader again that can take it.
//!
//! A leader that is to be removed hands over first, and the removal goes to its successor (Raft thesis, 4.2.2, has the
//! leader step down afterwards; the others then wait for an election timeout, as with etcd). It tries that once a term:
//! where no successor is fit, it is removed all the same.

use prost::Message as _;
use quorate_proto::raftpb;
use raft::{ProgressState, eraftpb};

use super::{Consensus, conf_change_payload};
use crate::types::{MemberId, Term};

/// Messages that are held at most; what comes beyond that is lost, as it all would be with raft-rs.
const HELD_MAX: usize = 4096;
/// How many election timeouts they are held: after that their clients' time is nearly over.
const HELD_TIMEOUTS_MAX: u64 = 2;

/// What waits for the end of a hand-over.
#[derive(Debug, Default)]
pub(super) struct TransferState {
    held: Vec<eraftpb::Message>,
    /// Since the first of them came.
    held_ticks: u64,
    /// The term in which this leader has tried to hand over before its removal.
    attempted_term: Option<Term>,
}

impl Consensus {
    /// The voter other than this member that can be reached and whose log is the longest, as this leader knows it.
    pub(crate) fn best_successor(&self) -> Option<MemberId> {
        let prs = self.raw.raft.prs();
        let voters = prs.conf().voters();
        let mut best: Option<(bool, u64, u64)> = None;
        for (&id, progress) in prs
            .iter()
            .filter(|&(&id, _)| id != self.member && voters.contains(id))
        {
            // A member that has gone counts as active for an election timeout; an unreachable one is only probed.
            // The id decides between equals, so that the choice does not depend on the order of a map.
            let is_replicating = progress.state == ProgressState::Replicate;
            let score = (is_replicating, progress.matched, id);
            if progress.recent_active && best.is_none_or(|found| score > found) {
                best = Some(score);
            }
        }
        best.map(|(_, _, id)| MemberId(id))
    }

    pub(crate) fn transfer_leader(&mut self, to: MemberId) {
        self.raw.transfer_leader(to.0);
        self.reseed();
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Keeps a follower's proposal that has to wait for the next leader; gives every other message back.
    pub(super) fn hold_forwarded_proposal(
        &mut self,
        mut message: eraftpb::Message,
    ) -> Option<eraftpb::Message> {
        if message.get_msg_type() != eraftpb::MessageType::MsgPropose {
            return Some(message);
        }
        // Where another member leads it is this one that passes it on.
        message.from = self.member;
        if self.leader().is_some() && !self.must_wait(&message.entries) {
            return Some(message);
        }
        if self.transfer.held.len() < HELD_MAX {
            self.transfer.held.push(message);
        }
        None
    }

    /// Whether these proposals would be lost if raft-rs had them now: a leader hands over, or has to apply a change of the
    /// members before it can take another one.
    fn must_wait(&mut self, entries: &[eraftpb::Entry]) -> bool {
        let is_change =
            |entry: &eraftpb::Entry| entry.get_entry_type() == eraftpb::EntryType::EntryConfChange;
        self.has_pending_change() && entries.iter().any(is_change)
            || self.waits_for_successor(entries)
    }

    /// Whether these proposals have to wait until leadership is handed over. It begins to hand over if they remove this
    /// leader.
    pub(super) fn waits_for_successor(&mut self, entries: &[eraftpb::Entry]) -> bool {
        if !self.is_leader() || self.is_transferring() {
            return self.is_transferring();
        }
        let term = self.term();
        if self.transfer.attempted_term == Some(term)
            || !entries.iter().any(|entry| self.removes_self(entry))
        {
            return false;
        }
        let is_replicating = |to: &MemberId| {
            let progress = self.raw.raft.prs().get(to.0);
            progress.is_some_and(|progress| progress.state == ProgressState::Replicate)
        };
        let Some(successor) = self.best_successor().filter(is_replicating) else {
            return false;
        };
        self.transfer.attempted_term = Some(term);
        self.transfer_leader(successor);
        self.is_transferring()
    }

    /// Gives what was held to the leader that there is now.
    pub(super) fn release_held(&mut self) {
        if self.transfer.held.is_empty() || self.is_transferring() || self.leader().is_none() {
            return;
        }
        for message in std::mem::take(&mut self.transfer.held) {
            if self.must_wait(&message.entries) {
                self.transfer.held.push(message);
            } else {
                let _ = self.raw.step(message);
            }
        }
        if self.transfer.held.is_empty() {
            self.transfer.held_ticks = 0;
        }
        self.reseed();
    }

    /// A heartbeat interval has passed: proposals that waited too long for a leader are given up.
    pub(super) fn expire_held(&mut self) {
        if self.transfer.held.is_empty() {
            return;
        }
        self.transfer.held_ticks += 1;
        if self.transfer.held_ticks > HELD_TIMEOUTS_MAX * self.election_ticks {
            self.transfer.held.clear();
            self.transfer.held_ticks = 0;
        }
    }

    /// Whether an entry removes this member.
    fn removes_self(&self, entry: &eraftpb::Entry) -> bool {
        entry.get_entry_type() == eraftpb::EntryType::EntryConfChange
            && raftpb::ConfChange::decode(conf_change_payload(entry)).is_ok_and(|change| {
                change.kind() == Ok(raftpb::ConfChangeType::ConfChangeRemoveNode)
                    && change.node_id == self.member
            })
    }
}
