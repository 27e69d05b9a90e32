//! Proposals wait for each other while many are under way.
//!
//! A round of replication costs every member a write, a sync, two messages and the wake-ups between them, whether it carries
//! one entry or a hundred. The threads of consensus go before those of clients, so that under load they would begin a round
//! for every handful of proposals, and take the processor from the next ones.

use std::time::Duration;

use quorate_core::boundary::{Input, Request};
use quorate_core::types::Time;

/// With fewer proposals under way none waits.
const UNDER_WAY_MIN: usize = 32;

/// None waits for longer.
const PATIENCE: Duration = Duration::from_millis(2);

/// The proposals that the node has not been given yet.
#[derive(Debug)]
pub(super) struct Gathering {
    held: Vec<Input>,
    /// When they go at the latest.
    due: Time,
}

impl Gathering {
    pub(super) fn new() -> Self {
        Self {
            held: Vec::new(),
            due: Time::NEVER,
        }
    }

    pub(super) fn deadline(&self) -> Time {
        self.due
    }

    /// Takes the proposals out of these inputs, or adds those that have waited: once they are half as many as are under way.
    pub(super) fn sift(&mut self, now: Time, under_way: usize, inputs: &mut Vec<Input>) {
        let is_busy = under_way >= UNDER_WAY_MIN;
        if is_busy && now < self.due && !inputs.iter().any(is_ordered) {
            self.held
                .extend(inputs.extract_if(.., |it| is_proposal(it)));
            if self.held.is_empty() {
                return;
            }
            if self.held.len() < under_way / 2 {
                self.due = self.due.min(now.after(PATIENCE));
                return;
            }
        }
        self.due = Time::NEVER;
        inputs.splice(..0, self.held.drain(..));
    }
}

fn request_in(input: &Input) -> Option<&Request> {
    match input {
        Input::Request { request, .. } => Some(request),
        _ => None,
    }
}

fn is_proposal(input: &Input) -> bool {
    matches!(request_in(input), Some(Request::Propose(_)))
}

/// Whether this is not to overtake proposals, as a change of the leader or the members is not.
fn is_ordered(input: &Input) -> bool {
    use Request::{LeaseRenew, Propose, ReadIndex};
    request_in(input).is_some_and(|it| !matches!(it, Propose(_) | ReadIndex | LeaseRenew(_)))
}

#[cfg(test)]
mod tests {
    use quorate_core::types::{MemberId, Ticket};

    use super::*;

    const MANY: usize = 2 * UNDER_WAY_MIN;

    fn ask(ticket: u64, request: Request) -> Input {
        let ticket = Ticket(ticket);
        Input::Request { ticket, request }
    }

    fn proposals(tickets: std::ops::Range<u64>) -> Vec<Input> {
        let propose = |ticket| ask(ticket, Request::Propose("entry".into()));
        tickets.map(propose).collect()
    }

    /// The tickets that go on.
    fn sift(it: &mut Gathering, now: Time, under_way: usize, mut inputs: Vec<Input>) -> Vec<u64> {
        it.sift(now, under_way, &mut inputs);
        let ticket = |input| match input {
            Input::Request { ticket, .. } => ticket.0,
            _ => unreachable!("only requests are sifted here"),
        };
        inputs.into_iter().map(ticket).collect()
    }

    /// One that holds ticket 0 since time 0.
    fn holding() -> Gathering {
        let mut gathering = Gathering::new();
        assert!(sift(&mut gathering, Time(0), MANY, proposals(0..1)).is_empty());
        gathering
    }

    #[test]
    fn nothing_waits_beside_few() {
        let mut gathering = Gathering::new();
        let few = UNDER_WAY_MIN - 1;
        assert_eq!(sift(&mut gathering, Time(0), few, proposals(0..1)), [0]);
        assert_eq!(gathering.deadline(), Time::NEVER);
        assert_eq!(sift(&mut holding(), Time(0), few, proposals(1..2)), [0, 1]);
    }

    #[test]
    fn proposals_go_in_their_order_once_they_are_enough() {
        let (mut gathering, enough) = (holding(), MANY as u64 / 2);
        assert!(sift(&mut gathering, Time(1), MANY, proposals(1..enough - 1)).is_empty());
        let gone = sift(&mut gathering, Time(2), MANY, proposals(enough - 1..enough));
        assert_eq!(gone, Vec::from_iter(0..enough));
        assert_eq!(gathering.deadline(), Time::NEVER);
    }

    #[test]
    fn the_first_one_says_how_long_all_wait() {
        let (mut gathering, due) = (holding(), Time(0).after(PATIENCE));
        assert!(sift(&mut gathering, Time(due.0 - 1), MANY, proposals(1..2)).is_empty());
        assert_eq!(gathering.deadline(), due);
        assert_eq!(sift(&mut gathering, due, MANY, Vec::new()), [0, 1]);
    }

    #[test]
    fn reads_pass_them_and_a_change_of_the_leader_does_not() {
        let mut gathering = holding();
        let read = vec![ask(1, Request::ReadIndex)];
        assert_eq!(sift(&mut gathering, Time(0), MANY, read), [1]);
        let transfer = vec![ask(2, Request::TransferLeader(Some(MemberId(2))))];
        assert_eq!(sift(&mut gathering, Time(0), MANY, transfer), [0, 2]);
    }
}
