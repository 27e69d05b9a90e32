//! Leadership transfer: chooses the transferee, and buffers forwarded proposals during the
//! transfer.
//!
//! raft-rs silently drops a proposal in two cases: the leader is transferring leadership, or the
//! receiving member knows no leader. If a follower forwarded that proposal, the follower's client
//! would wait until its request times out. This module holds such proposals until a leader can
//! accept them, and also while the leader has no space for them (`intake.rs`).
//!
//! Before a leader is removed from the cluster, it transfers leadership, and the new leader
//! proposes the removal. (In etcd and in section 4.2.2 of the Raft thesis, the leader instead steps
//! down after its removal, which costs an election timeout.) The transfer is attempted once per
//! term. If there is no suitable transferee, the leader is removed anyway.

use prost::Message as _;
use quorate_proto::raftpb;
use raft::{ProgressState, eraftpb};

use super::{Consensus, conf_change_payload, is_conf_change};
use crate::primitives::types::{MemberId, Term};
use crate::state::member::is_removal_of;

/// The maximum number of forwarded proposals to hold. Followers forward proposals as Raft messages,
/// and this member holds those messages while no leader can accept them. Messages beyond this limit
/// are dropped, as raft-rs would drop them.
const HELD_MAX: usize = 4096;
/// The maximum time to hold a proposal that a follower has forwarded, while no leader can accept
/// it. The unit is election timeouts. By then, the client's request has nearly timed out anyway.
const HELD_TIMEOUTS_MAX: u64 = 2;

/// The state of a leadership transfer. It includes the forwarded proposals that are held until a
/// leader can accept them.
#[derive(Debug, Default)]
pub(super) struct TransferState {
    held: Vec<eraftpb::Message>,
    /// The number of Raft ticks for which the oldest proposal in `held` has waited. `held` buffers
    /// forwarded proposals until a leader can accept them.
    held_ticks: u64,
    /// The term in which this leader last tried to transfer leadership because a proposal would
    /// remove it from the cluster. A leader makes at most one such attempt per term.
    attempted_term: Option<Term>,
    /// The best successor at the latest tick that had one, and the term at that time.
    last_successor: Option<(Term, MemberId)>,
}

impl Consensus {
    /// Returns the best target for a leadership transfer.
    pub(crate) fn best_successor(&self) -> Option<MemberId> {
        self.active_successor().or_else(|| {
            let (term, successor) = self.transfer.last_successor?;
            (term == self.term() && self.is_voter(successor)).then_some(successor)
        })
    }

    /// Call this method before each Raft tick. A tick can run a quorum check, after which no voter
    /// counts as active for a round trip.
    pub(super) fn remember_successor(&mut self) {
        if self.is_leader()
            && let Some(successor) = self.active_successor()
        {
            self.transfer.last_successor = Some((self.term(), successor));
        }
    }

    /// Returns the best of the recently active voters other than this member. A voter in the
    /// `Replicate` state is preferred, and then the voter with the highest match index.
    fn active_successor(&self) -> Option<MemberId> {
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

    /// Buffers a proposal that a peer has forwarded, if no leader can accept the proposal yet. If
    /// the buffer is full or the proposal is fenced out, drops it instead. Returns `None` in these
    /// cases. Otherwise, returns `message` for the caller to process.
    pub(super) fn hold_forwarded_proposal(
        &mut self,
        mut message: eraftpb::Message,
    ) -> Option<eraftpb::Message> {
        if message.get_msg_type() != eraftpb::MessageType::MsgPropose {
            return Some(message);
        }
        if self.is_fenced_out(&message) {
            return None;
        }
        // This proposal came from a peer, and raft-rs on this member might forward it to another
        // leader. That leader would drop a message whose `from` field is not the actual sender, so
        // set `from` to this member.
        message.from = self.member;
        let (ready, waiting) = match self.leader() {
            Some(_) => self.split_ready(message),
            None => (None, Some(message)),
        };
        if self.transfer.held.len() < HELD_MAX {
            self.transfer.held.extend(waiting);
        }
        ready
    }

    /// Splits a proposal into the entries that raft-rs can have now, and those that must wait.
    fn split_ready(
        &mut self,
        mut message: eraftpb::Message,
    ) -> (Option<eraftpb::Message>, Option<eraftpb::Message>) {
        if self.must_wait(&message.entries) {
            return (None, Some(message));
        }
        let excess = self.is_leader().then(|| self.split_excess(&mut message));
        (
            Some(message).filter(|it| !it.entries.is_empty()),
            excess.flatten(),
        )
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

    /// Submits the proposals in `held`, if a leader can now accept them. Other members forwarded
    /// these proposals at a time when raft-rs would have dropped them, such as during a leadership
    /// transfer.
    pub(super) fn release_held(&mut self) {
        if self.transfer.held.is_empty() || self.is_transferring() || self.leader().is_none() {
            return;
        }
        for message in std::mem::take(&mut self.transfer.held) {
            if self.is_fenced_out(&message) {
                continue;
            }
            let (ready, waiting) = self.split_ready(message);
            // A leader that is short of space is slow, but makes progress, so nothing times out.
            if ready.is_some() && self.transfer.held.is_empty() {
                self.transfer.held_ticks = 0;
            }
            self.transfer.held.extend(waiting);
            if let Some(message) = ready {
                let _ = self.raw.step(message);
            }
        }
        if self.transfer.held.is_empty() {
            self.transfer.held_ticks = 0;
        }
        self.reseed();
    }

    /// Drops the buffered proposals once they have waited too long. These are forwarded proposals
    /// that wait for a leader to accept them. Call this method once per Raft tick.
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

    pub(crate) fn holds_forwarded_proposals(&self) -> bool {
        !self.transfer.held.is_empty()
    }

    pub(super) fn check_transfer(&self) {
        let (held, ticks) = (&self.transfer.held, self.transfer.held_ticks);
        assert!(held.len() <= HELD_MAX, "held_proposals_are_bounded");
        assert!(
            ticks <= HELD_TIMEOUTS_MAX * self.election_ticks,
            "held_proposals_expire"
        );
        assert!(!held.is_empty() || ticks == 0, "only_held_proposals_age");
        let can_forward = self.leader().is_some() && !self.is_leader();
        assert!(
            held.is_empty() || !can_forward,
            "follower_forwards_held_proposals"
        );
    }
}
