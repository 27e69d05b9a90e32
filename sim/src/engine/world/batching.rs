//! Checks proposal batching, which delays proposals before they reach the node.

use std::time::Duration;

use quorate_core::internal::interface::Request;
use quorate_core::types::{MemberId, Ticket, Time};

use super::Context;
use crate::check::outcome::Checked;
use crate::check::show;
use crate::check::symptoms::Symptom;

/// The longest time for which the server may hold a proposal back.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// Observations of the proposals that one process holds back.
#[derive(Debug, Default)]
pub(crate) struct HeldProposals {
    /// The oldest held proposal, and the time of the first node step that did not handle it.
    oldest: Option<(Ticket, Time)>,
    was_overtaken: bool,
}

impl HeldProposals {
    /// Records that the node handles `request`. `overtakes` tells whether an earlier proposal is
    /// still held. Only reads and lease renewals may overtake a proposal.
    pub(super) fn on_request(&mut self, request: &Request, overtakes: bool) {
        let may_overtake = matches!(request, Request::ReadIndex | Request::LeaseRenew(_));
        self.was_overtaken |= overtakes && !may_overtake;
    }

    /// Records the oldest proposal that is held after a node step, and returns for how long.
    fn on_step(&mut self, oldest: Option<Ticket>, now: Time) -> Duration {
        let known = self.oldest.filter(|(ticket, _)| Some(*ticket) == oldest);
        self.oldest = known.or(oldest.map(|ticket| (ticket, now)));
        known.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }
}

/// Checks after a node step that batching has neither reordered nor starved a proposal.
pub(super) fn check_held_proposals(cx: &mut Context, member: MemberId, now: Time) -> Checked {
    let state = &mut cx.machines.process_mut(member).host;
    let oldest = state.pending.iter().find(|(_, it)| it.is_held());
    let held = &mut state.held_proposals;
    let waited = held.on_step(oldest.map(|(ticket, _)| *ticket), now);
    if waited.is_zero() && !held.was_overtaken {
        return Ok(());
    }
    cx.checks.coverage.count("proposal held for batching");
    cx.checks
        .expect(Symptom::ReorderedRequests, !held.was_overtaken, || {
            let member = show::member(member);
            format!("proposal batching on {member} let a request overtake an earlier proposal")
        })?;
    cx.checks
        .expect(Symptom::BatchedTooLong, waited < DELAY_MAX, || {
            let member = show::member(member);
            format!("proposal batching on {member} still holds a proposal after {waited:?}")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_is_measured_for_each_proposal() {
        let mut held = HeldProposals::default();
        let mut step = |ticket: Option<u64>, now| held.on_step(ticket.map(Ticket), Time(now));
        assert_eq!(step(Some(1), 10), Duration::ZERO);
        assert_eq!(step(Some(1), 25), Duration::from_nanos(15));
        assert_eq!(step(Some(2), 30), Duration::ZERO);
        assert_eq!(step(None, 40), Duration::ZERO);
    }

    #[test]
    fn a_read_may_overtake_a_proposal_but_a_leadership_transfer_may_not() {
        let mut held = HeldProposals::default();
        held.on_request(&Request::ReadIndex, true);
        held.on_request(&Request::TransferLeader(None), false);
        assert!(!held.was_overtaken);
        held.on_request(&Request::TransferLeader(None), true);
        assert!(held.was_overtaken);
    }
}
