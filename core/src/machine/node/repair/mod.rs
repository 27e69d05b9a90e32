//! The node's part in finding and repairing damage. [`crate::maintenance::repair`] describes the
//! whole design.
//!
//! - `corruption` compares the members' hashes, and `agreement` tracks who has the leader's.
//! - `lost_state` recognizes that this member's history is not its cluster's.
//! - `values` fetches damaged values from peers.
//! - `replacement` is the leader's side of a rejoin.

mod agreement;
pub(super) mod corruption;
pub(super) mod lost_state;
pub(super) mod replacement;
pub(super) mod values;

use super::Node;
use crate::primitives::repair::{
    DamagedData, FileDamage, PeerState, RejoinRequest, ValueCopy, ValueId, ValueQuery,
};
use crate::primitives::types::{MemberId, Term};

impl Node {
    pub(super) fn repair_file(&mut self, damage: FileDamage) {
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

    pub(super) fn next_value_queries(&mut self) -> Vec<ValueQuery> {
        // The list of damaged values is bounded. Repeating the read lists the value again.
        let damage = self.cx.state.store.damage();
        if self
            .backlog
            .stalled_on()
            .is_some_and(|it| !damage.contains(it))
        {
            self.backlog.retry_stalled(true);
        }
        self.value_repairs
            .take_queries(&self.cx, self.backlog.stalled_on())
    }

    pub(super) fn repair_value(&mut self, id: ValueId, copies: &[(MemberId, ValueCopy)]) {
        let is_retry = self.value_repairs.is_missing(id);
        let file = self.value_repairs.on_copies(&mut self.cx, id, copies);
        if file.is_none() && is_retry && self.backlog.is_stalled() {
            let waited = self
                .cx
                .now
                .since(self.backlog.paused_since().unwrap_or(self.cx.now));
            values::give_up_if_gone(&mut self.cx, id, copies, waited);
        }
        self.backlog.retry_stalled(file.is_some());
        if let Some(file) = file {
            self.repair_file(file);
        }
    }

    pub(super) fn serve_rejoin(
        &mut self,
        request: &RejoinRequest,
        is_at_address: bool,
    ) -> PeerState {
        let cx = &mut self.cx;
        let agreement = &mut self.corruption_checks.agreement;
        let verdict = self
            .replacements
            .on_request(cx, agreement, request, is_at_address);
        // Bootstrap uses term 1, and so does a restore, which has data. A join starts at term 0.
        let is_pristine = cx.consensus.term() == Term(1) && cx.state.store.revision().0 <= 1;
        let lists = self.announcer.lists();
        let (members, removed) = (&lists.members, &lists.removed);
        PeerState::running(cx.config.cluster, is_pristine, members, removed, verdict)
    }
}
