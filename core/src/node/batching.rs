//! Proposal batching: briefly delays new proposals while many others are in flight.
//!
//! A replication round costs every member a write, an fsync, two messages and several wakeups,
//! whether it carries one entry or a hundred. Without batching, the consensus and WAL threads would
//! start a round for every few proposals under load. These two threads have a higher priority than
//! the IO threads, so they would take away the CPU time that the IO threads need to decode the next
//! requests.

use std::time::Duration;

use super::Status;
use crate::interface::{Input, Request};
use crate::types::Time;

/// New proposals are held back for batching only while at least this many earlier proposals are in
/// flight.
const IN_FLIGHT_MIN: usize = 32;

/// The maximum time that a proposal is delayed to form a larger batch.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);

/// Holds proposals back from the Raft node until they form a large enough batch.
#[derive(Debug)]
pub struct ProposalBatcher {
    held: Vec<Input>,
    /// The deadline for releasing the held proposals, or `Time::NEVER` if there are none.
    due: Time,
    in_flight_min: usize,
}

impl Default for ProposalBatcher {
    fn default() -> Self {
        Self::with_threshold(IN_FLIGHT_MIN)
    }
}

impl ProposalBatcher {
    /// Creates a batcher that holds proposals back while at least `in_flight_min` are in flight.
    /// The default suits production. A small number lets a few clients trigger batching.
    pub fn with_threshold(in_flight_min: usize) -> Self {
        Self {
            held: Vec::new(),
            due: Time::NEVER,
            in_flight_min,
        }
    }

    /// Returns the `in_flight` argument of [`Self::batch`] for a node with `status`.
    ///
    /// Batching saves replication rounds, but a single-member cluster does not replicate, and the
    /// WAL's group commit already batches its disk writes. Such a cluster counts as idle.
    pub fn in_flight(status: &Status) -> usize {
        match status.members.len() {
            1 => 0,
            _ => status.proposals_pending,
        }
    }

    /// Returns the time by which [`Self::batch`] must be called again.
    pub fn deadline(&self) -> Time {
        self.due
    }

    /// Batches proposals. Either moves the proposals from `inputs` into this batcher, or moves all
    /// held proposals to the front of `inputs`. `in_flight` is the number of proposals that were
    /// released earlier and are still pending.
    ///
    /// The held proposals are released in any of these cases:
    ///
    /// - The number of held proposals has reached half of `in_flight`.
    /// - `in_flight` is below the threshold.
    /// - The batch's deadline has been reached.
    /// - `inputs` contains a request that must not overtake the held proposals.
    pub fn batch(&mut self, now: Time, in_flight: usize, inputs: &mut Vec<Input>) {
        let is_busy = in_flight >= self.in_flight_min;
        if is_busy && now < self.due && !inputs.iter().any(must_follow_proposals) {
            self.held
                .extend(inputs.extract_if(.., |input| is_proposal(input)));
            if self.held.is_empty() {
                return;
            }
            if self.held.len() < in_flight / 2 {
                self.due = self.due.min(now.after(BATCH_DELAY_MAX));
                return;
            }
        }
        self.due = Time::NEVER;
        inputs.splice(..0, self.held.drain(..));
    }
}

fn as_request(input: &Input) -> Option<&Request> {
    match input {
        Input::Request { request, .. } => Some(request),
        _ => None,
    }
}

fn is_proposal(input: &Input) -> bool {
    matches!(as_request(input), Some(Request::Propose(_)))
}

/// Returns whether `input` must not overtake the proposals that are being delayed for batching. For
/// example, a leadership transfer or a membership change must reach the Raft node after those
/// proposals.
fn must_follow_proposals(input: &Input) -> bool {
    use Request::{LeaseRenew, Propose, ReadIndex};
    as_request(input).is_some_and(|it| !matches!(it, Propose(_) | ReadIndex | LeaseRenew(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{MemberId, Ticket};

    const MANY: usize = 2 * IN_FLIGHT_MIN;

    fn request_input(ticket: u64, request: Request) -> Input {
        let ticket = Ticket(ticket);
        Input::Request { ticket, request }
    }

    fn proposals(tickets: std::ops::Range<u64>) -> Vec<Input> {
        let propose = |ticket| request_input(ticket, Request::Propose("entry".into()));
        tickets.map(propose).collect()
    }

    /// Passes `inputs` to the batcher, and returns the IDs of the requests that it releases.
    fn hold_or_release(
        batcher: &mut ProposalBatcher,
        now: Time,
        in_flight: usize,
        mut inputs: Vec<Input>,
    ) -> Vec<u64> {
        batcher.batch(now, in_flight, &mut inputs);
        let ticket = |input| match input {
            Input::Request { ticket, .. } => ticket.0,
            _ => unreachable!("the tests use only requests"),
        };
        inputs.into_iter().map(ticket).collect()
    }

    /// Returns a batcher that is holding back one proposal. The proposal has request ID 0, and
    /// arrived at time 0.
    fn batcher_with_held_proposal() -> ProposalBatcher {
        let mut batcher = ProposalBatcher::default();
        assert!(hold_or_release(&mut batcher, Time(0), MANY, proposals(0..1)).is_empty());
        batcher
    }

    #[test]
    fn proposals_are_not_held_under_light_load() {
        let mut batcher = ProposalBatcher::default();
        let few = IN_FLIGHT_MIN - 1;
        assert_eq!(
            hold_or_release(&mut batcher, Time(0), few, proposals(0..1)),
            [0]
        );
        assert_eq!(batcher.deadline(), Time::NEVER);
        assert_eq!(
            hold_or_release(
                &mut batcher_with_held_proposal(),
                Time(0),
                few,
                proposals(1..2)
            ),
            [0, 1]
        );
    }

    #[test]
    fn full_batch_is_released_in_order() {
        let (mut batcher, enough) = (batcher_with_held_proposal(), MANY as u64 / 2);
        assert!(hold_or_release(&mut batcher, Time(1), MANY, proposals(1..enough - 1)).is_empty());
        let released = hold_or_release(&mut batcher, Time(2), MANY, proposals(enough - 1..enough));
        assert_eq!(released, Vec::from_iter(0..enough));
        assert_eq!(batcher.deadline(), Time::NEVER);
    }

    #[test]
    fn first_held_proposal_sets_the_deadline() {
        let (mut batcher, due) = (batcher_with_held_proposal(), Time(0).after(BATCH_DELAY_MAX));
        assert!(hold_or_release(&mut batcher, Time(due.0 - 1), MANY, proposals(1..2)).is_empty());
        assert_eq!(batcher.deadline(), due);
        assert_eq!(hold_or_release(&mut batcher, due, MANY, Vec::new()), [0, 1]);
    }

    #[test]
    fn reads_overtake_held_proposals_but_leadership_transfer_does_not() {
        let mut batcher = batcher_with_held_proposal();
        let read = vec![request_input(1, Request::ReadIndex)];
        assert_eq!(hold_or_release(&mut batcher, Time(0), MANY, read), [1]);
        let transfer = vec![request_input(2, Request::TransferLeader(Some(MemberId(2))))];
        assert_eq!(
            hold_or_release(&mut batcher, Time(0), MANY, transfer),
            [0, 2]
        );
    }
}
