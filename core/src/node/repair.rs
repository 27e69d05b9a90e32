//! The node's interface for local repair and for rejoins. See [`crate::repair`].

use super::Node;
use crate::repair::{Cause, DamagedData, FileDamage, PeerState, RejoinRequest};
use crate::types::{MemberId, Term, Time};

impl Node {
    /// Starts the local repair of a damaged checkpoint or WAL segment. Call [`Self::flush`]
    /// afterward. A damaged value has no local repair, so the node ignores it.
    pub fn on_damage(&mut self, damage: FileDamage) {
        if damage.data != DamagedData::Value {
            self.checkpoints.on_damage(&mut self.cx, damage);
        }
    }

    /// Returns the reported damage that has not been repaired yet.
    pub fn damage(&self) -> &[FileDamage] {
        self.checkpoints.damage()
    }

    /// Makes this member compare its KV hash with those of the voters while a CORRUPT alarm is
    /// active. If they outvote it, the node stops with [`Cause::Diverged`].
    pub fn stop_if_diverged(&mut self) {
        self.corruption_checks.enable_self_check();
    }

    /// Reports that `peer` had another KV hash at startup, and that no quorum outvoted this member.
    /// The node raises a CORRUPT alarm, so that the members find out which of them has diverged.
    pub fn on_hash_mismatch(&mut self, peer: MemberId) {
        self.corruption_checks.on_dispute(peer);
    }

    /// Returns why the node has stopped, if it found that this member has lost state. The member
    /// must then not run under its ID again; see [`crate::rejoin::Journal::condemn`].
    pub fn lost_state(&self) -> Option<&Cause> {
        self.cx.lifecycle.lost_state()
    }

    /// Handles the request of a peer that has no usable data. Call [`Self::flush`] afterward.
    ///
    /// On the leader, the driver must first read the state at the request's peer URLs, and pass the
    /// result of [`RejoinRequest::is_confirmed_by`] as `is_at_address`.
    pub fn on_rejoin_request(
        &mut self,
        now: Time,
        request: &RejoinRequest,
        is_at_address: bool,
    ) -> PeerState {
        let cx = &mut self.cx;
        cx.now = cx.now.max(now);
        let verdict = self.replacements.on_request(cx, request, is_at_address);
        // Bootstrap uses term 1, and so does a restore, which has data. A join starts at term 0.
        let is_pristine = cx.consensus.term() == Term(1) && cx.state.store.revision().0 <= 1;
        let members = &self.announcer.lists().members;
        PeerState::running(cx.config.cluster, is_pristine, members, verdict)
    }
}
