//! Leadership transfer: chooses the transferee, and buffers forwarded proposals during the
//! transfer.
//!
//! raft-rs silently drops a proposal in two cases: the leader is transferring leadership, or the
//! receiving member knows no leader. If a follower forwarded that proposal, the follower's client
//! would wait until its request times out. This module holds such proposals until a leader can
//! accept them.
//!
//! Before a leader is removed from the cluster, it transfers leadership, and the new leader
//! proposes the removal. (In etcd and in section 4.2.2 of the Raft thesis, the leader instead steps
//! down after its removal, which costs an election timeout.) The transfer is attempted once per
//! term. If there is no suitable transferee, the leader is removed anyway.

use prost::Message as _;
use quorate_proto::raftpb;
use raft::{ProgressState, eraftpb};

use super::{Consensus, conf_change_payload, is_conf_change};
use crate::member::is_removal_of;
use crate::types::{MemberId, Term};

/// Proposals that followers forward are held back while no leader can accept them. This is the
/// maximum number of such messages to hold. Further messages are dropped, as they would be by
/// raft-rs.
const HELD_MAX: usize = 4096;
/// How long forwarded proposals are held while no leader can accept them, in election timeouts.
/// After this time, the client requests that caused the proposals have nearly timed out.
const HELD_TIMEOUTS_MAX: u64 = 2;

/// The state of a leadership transfer. It includes the forwarded proposals that are held until a
/// leader can accept them.
#[derive(Debug, Default)]
pub(super) struct TransferState {
    held: Vec<eraftpb::Message>,
    /// The number of Raft ticks for which the oldest proposal in `held` has waited. `held` buffers
    /// forwarded proposals until a leader can accept them.
    held_ticks: u64,
    /// When a leader's own removal is proposed, the leader tries to transfer leadership, but only
    /// once per term. This field holds the term of the last such attempt.
    attempted_term: Option<Term>,
}

impl Consensus {
    /// Returns the best target for a leadership transfer. The candidates are the recently active
    /// voters other than this member. A voter in the `Replicate` state is preferred, and then the
    /// voter with the highest match index.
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

    /// Buffers `message` and returns `None` if it is a proposal from a peer that no leader can
    /// accept yet. If the buffer is full, the proposal is dropped. Any other message is returned to
    /// the caller.
    pub(super) fn hold_forwarded_proposal(
        &mut self,
        mut message: eraftpb::Message,
    ) -> Option<eraftpb::Message> {
        if message.get_msg_type() != eraftpb::MessageType::MsgPropose {
            return Some(message);
        }
        // raft-rs might forward the proposal again, to another leader. Set `from` to this member,
        // because a receiver drops any message whose `from` does not match the sending peer.
        message.from = self.member;
        if self.leader().is_some() && !self.must_wait(&message.entries) {
            return Some(message);
        }
        if self.transfer.held.len() < HELD_MAX {
            self.transfer.held.push(message);
        }
        None
    }

    /// Whether these proposals must be held back because raft-rs would drop them now. raft-rs drops
    /// all proposals during a leadership transfer, and drops a conf change while another one is
    /// pending.
    fn must_wait(&mut self, entries: &[eraftpb::Entry]) -> bool {
        self.has_pending_change() && entries.iter().any(is_conf_change)
            || self.waits_for_successor(entries)
    }

    /// Returns whether the proposals in `entries` must wait for a leadership transfer to finish. If
    /// one of the proposals removes this leader from the cluster, this method first tries to start
    /// a transfer.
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

    /// Advances the timeout of the forwarded proposals that are buffered until a leader can accept
    /// them. Call it once per Raft tick. Drops the proposals when the timeout expires.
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
