//! Request batching: briefly delays proposals, linearizable reads and lease renewals while a member
//! has many concurrent clients.
//!
//! A replication or ReadIndex round costs every member messages and wakeups, and a replication round
//! also an fsync, whether it serves one request or a hundred. Rounds are so fast that they would
//! otherwise serve only two or three requests each, even with a thousand clients.
//!
//! For the same reason, few requests are in flight at a typical moment. So the batcher estimates the
//! number of clients from the recent peak. It waits for only half of them, so that clients which
//! wait for their responses can always fill a batch.

use std::time::Duration;

use super::Node;
use crate::primitives::types::Time;
use crate::protocol::interface::{Input, Request};

/// Requests are held only after at least this many have been open at once.
const PEAK_MIN: usize = 16;

/// The time for which a peak counts. A burst delays other clients' requests for no longer than this.
const PEAK_LIFETIME: Duration = Duration::from_millis(100);

/// Holding ends after this many batches in a row have reached their deadline while small. A few
/// sequential clients would otherwise wait at every request for as long as another's burst counts.
const SMALL_BATCHES_MAX: u32 = 3;

/// The time after which an incomplete batch is released. The server's timers add another millisecond.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(1);

/// Holds requests back from the Raft node until they form a large enough batch.
#[derive(Debug)]
pub struct ProposalBatcher {
    held: Vec<Input>,
    /// The deadline for releasing the held requests, or `Time::NEVER` if there are none.
    due: Time,
    peak_min: usize,
    /// The most requests that were recently held or in flight at once.
    peak: usize,
    peak_expires: Time,
    /// The last moment at which `peak_min` requests were open, plus [`PEAK_LIFETIME`].
    busy_until: Time,
    /// The count for [`SMALL_BATCHES_MAX`].
    small_batches: u32,
}

impl Default for ProposalBatcher {
    fn default() -> Self {
        Self::with_threshold(PEAK_MIN)
    }
}

impl ProposalBatcher {
    /// Creates a batcher that holds requests back once `in_flight_min` have been in flight at once.
    /// The default suits production. A small number lets a few clients trigger batching.
    pub fn with_threshold(in_flight_min: usize) -> Self {
        Self {
            held: Vec::new(),
            due: Time::NEVER,
            peak_min: in_flight_min,
            peak: 0,
            peak_expires: Time(0),
            busy_until: Time(0),
            small_batches: 0,
        }
    }

    /// Returns the `in_flight` argument of [`Self::batch`] for `node`.
    ///
    /// A single-member cluster has no rounds to save, and the WAL's group commit already batches its
    /// disk writes. Such a cluster counts as idle.
    pub fn in_flight(node: &Node) -> usize {
        let cx = &node.cx;
        match cx.state.membership.members().count() {
            1 => 0,
            _ => cx.proposals.open_count() + cx.reads.open_count(),
        }
    }

    /// Returns whether `input` is a request that can be held.
    pub fn may_hold(input: &Input) -> bool {
        use Request::{LeaseRenew, LeaseRenewForwarded, Propose, ReadIndex};
        matches!(
            input,
            Input::Request {
                request: Propose(_) | ReadIndex | LeaseRenew(_) | LeaseRenewForwarded(_),
                ..
            }
        )
    }

    /// Returns how many more requests would complete the held batch, or 0 if there is none. A driver
    /// can leave fewer than that in its queue until [`Self::deadline`], which saves it wakeups.
    pub fn missing(&self) -> usize {
        match self.held.len() {
            0 => 0,
            held => self.batch_size().saturating_sub(held),
        }
    }

    /// Returns the time by which [`Self::batch`] must be called again.
    pub fn deadline(&self) -> Time {
        self.due
    }

    /// Either moves the requests from `inputs` into this batcher, or moves all held requests to the
    /// front of `inputs`. `in_flight` is the number of requests that were released earlier and are
    /// still pending.
    ///
    /// The held requests are released in any of these cases:
    ///
    /// - Their number has reached half of the recent peak.
    /// - No recent peak has reached the threshold, or only small batches have followed it.
    /// - There is only one, and none is in flight.
    /// - The batch's deadline has been reached.
    /// - `inputs` contains another kind of request, such as a membership change or a leadership
    ///   transfer, which must not overtake them.
    pub fn batch(&mut self, now: Time, in_flight: usize, inputs: &mut Vec<Input>) {
        self.record_peak(now, in_flight + self.held.len());
        let is_busy = now < self.busy_until && self.small_batches < SMALL_BATCHES_MAX;
        if is_busy && now < self.due && !inputs.iter().any(must_follow_batch) {
            self.held
                .extend(inputs.extract_if(.., |input| Self::may_hold(input)));
            if self.held.is_empty() {
                return;
            }
            let open = in_flight + self.held.len();
            self.record_peak(now, open);
            if open > 1 && self.held.len() < self.batch_size() {
                self.due = self.due.min(now.after(BATCH_DELAY_MAX));
                return;
            }
        }
        if in_flight + self.held.len() >= self.peak_min / 2 {
            self.small_batches = 0;
        } else if now >= self.due {
            self.small_batches += 1;
        }
        self.due = Time::NEVER;
        inputs.splice(..0, self.held.drain(..));
    }

    fn record_peak(&mut self, now: Time, open: usize) {
        if open >= self.peak || now >= self.peak_expires {
            self.peak = open;
            self.peak_expires = now.after(PEAK_LIFETIME);
        }
        if open >= self.peak_min {
            self.busy_until = now.after(PEAK_LIFETIME);
        }
    }

    fn batch_size(&self) -> usize {
        self.peak.max(self.peak_min) / 2
    }
}

fn must_follow_batch(input: &Input) -> bool {
    matches!(input, Input::Request { .. }) && !ProposalBatcher::may_hold(input)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::types::{LeaseId, MemberId, Ticket};

    const MANY: usize = 4 * PEAK_MIN;

    fn request_input(ticket: u64, request: Request) -> Input {
        let ticket = Ticket(ticket);
        Input::Request { ticket, request }
    }

    /// Returns proposals, reads and renewals in turn.
    fn requests(tickets: std::ops::Range<u64>) -> Vec<Input> {
        let request = |ticket| match ticket % 3 {
            0 => Request::Propose("entry".into()),
            1 => Request::ReadIndex,
            _ => Request::LeaseRenew(LeaseId(1)),
        };
        tickets.map(|it| request_input(it, request(it))).collect()
    }

    /// Passes `inputs` to the batcher, and returns the IDs of the requests that it releases.
    fn released(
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

    /// Returns a batcher that has seen a peak of `MANY` requests at time 0.
    fn busy_batcher() -> ProposalBatcher {
        let mut batcher = ProposalBatcher::default();
        batcher.batch(Time(0), MANY, &mut Vec::new());
        batcher
    }

    /// Like [`busy_batcher`], and it holds request 0, which arrived at time 0.
    fn batcher_with_held_request() -> ProposalBatcher {
        let mut batcher = busy_batcher();
        assert!(released(&mut batcher, Time(0), 1, requests(0..1)).is_empty());
        batcher
    }

    #[test]
    fn a_few_clients_soon_stop_waiting_after_a_burst() {
        let (mut batcher, mut now) = (busy_batcher(), Time(0));
        for _ in 0..SMALL_BATCHES_MAX {
            assert!(released(&mut batcher, now, 0, requests(0..3)).is_empty());
            now = batcher.deadline();
            assert_eq!(released(&mut batcher, now, 0, Vec::new()).len(), 3);
        }
        assert_eq!(released(&mut batcher, now, 0, requests(0..3)).len(), 3);
        batcher.batch(now, MANY, &mut Vec::new());
        assert!(released(&mut batcher, now, 0, requests(0..3)).is_empty());
    }

    #[test]
    fn requests_are_not_held_under_light_load() {
        let mut batcher = ProposalBatcher::default();
        let few = PEAK_MIN - 1;
        assert_eq!(released(&mut batcher, Time(0), few, requests(0..2)), [0, 1]);
        assert_eq!((batcher.deadline(), batcher.missing()), (Time::NEVER, 0));
    }

    #[test]
    fn lone_request_never_waits_even_right_after_a_burst() {
        for ticket in 0..3 {
            let lone = requests(ticket..ticket + 1);
            assert_eq!(released(&mut busy_batcher(), Time(0), 0, lone), [ticket]);
        }
        let mut batcher = batcher_with_held_request();
        assert_eq!(released(&mut batcher, Time(1), 0, Vec::new()), [0]);
    }

    #[test]
    fn peak_holds_requests_until_it_expires() {
        let expires = Time(0).after(PEAK_LIFETIME);
        let pair_at = |now| released(&mut busy_batcher(), now, 0, requests(1..3));
        assert!(pair_at(Time(expires.0 - 1)).is_empty());
        assert_eq!(pair_at(expires), [1, 2]);
    }

    #[test]
    fn full_batch_is_released_in_order() {
        let (mut batcher, enough) = (batcher_with_held_request(), MANY as u64 / 2);
        assert!(released(&mut batcher, Time(1), 0, requests(1..enough - 1)).is_empty());
        assert_eq!(batcher.missing(), 1);
        let batch = released(&mut batcher, Time(2), 0, requests(enough - 1..enough));
        assert_eq!(batch, Vec::from_iter(0..enough));
        assert_eq!(batcher.deadline(), Time::NEVER);
    }

    #[test]
    fn first_held_request_sets_the_deadline() {
        let (mut batcher, due) = (batcher_with_held_request(), Time(0).after(BATCH_DELAY_MAX));
        assert!(released(&mut batcher, Time(due.0 - 1), 1, requests(1..2)).is_empty());
        assert_eq!(batcher.deadline(), due);
        assert_eq!(released(&mut batcher, due, 1, Vec::new()), [0, 1]);
    }

    #[test]
    fn leadership_transfer_does_not_overtake_held_requests() {
        let mut batcher = batcher_with_held_request();
        let transfer = vec![request_input(2, Request::TransferLeader(Some(MemberId(2))))];
        assert_eq!(released(&mut batcher, Time(0), 1, transfer), [0, 2]);
    }
}
