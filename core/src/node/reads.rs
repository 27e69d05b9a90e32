//! The queue of linearizable reads, which are batched into ReadIndex rounds.
//!
//! Every read leaves the queue exactly once: either it is released to be served, or it times out.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::nanos;
use crate::boundary::RequestIds;
use crate::consensus::Consensus;
use crate::museum::failpoint;
use crate::types::{Index, Term, Ticket, Time};

/// The timeout after which a ReadIndex round is retried, as in etcd.
const ROUND_RETRY: Duration = Duration::from_millis(500);

/// The kind of operation that is waiting for a ReadIndex. The operation resumes once this member
/// has applied the Raft log up to the read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// A client's linearizable read.
    Read,
    /// A lease renewal.
    Renewal,
    /// The leader's periodic corruption check of all data.
    CorruptionCheck,
    /// A read-only lease request, or the promotion of a learner.
    Query,
}

/// An operation that waits for ReadIndex to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingRead {
    pub(super) ticket: Ticket,
    pub(super) purpose: ReadPurpose,
    arrived_at: Time,
}

/// The maximum number of ReadIndex rounds that can await a quorum's confirmation. If the limit is
/// exceeded, the oldest round is abandoned, and its reads move to the second-oldest round.
const ROUNDS_MAX: usize = 32;

/// A batch ("round") of linearizable reads that share one ReadIndex request. `context` uniquely
/// identifies that request. The round holds the reads that arrived between the start of the
/// previous round and its own start.
#[derive(Debug)]
pub(crate) struct ReadRound {
    pub(crate) context: [u8; 8],
    pub(crate) started_at: Time,
    /// The term in which the round started. A round from an earlier term will get no response.
    pub(crate) term: Term,
    reads: Vec<PendingRead>,
}

/// Batches linearizable reads into rounds. Each round sends one ReadIndex request to Raft.
///
/// A read that arrives during a round waits for the next round, because the round in progress could
/// return a read index that is too old for that read. If a round gets no response in time, another
/// round is started. A late response to the first round is still accepted, so reads succeed on
/// high-latency links.
#[derive(Debug, Default)]
pub(super) struct Reads {
    arrived: Vec<PendingRead>,
    /// The ReadIndex rounds that a quorum has not confirmed yet, oldest first.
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

    /// Queues a request that needs no ReadIndex round, such as a learner promotion. The request
    /// waits only until the entry at index `committed` has been applied.
    pub(super) fn await_applied(&mut self, arrived_at: Time, ticket: Ticket, committed: Index) {
        let read = PendingRead {
            ticket,
            purpose: ReadPurpose::Query,
            arrived_at,
        };
        self.confirmed.push((committed, vec![read]));
    }

    pub(super) fn open_count(&self) -> usize {
        let in_rounds = self.rounds.iter().map(|round| round.reads.len());
        let confirmed = self.confirmed.iter().map(|(_, reads)| reads.len());
        self.arrived.len() + in_rounds.sum::<usize>() + confirmed.sum::<usize>()
    }

    /// Sends one ReadIndex request on behalf of all waiting reads, if such a request is due. Each
    /// of these requests is called a round.
    pub(super) fn begin_when_due(
        &mut self,
        now: Time,
        consensus: &mut Consensus,
        ids: &mut RequestIds,
    ) {
        let retry_cutoff = now.0.checked_sub(nanos(ROUND_RETRY)).map(Time);
        let term = consensus.term();
        if self.may_begin(retry_cutoff, term) && consensus.can_confirm_reads() {
            consensus.read_index(self.begin(now, term, ids).to_vec());
        }
    }

    /// Returns the time at which the newest unconfirmed ReadIndex request must be retried. Returns
    /// `Time::NEVER` if no request is unconfirmed, or if Raft is currently unable to confirm reads.
    pub(super) fn deadline(&self, consensus: &Consensus) -> Time {
        match self.rounds.back() {
            Some(newest) if consensus.can_confirm_reads() => newest.started_at.after(ROUND_RETRY),
            _ => Time::NEVER,
        }
    }

    /// Returns whether to send a new ReadIndex request (a round). If no round is pending, returns
    /// `true` as soon as any read is waiting.
    ///
    /// Otherwise, a new round would be a retry. Returns `true` if the newest pending round started
    /// at or before `retry_cutoff`, or started in a term other than `term`.
    fn may_begin(&self, retry_cutoff: Option<Time>, term: Term) -> bool {
        match self.rounds.back() {
            None => !self.arrived.is_empty(),
            Some(newest) => {
                newest.term != term || retry_cutoff.is_some_and(|last| newest.started_at <= last)
            }
        }
    }

    /// Starts a new round: one ReadIndex request on behalf of all waiting reads. Returns the ID to
    /// send as that request's Raft context. IDs are never reused.
    fn begin(&mut self, now: Time, term: Term, ids: &mut RequestIds) -> [u8; 8] {
        failpoint!(return hook node::retry_with_old_context(self.rounds.back_mut(), now, term));
        let context = ids.take().to_be_bytes();
        self.rounds.push_back(ReadRound {
            context,
            started_at: now,
            term,
            reads: std::mem::take(&mut self.arrived),
        });
        if self.rounds.len() > ROUNDS_MAX {
            let oldest = self.rounds.pop_front().expect("a round was just added");
            self.rounds[0].reads.splice(0..0, oldest.reads);
        }
        context
    }

    /// Handles a ReadIndex response. A round is one ReadIndex request, shared by a batch of reads.
    /// The round identified by `context` and all earlier rounds get `index` as their read index.
    /// Does nothing if that round was abandoned or already has a read index.
    pub(super) fn confirm(&mut self, context: &[u8], index: Index) {
        if let Some(position) = self.rounds.iter().position(|it| it.context == context) {
            let rounds = self.rounds.drain(..=position);
            let reads = rounds.flat_map(|round| round.reads).collect();
            self.confirmed.push((index, reads));
        }
    }

    /// Removes and returns the confirmed reads whose read index is at most `applied`.
    pub(super) fn release(&mut self, applied: Index) -> Vec<PendingRead> {
        let released = self
            .confirmed
            .extract_if(.., |(index, _)| *index <= applied);
        released.flat_map(|(_, reads)| reads).collect()
    }

    /// Removes the reads with the request IDs in `tickets`. The caller has already replied to those
    /// requests.
    pub(super) fn remove(&mut self, tickets: &BTreeSet<Ticket>) {
        if !tickets.is_empty() {
            self.extract(|read| tickets.contains(&read.ticket));
        }
    }

    /// Removes and returns the reads that arrived at or before `cutoff`.
    pub(super) fn expire(&mut self, cutoff: Time) -> Vec<PendingRead> {
        let in_rounds = self.rounds.iter().flat_map(|round| &round.reads);
        let confirmed = self.confirmed.iter().flat_map(|(_, reads)| reads);
        let mut all = self.arrived.iter().chain(in_rounds).chain(confirmed);
        if all.all(|read| read.arrived_at > cutoff) {
            return Vec::new();
        }
        self.extract(|read| read.arrived_at <= cutoff)
    }

    /// Removes and returns the reads for which `matches` is true. If no remaining read is waiting
    /// for a ReadIndex response, also forgets the outstanding ReadIndex requests (`rounds`), so
    /// that they are not retried.
    fn extract(&mut self, matches: impl Fn(&PendingRead) -> bool) -> Vec<PendingRead> {
        let in_rounds = self.rounds.iter_mut().map(|round| &mut round.reads);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        let mut extracted = Vec::new();
        for reads in [&mut self.arrived]
            .into_iter()
            .chain(in_rounds)
            .chain(confirmed)
        {
            extracted.extend(reads.extract_if(.., |read| matches(read)));
        }
        if self.rounds.iter().all(|round| round.reads.is_empty()) {
            self.rounds.clear();
        }
        extracted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::MemberId;

    fn fixture() -> (Reads, RequestIds) {
        (Reads::default(), RequestIds::new(MemberId(1), 0, 0, 1))
    }

    fn released(reads: &mut Reads, applied: Index) -> Vec<Ticket> {
        let released = reads.release(applied).into_iter();
        released.map(|read| read.ticket).collect()
    }

    #[test]
    fn read_never_joins_a_round_that_started_before_it() {
        let (mut reads, mut ids) = fixture();
        reads.enqueue(Time(1), Ticket(1), ReadPurpose::Read);
        let first = reads.begin(Time(1), Term(1), &mut ids);
        reads.enqueue(Time(2), Ticket(2), ReadPurpose::Read);
        assert!(!reads.may_begin(None, Term(1)));
        reads.confirm(&first, Index(5));
        assert_eq!(released(&mut reads, Index(4)), []);
        assert_eq!(released(&mut reads, Index(5)), [Ticket(1)]);
        assert!(reads.may_begin(None, Term(1)));
    }

    #[test]
    fn late_confirmation_releases_reads_that_preceded_its_round() {
        let (mut reads, mut ids) = fixture();
        let [first, second, third] = [1, 2, 3].map(|time| {
            reads.enqueue(Time(time), Ticket(time), ReadPurpose::Read);
            let newest_is_old = reads.may_begin(Some(Time(time - 1)), Term(1));
            assert!(newest_is_old);
            reads.begin(Time(time), Term(1), &mut ids)
        });
        reads.confirm(&first, Index(1));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(1)]);
        reads.confirm(&third, Index(3));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(2), Ticket(3)]);
        reads.confirm(&second, Index(2));
        assert_eq!(released(&mut reads, Index(9)), []);
        assert_eq!(reads.open_count(), 0);
    }

    #[test]
    fn unconfirmed_rounds_are_bounded() {
        let (mut reads, mut ids) = fixture();
        reads.enqueue(Time(0), Ticket(1), ReadPurpose::Read);
        let begin = |round| reads.begin(Time(round), Term(1), &mut ids);
        let contexts: Vec<_> = (0..100).map(begin).collect();
        assert_eq!(reads.rounds.len(), ROUNDS_MAX);
        reads.confirm(&contexts[0], Index(1));
        assert_eq!(released(&mut reads, Index(9)), []);
        reads.confirm(&contexts[99], Index(1));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(1)]);
    }
}
