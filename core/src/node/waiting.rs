//! Requests that wait for their answer: proposals on their way through the log, and reads that wait for the leader's
//! confirmation and for this member to catch up.
//!
//! Each open ticket is answered exactly once, at the latest when its time is over.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::consensus::Proposal;
use crate::types::{Index, Term, Ticket, Time};

/// Proposals between their request and their application.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// Not yet given to consensus: there is no leader, or the batch is still filling.
    queued: VecDeque<(Ticket, Proposal)>,
    /// All unanswered ones that a client waits for.
    open: BTreeMap<Ticket, Time>,
    /// The same by age: all have the same patience.
    by_age: VecDeque<(Time, Ticket)>,
}

impl Proposals {
    /// A proposal that a client waits for.
    pub(super) fn open(&mut self, now: Time, ticket: Ticket, proposal: Proposal) {
        let previous = self.open.insert(ticket, now);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
        self.by_age.push_back((now, ticket));
        self.queued.push_back((ticket, proposal));
    }

    /// A proposal of this member itself: no client waits.
    pub(super) fn queue(&mut self, ticket: Ticket, payload: Bytes) {
        self.queued.push_back((ticket, Proposal::Request(payload)));
    }

    /// A change of the members that this member wants itself.
    pub(super) fn queue_change(&mut self, ticket: Ticket, payload: Bytes) {
        self.queued.push_back((ticket, Proposal::Change(payload)));
    }

    /// Drops what no client waits for. What this member proposed as the leader is not for the next one: a lease that it
    /// wanted to end may have been renewed there.
    pub(super) fn drop_internal(&mut self) {
        let open = &self.open;
        self.queued.retain(|(ticket, _)| open.contains_key(ticket));
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    /// What is queued, in order, for one step of consensus: without changes of the members, or with one at most, since
    /// Raft drops a second one.
    pub(super) fn queued(&self, may_change: bool) -> Vec<Proposal> {
        if self.queued.is_empty() {
            return Vec::new(); // As it is in most steps.
        }
        let mut changes = usize::from(!may_change);
        let batch = self.queued.iter().filter(|(_, proposal)| {
            let is_included = !is_change(proposal) || changes == 0;
            changes += usize::from(is_change(proposal));
            is_included
        });
        batch.map(|(_, proposal)| proposal.clone()).collect()
    }

    /// Consensus has taken what was queued.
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

    /// Ends the waiting of a proposal; `false` if none waits.
    pub(super) fn close(&mut self, ticket: Ticket) -> bool {
        self.open.remove(&ticket).is_some()
    }

    /// Ends the waiting of those that came at or before `start_last`: (ticket, when it came).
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

    /// When the oldest proposal came.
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

/// What goes on once the leader has confirmed that it leads and this member has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// A client reads the view.
    Read,
    /// A lease is renewed.
    Renewal,
    /// The members' data are compared.
    CorruptionCheck,
    /// A question is answered from the state.
    Query,
}

/// Something that waits for a confirmation of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingRead {
    pub(super) ticket: Ticket,
    pub(super) purpose: ReadPurpose,
    /// When it came.
    arrived_at: Time,
}

/// Rounds that may be without an answer at a time. Where the way to the leader and back takes longer than that many
/// retries, the oldest is given up.
const ROUNDS_MAX: usize = 32;

/// A round that confirms leadership, under a context of its own, with the reads that came before it and after the
/// round before.
#[derive(Debug)]
struct ReadRound {
    context: Bytes,
    started_at: Time,
    /// The leader of a term that is over answers no more.
    term: Term,
    reads: Vec<PendingRead>,
}

/// Linearizable reads. A read that comes while a round is under way waits for the next one, since the confirmation of a
/// round that began before it proves nothing about it. A round without an answer is followed by another after a while,
/// but it still counts when its answer comes late: it may have far to go.
#[derive(Debug, Default)]
pub(super) struct Reads {
    arrived: Vec<PendingRead>,
    /// Without an answer, the oldest first.
    rounds: VecDeque<ReadRound>,
    /// Confirmed: may run once this index is applied.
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

    /// One that needs no confirmation, only that what this member knows to be committed now is applied.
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

    /// Whether reads wait for a round to begin: none is under way, or the newest began at or before `began_last` or in
    /// another term.
    pub(super) fn may_begin(&self, retry_cutoff: Option<Time>, term: Term) -> bool {
        match self.rounds.back() {
            None => !self.arrived.is_empty(),
            Some(newest) => {
                newest.term != term || retry_cutoff.is_some_and(|last| newest.started_at <= last)
            }
        }
    }

    /// The context of the round under way, which is tried again as it is.
    #[cfg(feature = "museum")]
    pub(super) fn reuse_context(&mut self, now: Time, term: Term) -> Option<Vec<u8>> {
        use crate::museum::{Bug, strikes};
        let newest = self.rounds.back_mut();
        let newest = newest.filter(|_| strikes(Bug::ReadContextUsedAgain))?;
        (newest.started_at, newest.term) = (now, term);
        Some(newest.context.to_vec())
    }

    /// All waiting reads become part of a round under a context that was never used before.
    pub(super) fn begin(&mut self, now: Time, term: Term, context: Bytes) {
        let reads = std::mem::take(&mut self.arrived);
        self.rounds.push_back(ReadRound {
            context,
            started_at: now,
            term,
            reads,
        });
        if self.rounds.len() > ROUNDS_MAX {
            let oldest = self.rounds.pop_front().expect("there are many");
            self.rounds[0].reads.splice(0..0, oldest.reads);
        }
    }

    /// A confirmation: what was asked for before its round began has it. One for a round that was given up, or had an
    /// answer already, is ignored.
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

    /// The reads that may run when everything up to `applied` is applied.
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

    /// Ends the waiting of those that have their answer from elsewhere.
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

    /// Ends the waiting of those that came at or before `start_last`.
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

    /// A round without waiting reads is not tried again.
    fn drop_empty_rounds(&mut self) {
        if self.rounds.iter().all(|round| round.reads.is_empty()) {
            self.rounds.clear();
        }
    }

    /// When the newest round under way began.
    pub(super) fn newest_round_start(&self) -> Option<Time> {
        self.rounds.back().map(|round| round.started_at)
    }

    /// When the oldest read came.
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
