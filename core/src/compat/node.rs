//! The methods of `Node` that predate `interface::Input` and `interface::Output`. Code in this
//! workspace uses none of them.

use super::phases::{self, Observer};
use super::{Applied, Node};
use crate::boundary::{Input, Output};
use crate::compat::modules::node::PhaseStart;
use crate::decisions::policy::Decision;
use crate::primitives::repair::{
    Cause, FileDamage, PeerState, RejoinRequest, ValueCopy, ValueId, ValueQuery,
};
use crate::primitives::types::{MemberId, Time};
use crate::protocol::interface::StopReason;

#[rustfmt::skip]
impl Node {
    #[doc(hidden)] #[deprecated = "use `handle_input`"] pub fn handle(&mut self, now: Time, input: Input) { self.handle_input(now, input.into()) }
    #[doc(hidden)] #[deprecated = "use `flush_outputs`"] pub fn flush(&mut self, out: &mut Vec<Output>) { self.run_pending_work(); out.extend(self.cx.out.drain(..).filter_map(Output::from_internal)) }
    #[doc(hidden)] #[deprecated = "use `observe_phases`"] pub fn set_observer(&mut self, observer: fn(&Self, PhaseStart<'_>)) { self.observer = Some(Observer(Box::new(move |node, start| node.notify_released(observer, start)))) }
    #[doc(hidden)] #[deprecated = "send `Input::PeerDown`"] pub fn on_peer_down(&mut self, peer: MemberId) { self.suspect_peer(peer) }
    #[doc(hidden)] #[deprecated = "send `Input::FileDamaged`"] pub fn on_damage(&mut self, damage: FileDamage) { self.repair_file(damage) }
    #[doc(hidden)] #[deprecated = "send `Input::ValueFetched`"] pub fn on_value_copies(&mut self, id: ValueId, copies: &[(MemberId, ValueCopy)]) { if !self.cx.lifecycle.is_stopped() { self.repair_value(id, copies) } }
    #[doc(hidden)] #[deprecated = "send `Input::HashMismatch`"] pub fn on_hash_mismatch(&mut self, peer: MemberId) { self.corruption_checks.on_dispute(peer) }
    #[doc(hidden)] #[deprecated = "send `Input::RejoinRequest`"] pub fn on_rejoin_request(&mut self, now: Time, request: &RejoinRequest, is_at_address: bool) -> PeerState { self.cx.now = self.cx.now.max(now); self.serve_rejoin(request, is_at_address) }
    #[doc(hidden)] #[deprecated = "handle `Output::Decided`"] pub fn take_decisions(&mut self) -> impl Iterator<Item = Decision> + '_ { self.automation.take_decisions() }
    #[doc(hidden)] #[deprecated = "handle `Output::Measured`"] pub fn take_applied(&mut self) -> impl Iterator<Item = Applied> + '_ { self.cx.metrics.take_applied() }
    #[doc(hidden)] #[deprecated = "handle `Output::FetchValue`"] pub fn take_value_queries(&mut self) -> Vec<ValueQuery> { self.next_value_queries() }
    #[doc(hidden)] #[deprecated = "handle `Output::Stop`"] pub fn lost_state(&self) -> Option<&Cause> { match self.cx.lifecycle.stop_reason()? { StopReason::LostState(cause) => Some(cause), _ => None } }
}

impl Node {
    fn notify_released(&self, observer: fn(&Self, PhaseStart<'_>), start: phases::PhaseStart<'_>) {
        let outputs = &Output::copies_of(start.outputs);
        let (member, phase, entry) = (start.member, start.phase, start.entry);
        observer(
            self,
            PhaseStart {
                member,
                phase,
                entry,
                outputs,
            },
        );
    }
}
