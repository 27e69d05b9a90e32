//! The queues of pending requests: proposals that wait to be applied, and reads batched into
//! ReadIndex rounds.
//!
//! Every ticket gets exactly one reply, at the latest when it times out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::consensus::Proposal;
use crate::types::{Index, Term, Ticket, Time};

/// The proposals that have been requested but not yet applied.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// Proposals not yet submitted to Raft, because there is no leader or the batch is still
    /// filling.
    queued: VecDeque<(Ticket, Proposal)>,
    /// The arrival time of each proposal that a client is waiting for.
    open: BTreeMap<Ticket, Time>,
    /// The client proposals in arrival order, which is also expiry order because all have the same
    /// timeout.
    by_age: VecDeque<(Time, Ticket)>,
}

impl Proposals {
    /// Queues a client's proposal and tracks it until it is applied or times out.
    pub(super) fn open(&mut self, now: Time, ticket: Ticket, proposal: Proposal) {
        let previous = self.open.insert(ticket, now);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
        self.by_age.push_back((now, ticket));
        self.queued.push_back((ticket, proposal));
    }

    /// Queues an internal proposal, which gets no reply.
    pub(super) fn queue(&mut self, ticket: Ticket, payload: Bytes) {
        self.queued.push_back((ticket, Proposal::Request(payload)));
    }

    /// Queues an internal conf change, which gets no reply.
    pub(super) fn queue_change(&mut self, ticket: Ticket, payload: Bytes) {
        self.queued.push_back((ticket, Proposal::Change(payload)));
    }

    /// Drops the queued proposals that no client waits for. A former leader must not forward its
    /// own proposals: the new leader may have renewed a lease that they revoke.
    pub(super) fn drop_internal(&mut self) {
        let open = &self.open;
        self.queued.retain(|(ticket, _)| open.contains_key(ticket));
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    /// Returns the next batch to submit, in order. It includes at most one conf change, because
    /// Raft drops a second one, and none unless `may_change` is set.
    pub(super) fn queued(&self, may_change: bool) -> Vec<Proposal> {
        if self.queued.is_empty() {
            return Vec::new(); // Fast path for the common case.
        }
        let mut changes = usize::from(!may_change);
        let batch = self.queued.iter().filter(|(_, proposal)| {
            let is_included = !is_change(proposal) || changes == 0;
            changes += usize::from(is_change(proposal));
            is_included
        });
        batch.map(|(_, proposal)| proposal.clone()).collect()
    }

    /// Dequeues the batch that [`Self::queued`] returned, after Raft has accepted it.
    pub(super) fn on_accepted(&mut self, may_change: bool) {
        let mut changes = usize::from(!may_change);
        self.queued.retain(|(_, proposal)| {
            let waits = is_change(proposal) && changes > 0;
            changes += usize::from(is_change(proposal));
            waits
        });
    }

    /// Whether a request waits for this proposal.
    pub(super) fn is_open(&self, ticket: Ticket) -> bool {
        self.open.contains_key(&ticket)
    }

    /// Stops tracking a proposal. Returns whether a request was waiting for it.
    pub(super) fn close(&mut self, ticket: Ticket) -> bool {
        self.open.remove(&ticket).is_some()
    }

    /// Removes the proposals that arrived at or before `cutoff`, and returns their tickets and
    /// arrival times.
    pub(super) fn expire(&mut self, cutoff: Time) -> Vec<(Ticket, Time)> {
        let mut expired = Vec::new();
        while let Some(&(started, ticket)) = self
            .by_age
            .front()
            .filter(|(started, _)| *started <= cutoff)
        {
            self.by_age.pop_front();
            if self.open.remove(&ticket).is_some() {
                expired.push((ticket, started));
            }
        }
        if !expired.is_empty() {
            self.queued.retain(|(ticket, _)| {
                expired
                    .iter()
                    .all(|(expired_ticket, _)| expired_ticket != ticket)
            });
        }
        expired
    }

    /// Returns the arrival time of the oldest pending proposal.
    pub(super) fn oldest(&mut self) -> Option<Time> {
        while let Some((started, ticket)) = self.by_age.front() {
            if self.open.contains_key(ticket) {
                return Some(*started);
            }
            self.by_age.pop_front();
        }
        None
    }
}

fn is_change(proposal: &Proposal) -> bool {
    matches!(proposal, Proposal::Change(_))
}

/// The operation to resume once ReadIndex has completed and this member has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// A client's linearizable read.
    Read,
    /// A lease renewal.
    Renewal,
    /// The leader's full corruption check.
    CorruptionCheck,
    /// A lease query or learner promotion.
    Query,
}

/// An operation that waits for ReadIndex to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingRead {
    pub(super) ticket: Ticket,
    pub(super) purpose: ReadPurpose,
    arrived_at: Time,
}

/// The maximum number of unconfirmed ReadIndex rounds. Beyond this, the oldest round is abandoned
/// and its reads move to the next one.
const ROUNDS_MAX: usize = 32;

/// One ReadIndex request with a unique context. It holds the reads that arrived since the previous
/// round started.
#[derive(Debug)]
struct ReadRound {
    context: Bytes,
    started_at: Time,
    /// The term in which the round started. A round from an earlier term will get no response.
    term: Term,
    reads: Vec<PendingRead>,
}

/// Batches linearizable reads into ReadIndex rounds.
///
/// A read that arrives during a round waits for the next one, because a round that started earlier
/// does not prove that the read is current. An unconfirmed round is followed by a retry, but a late
/// response to it still counts, so reads succeed on high-latency links.
#[derive(Debug, Default)]
pub(super) struct Reads {
    arrived: Vec<PendingRead>,
    /// The unconfirmed rounds, oldest first.
    rounds: VecDeque<ReadRound>,
    /// Confirmed reads, grouped by the index that must be applied before they run.
    confirmed: Vec<(Index, Vec<PendingRead>)>,
}

impl Reads {
    pub(super) fn enqueue(&mut self, arrived_at: Time, ticket: Ticket, purpose: ReadPurpose) {
        self.arrived.push(PendingRead {
            ticket,
            purpose,
            arrived_at,
        });
    }

    /// Queues a read that skips ReadIndex and waits only until `committed` is applied.
    pub(super) fn await_applied(
        &mut self,
        arrived_at: Time,
        ticket: Ticket,
        purpose: ReadPurpose,
        committed: Index,
    ) {
        let read = PendingRead {
            ticket,
            purpose,
            arrived_at,
        };
        self.confirmed.push((committed, vec![read]));
    }

    pub(super) fn open_count(&self) -> usize {
        let in_rounds = self.rounds.iter().map(|round| round.reads.len());
        let confirmed = self.confirmed.iter().map(|(_, reads)| reads.len());
        self.arrived.len() + in_rounds.sum::<usize>() + confirmed.sum::<usize>()
    }

    /// Whether to start a round: either reads are waiting and no round is active, or the newest
    /// round started at or before `retry_cutoff` or in another term.
    pub(super) fn may_begin(&self, retry_cutoff: Option<Time>, term: Term) -> bool {
        match self.rounds.back() {
            None => !self.arrived.is_empty(),
            Some(newest) => {
                newest.term != term || retry_cutoff.is_some_and(|last| newest.started_at <= last)
            }
        }
    }

    /// Injected bug: retries the newest round with its old context, which it returns.
    #[cfg(feature = "museum")]
    pub(super) fn reuse_context(&mut self, now: Time, term: Term) -> Option<Vec<u8>> {
        use crate::museum::{Bug, strikes};
        let newest = self.rounds.back_mut();
        let newest = newest.filter(|_| strikes(Bug::ReadContextUsedAgain))?;
        (newest.started_at, newest.term) = (now, term);
        Some(newest.context.to_vec())
    }

    /// Starts a round for all waiting reads. `context` must never have been used before.
    pub(super) fn begin(&mut self, now: Time, term: Term, context: Bytes) {
        let reads = std::mem::take(&mut self.arrived);
        self.rounds.push_back(ReadRound {
            context,
            started_at: now,
            term,
            reads,
        });
        if self.rounds.len() > ROUNDS_MAX {
            let oldest = self
                .rounds
                .pop_front()
                .expect("the number of rounds exceeds the limit");
            self.rounds[0].reads.splice(0..0, oldest.reads);
        }
    }

    /// Confirms the round with this `context` and all earlier rounds. Ignores a round that was
    /// abandoned or is already confirmed.
    pub(super) fn confirm(&mut self, context: &[u8], index: Index) {
        let position = self
            .rounds
            .iter()
            .position(|round| round.context == context);
        if let Some(position) = position {
            let rounds = self.rounds.drain(..=position);
            let reads = rounds.flat_map(|round| round.reads).collect();
            self.confirmed.push((index, reads));
        }
    }

    /// Removes and returns the confirmed reads whose read index is at most `applied`.
    pub(super) fn release(&mut self, applied: Index) -> Vec<PendingRead> {
        let mut released = Vec::new();
        self.confirmed.retain_mut(|(index, reads)| {
            let waits = *index > applied;
            if !waits {
                released.append(reads);
            }
            waits
        });
        released
    }

    /// Removes reads whose requests have already received a reply.
    pub(super) fn remove(&mut self, tickets: &BTreeSet<Ticket>) {
        if tickets.is_empty() {
            return;
        }
        let is_kept = |read: &PendingRead| !tickets.contains(&read.ticket);
        self.arrived.retain(is_kept);
        for round in &mut self.rounds {
            round.reads.retain(is_kept);
        }
        for (_, reads) in &mut self.confirmed {
            reads.retain(is_kept);
        }
        self.drop_empty_rounds();
    }

    /// Removes and returns the reads that arrived at or before `cutoff`.
    pub(super) fn expire(&mut self, cutoff: Time) -> Vec<PendingRead> {
        let mut expired = Vec::new();
        let mut take_expired = |reads: &mut Vec<PendingRead>| {
            expired.extend(reads.extract_if(.., |read| read.arrived_at <= cutoff));
        };
        take_expired(&mut self.arrived);
        for round in &mut self.rounds {
            take_expired(&mut round.reads);
        }
        for (_, reads) in &mut self.confirmed {
            take_expired(reads);
        }
        self.drop_empty_rounds();
        expired
    }

    /// Drops all rounds if none has a waiting read, so that they are not retried.
    fn drop_empty_rounds(&mut self) {
        if self.rounds.iter().all(|round| round.reads.is_empty()) {
            self.rounds.clear();
        }
    }

    /// Returns the start time of the newest unconfirmed round.
    pub(super) fn newest_round_start(&self) -> Option<Time> {
        self.rounds.back().map(|round| round.started_at)
    }

    /// Returns the arrival time of the oldest pending read.
    pub(super) fn oldest(&self) -> Option<Time> {
        let in_rounds = self.rounds.iter().flat_map(|round| &round.reads);
        let confirmed = self.confirmed.iter().flat_map(|(_, reads)| reads);
        self.arrived
            .iter()
            .chain(in_rounds)
            .chain(confirmed)
            .map(|read| read.arrived_at)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn released(reads: &mut Reads, applied: Index) -> Vec<Ticket> {
        let released = reads.release(applied).into_iter();
        released.map(|read| read.ticket).collect()
    }

    #[test]
    fn read_never_joins_a_round_that_started_before_it() {
        let mut reads = Reads::default();
        reads.enqueue(Time(1), Ticket(1), ReadPurpose::Read);
        reads.begin(Time(1), Term(1), Bytes::from_static(b"a"));
        reads.enqueue(Time(2), Ticket(2), ReadPurpose::Read);
        assert!(!reads.may_begin(None, Term(1)));
        reads.confirm(b"a", Index(5));
        assert_eq!(released(&mut reads, Index(4)), []);
        assert_eq!(released(&mut reads, Index(5)), [Ticket(1)]);
        assert!(reads.may_begin(None, Term(1)));
    }

    #[test]
    fn late_confirmation_releases_reads_that_preceded_its_round() {
        let mut reads = Reads::default();
        for (time, context) in [(1, b"a"), (2, b"b"), (3, b"c")] {
            reads.enqueue(Time(time), Ticket(time), ReadPurpose::Read);
            let newest_is_old = reads.may_begin(Some(Time(time - 1)), Term(1));
            assert!(newest_is_old);
            reads.begin(Time(time), Term(1), Bytes::from_static(context));
        }
        reads.confirm(b"a", Index(1));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(1)]);
        reads.confirm(b"c", Index(3));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(2), Ticket(3)]);
        reads.confirm(b"b", Index(2));
        assert_eq!(released(&mut reads, Index(9)), []);
        assert_eq!(reads.open_count(), 0);
    }

    #[test]
    fn unconfirmed_rounds_are_bounded() {
        let mut reads = Reads::default();
        reads.enqueue(Time(0), Ticket(1), ReadPurpose::Read);
        for round in 0..100_u64 {
            let context = Bytes::from(round.to_be_bytes().to_vec());
            reads.begin(Time(round), Term(1), context);
        }
        assert_eq!(reads.rounds.len(), ROUNDS_MAX);
        reads.confirm(&0_u64.to_be_bytes(), Index(1));
        assert_eq!(released(&mut reads, Index(9)), []);
        reads.confirm(&99_u64.to_be_bytes(), Index(1));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(1)]);
    }

    #[test]
    fn internal_proposals_are_dropped_on_step_down() {
        let mut proposals = Proposals::default();
        proposals.queue(Ticket(1), Bytes::from_static(b"ends a lease"));
        proposals.open(Time(1), Ticket(2), Proposal::Request(Bytes::new()));
        proposals.drop_internal();
        let left = proposals.queued(true);
        assert!(matches!(&left[..], [Proposal::Request(payload)] if payload.is_empty()));
    }

    #[test]
    fn each_ticket_completes_once() {
        let mut proposals = Proposals::default();
        proposals.open(Time(1), Ticket(1), Proposal::Request(Bytes::new()));
        proposals.open(Time(2), Ticket(2), Proposal::Request(Bytes::new()));
        assert!(proposals.close(Ticket(1)));
        assert!(!proposals.close(Ticket(1)));
        assert_eq!(proposals.expire(Time(2)), [(Ticket(2), Time(2))]);
        assert!(!proposals.close(Ticket(2)));
        assert_eq!(proposals.oldest(), None);
    }
}
