//! Checks request batching, which delays requests before they reach the node.

use std::time::Duration;

use quorate_core::primitives::types::{MemberId, Ticket, Time};

use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::clients::workload::call::Call;
use crate::engine::world::Context;

/// The longest time for which the server may hold a request back.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// Observations of the requests that one process holds back.
#[derive(Debug, Default)]
pub(crate) struct HeldRequests {
    /// The oldest held request, and the time of the first node step that did not handle it.
    oldest: Option<(Ticket, Time)>,
    /// Whether the node has handled a request while an earlier one was still held.
    pub(crate) was_overtaken: bool,
}

impl HeldRequests {
    /// Records the oldest request that is held after a node step, and returns for how long.
    fn on_step(&mut self, oldest: Option<Ticket>, now: Time) -> Duration {
        let known = self.oldest.filter(|(ticket, _)| Some(*ticket) == oldest);
        self.oldest = known.or(oldest.map(|ticket| (ticket, now)));
        known.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }
}

/// Checks after a node step that batching has neither reordered nor starved a request.
pub(crate) fn check_held_requests(cx: &mut Context, member: MemberId, now: Time) -> Checked {
    let state = &mut cx.machines.process_mut(member).host;
    let oldest = state
        .held
        .first()
        .map(|ticket| (ticket, &state.pending[ticket]));
    let (kind, counter) = match oldest.map(|(_, it)| &it.call) {
        Some(Call::Propose(_)) => ("proposal", "proposal held for batching"),
        _ => ("read or renewal", "read or renewal held for batching"),
    };
    let held = &mut state.held_requests;
    let waited = held.on_step(oldest.map(|(ticket, _)| *ticket), now);
    if waited.is_zero() && !held.was_overtaken {
        return Ok(());
    }
    cx.checks.coverage.count(counter);
    cx.checks
        .expect(Symptom::ReorderedRequests, !held.was_overtaken, || {
            let member = show::member(member);
            format!(
                "request batching on {member} let a request overtake an earlier proposal or read"
            )
        })?;
    cx.checks
        .expect(Symptom::BatchedTooLong, waited < DELAY_MAX, || {
            let member = show::member(member);
            format!("request batching on {member} still holds a {kind} after {waited:?}")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_is_measured_for_each_request() {
        let mut held = HeldRequests::default();
        let mut step = |ticket: Option<u64>, now| held.on_step(ticket.map(Ticket), Time(now));
        assert_eq!(step(Some(1), 10), Duration::ZERO);
        assert_eq!(step(Some(1), 25), Duration::from_nanos(15));
        assert_eq!(step(Some(2), 30), Duration::ZERO);
        assert_eq!(step(None, 40), Duration::ZERO);
    }
}
