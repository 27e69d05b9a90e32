//! The node's interface for local repair and for rejoins. See [`crate::repair`].

use super::{Node, values};
use crate::repair::{
    Cause, DamagedData, FileDamage, PeerState, RejoinRequest, ValueCopy, ValueId, ValueQuery,
};
use crate::types::{MemberId, Term, Time};

impl Node {
    /// Starts the local repair of a damaged checkpoint or WAL segment. Call [`Self::flush`]
    /// afterward. A damaged value is ignored, because the store reports those itself.
    pub fn on_damage(&mut self, damage: FileDamage) {
        if damage.data != DamagedData::Value {
            self.checkpoints.on_damage(&mut self.cx, damage);
        }
    }

    /// Returns the reported damage that has not been repaired yet.
    pub fn damage(&self) -> &[FileDamage] {
        self.checkpoints.damage()
    }

    /// Returns the number of damaged values that have been found and not repaired yet.
    pub fn damaged_values(&self) -> usize {
        self.cx.state.store.damage().count()
    }

    /// Returns the damaged values to fetch now. Call this after each [`Self::flush`]. The driver must
    /// run [`crate::mvcc::View::copy_value`] on the listed members, and end each query with
    /// [`Self::on_value_copies`].
    pub fn take_value_queries(&mut self) -> Vec<ValueQuery> {
        self.value_repairs.take_queries(&self.cx)
    }

    /// Ends a query, once a copy [repairs](ValueId::is_repaired_by) the value or all members have
    /// responded or timed out. Call [`Self::flush`] afterward.
    pub fn on_value_copies(&mut self, id: ValueId, copies: &[(MemberId, ValueCopy)]) {
        if self.cx.lifecycle.is_stopped() {
            return;
        }
        let is_retry = self.value_repairs.is_missing(id);
        let file = self.value_repairs.on_copies(&mut self.cx, id, copies);
        if file.is_none() && is_retry && self.backlog.is_stalled() {
            values::give_up_if_gone(&mut self.cx, id, copies);
        }
        self.backlog.retry_stalled(file.is_some());
        if let Some(file) = file {
            self.on_damage(file);
        }
    }

    /// Makes this member compare its KV hash with those of the voters while a CORRUPT alarm is
    /// active. If they outvote it, the node stops with [`Cause::Diverged`].
    pub fn stop_if_diverged(&mut self) {
        self.corruption_checks.enable_self_check();
    }

    /// Uses pre-vote for a new cluster's first election, even with `--pre-vote=false`. If this member
    /// raised its term alone, a peer that has yet to bootstrap would take it for an old cluster.
    pub fn pre_vote_at_bootstrap(&mut self) {
        self.cx.consensus.pre_vote_at_bootstrap();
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
        let agreement = &mut self.corruption_checks.agreement;
        let verdict = self
            .replacements
            .on_request(cx, agreement, request, is_at_address);
        // Bootstrap uses term 1, and so does a restore, which has data. A join starts at term 0.
        let is_pristine = cx.consensus.term() == Term(1) && cx.state.store.revision().0 <= 1;
        let members = &self.announcer.lists().members;
        PeerState::running(cx.config.cluster, is_pristine, members, verdict)
    }
}
