//! Leadership transfer: chooses the transferee and buffers forwarded proposals in the meantime.
//!
//! raft-rs silently drops proposals that reach a leader during a transfer, or a member that knows
//! no leader. The client of the forwarding follower would then wait until its request times out.
//! This module holds such proposals until a leader can accept them.
//!
//! A leader that is about to be removed first transfers leadership, and its successor proposes the
//! removal. (In etcd and the Raft thesis, 4.2.2, the leader steps down afterward, which costs an
//! election timeout.) The transfer is attempted once per term. Without a suitable transferee, the
//! leader is removed anyway.

use prost::Message as _;
use quorate_proto::raftpb;
use raft::{ProgressState, eraftpb};

use super::{Consensus, conf_change_payload, is_conf_change};
use crate::member::is_removal_of;
use crate::types::{MemberId, Term};

/// The maximum number of forwarded proposal messages that are held until a leader can accept them.
/// Further messages are dropped, as raft-rs would do.
const HELD_MAX: usize = 4096;
/// How long forwarded proposals are held while no leader can accept them, in election timeouts. By
/// then their requests have nearly timed out.
const HELD_TIMEOUTS_MAX: u64 = 2;

/// The state of a leadership transfer, including the forwarded proposals that wait for it.
#[derive(Debug, Default)]
pub(super) struct TransferState {
    held: Vec<eraftpb::Message>,
    /// The number of Raft ticks since the oldest proposal in `held` arrived.
    held_ticks: u64,
    /// The term in which this leader tried to transfer leadership because its own removal was
    /// proposed. It tries only once per term.
    attempted_term: Option<Term>,
}

impl Consensus {
    /// Returns the best transferee: the reachable voter, other than this member, with the highest
    /// match index.
    pub(crate) fn best_successor(&self) -> Option<MemberId> {
        let prs = self.raw.raft.prs();
        let voters = prs.conf().voters();
        let others = prs.iter().filter(|(id, _)| **id != self.member);
        let active = others.filter(|(id, it)| voters.contains(**id) && it.recent_active);
        // Prefer a voter in the `Replicate` state: a dead member stays `recent_active` for an
        // election timeout, but leaves `Replicate` as soon as it is reported unreachable. The ID
        // breaks ties, so the result does not depend on map order.
        let scores = active.map(|(id, it)| (it.state == ProgressState::Replicate, it.matched, *id));
        scores.max().map(|(_, _, id)| MemberId(id))
    }

    pub(crate) fn transfer_leader(&mut self, to: MemberId) {
        self.raw.transfer_leader(to.0);
        self.reseed();
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Holds a forwarded proposal that no leader can accept yet. Returns any other message to the
    /// caller.
    pub(super) fn hold_forwarded_proposal(
        &mut self,
        mut message: eraftpb::Message,
    ) -> Option<eraftpb::Message> {
        if message.get_msg_type() != eraftpb::MessageType::MsgPropose {
            return Some(message);
        }
        // Name this member as the sender, in case raft-rs forwards the proposal to another leader.
        // Receivers drop a message whose `from` is not the peer that sent it.
        message.from = self.member;
        if self.leader().is_some() && !self.must_wait(&message.entries) {
            return Some(message);
        }
        if self.transfer.held.len() < HELD_MAX {
            self.transfer.held.push(message);
        }
        None
    }

    /// Whether raft-rs would drop these proposals, because a leadership transfer is in progress or
    /// they contain a conf change while another one is pending.
    fn must_wait(&mut self, entries: &[eraftpb::Entry]) -> bool {
        self.has_pending_change() && entries.iter().any(is_conf_change)
            || self.waits_for_successor(entries)
    }

    /// Whether these proposals must wait for a leadership transfer. If one of them removes this
    /// leader from the cluster, first tries to start a transfer.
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

    /// Submits the forwarded proposals that were held back, once a leader can accept them.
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

    /// Counts one Raft tick, and drops the held proposals if they have waited too long for a
    /// leader.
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
        is_conf_change(entry)
            && raftpb::ConfChange::decode(conf_change_payload(entry))
                .is_ok_and(|change| is_removal_of(&change, MemberId(self.member)))
    }
}
