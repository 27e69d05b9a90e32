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
        let known = self.open.insert(ticket, now);
        assert!(known.is_none(), "ticket {} is used twice", ticket.0);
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
    pub(super) fn forget_own(&mut self) {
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
        let now = self.queued.iter().filter(|(_, proposal)| {
            let goes = !is_change(proposal) || changes == 0;
            changes += usize::from(is_change(proposal));
            goes
        });
        now.map(|(_, proposal)| proposal.clone()).collect()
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
    pub(super) fn expire(&mut self, start_last: Time) -> Vec<(Ticket, Time)> {
        let mut expired = Vec::new();
        while let Some(&(started, ticket)) = self
            .by_age
            .front()
            .filter(|(started, _)| *started <= start_last)
        {
            self.by_age.pop_front();
            if self.open.remove(&ticket).is_some() {
                expired.push((ticket, started));
            }
        }
        if !expired.is_empty() {
            self.queued
                .retain(|(ticket, _)| expired.iter().all(|(gone, _)| gone != ticket));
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
pub(super) enum Awaited {
    /// A client reads the view.
    Read,
    /// A lease is renewed.
    Renewal,
    /// The members' data are compared.
    Comparison,
    /// A question is answered from the state.
    Answer,
}

/// Something that waits for a confirmation of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Read {
    pub(super) ticket: Ticket,
    pub(super) awaited: Awaited,
    /// When it came.
    came: Time,
}

/// Rounds that may be without an answer at a time. Where the way to the leader and back takes longer than that many
/// retries, the oldest is given up.
const ATTEMPTS_MAX: usize = 32;

/// A round that confirms leadership, under a context of its own, with the reads that came before it and after the
/// round before.
#[derive(Debug)]
struct Attempt {
    context: Bytes,
    began: Time,
    /// The leader of a term that is over answers no more.
    term: Term,
    reads: Vec<Read>,
}

/// Linearizable reads. A read that comes while a round is under way waits for the next one, since the confirmation of a
/// round that began before it proves nothing about it. A round without an answer is followed by another after a while,
/// but it still counts when its answer comes late: it may have far to go.
#[derive(Debug, Default)]
pub(super) struct Reads {
    arrived: Vec<Read>,
    /// Without an answer, the oldest first.
    attempts: VecDeque<Attempt>,
    /// Confirmed: may run once this index is applied.
    confirmed: Vec<(Index, Vec<Read>)>,
}

impl Reads {
    pub(super) fn arrive(&mut self, came: Time, ticket: Ticket, awaited: Awaited) {
        self.arrived.push(Read {
            ticket,
            awaited,
            came,
        });
    }

    /// One that needs no confirmation, only that what this member knows to be committed now is applied.
    pub(super) fn await_applied(
        &mut self,
        came: Time,
        ticket: Ticket,
        awaited: Awaited,
        committed: Index,
    ) {
        let read = Read {
            ticket,
            awaited,
            came,
        };
        self.confirmed.push((committed, vec![read]));
    }

    pub(super) fn open_count(&self) -> usize {
        let attempted = self.attempts.iter().map(|attempt| attempt.reads.len());
        let confirmed = self.confirmed.iter().map(|(_, reads)| reads.len());
        self.arrived.len() + attempted.sum::<usize>() + confirmed.sum::<usize>()
    }

    /// Whether reads wait for a round to begin: none is under way, or the newest began at or before `began_last` or in
    /// another term.
    pub(super) fn may_begin(&self, began_last: Option<Time>, term: Term) -> bool {
        match self.attempts.back() {
            None => !self.arrived.is_empty(),
            Some(newest) => {
                newest.term != term || began_last.is_some_and(|last| newest.began <= last)
            }
        }
    }

    /// The context of the round under way, which is tried again as it is.
    #[cfg(feature = "museum")]
    pub(super) fn context_again(&mut self, now: Time, term: Term) -> Option<Vec<u8>> {
        use crate::museum::{Bug, strikes};
        let newest = self.attempts.back_mut();
        let newest = newest.filter(|_| strikes(Bug::ReadContextUsedAgain))?;
        (newest.began, newest.term) = (now, term);
        Some(newest.context.to_vec())
    }

    /// All waiting reads become part of a round under a context that was never used before.
    pub(super) fn begin(&mut self, now: Time, term: Term, context: Bytes) {
        let reads = std::mem::take(&mut self.arrived);
        self.attempts.push_back(Attempt {
            context,
            began: now,
            term,
            reads,
        });
        if self.attempts.len() > ATTEMPTS_MAX {
            let oldest = self.attempts.pop_front().expect("there are many");
            self.attempts[0].reads.splice(0..0, oldest.reads);
        }
    }

    /// A confirmation: what was asked for before its round began has it. One for a round that was given up, or had an
    /// answer already, is ignored.
    pub(super) fn confirm(&mut self, context: &[u8], index: Index) {
        let place = self
            .attempts
            .iter()
            .position(|attempt| attempt.context == context);
        if let Some(place) = place {
            let attempts = self.attempts.drain(..=place);
            let reads = attempts.flat_map(|attempt| attempt.reads).collect();
            self.confirmed.push((index, reads));
        }
    }

    /// The reads that may run when everything up to `applied` is applied.
    pub(super) fn release(&mut self, applied: Index) -> Vec<Read> {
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
    pub(super) fn forget(&mut self, tickets: &BTreeSet<Ticket>) {
        if tickets.is_empty() {
            return;
        }
        let others = |read: &Read| !tickets.contains(&read.ticket);
        self.arrived.retain(others);
        for attempt in &mut self.attempts {
            attempt.reads.retain(others);
        }
        for (_, reads) in &mut self.confirmed {
            reads.retain(others);
        }
        self.forget_rounds_without_reads();
    }

    /// Ends the waiting of those that came at or before `start_last`.
    pub(super) fn expire(&mut self, start_last: Time) -> Vec<Read> {
        let mut expired = Vec::new();
        let mut keep = |reads: &mut Vec<Read>| {
            expired.extend(reads.extract_if(.., |read| read.came <= start_last));
        };
        keep(&mut self.arrived);
        for attempt in &mut self.attempts {
            keep(&mut attempt.reads);
        }
        for (_, reads) in &mut self.confirmed {
            keep(reads);
        }
        self.forget_rounds_without_reads();
        expired
    }

    /// A round without waiting reads is not tried again.
    fn forget_rounds_without_reads(&mut self) {
        if self.attempts.iter().all(|attempt| attempt.reads.is_empty()) {
            self.attempts.clear();
        }
    }

    /// When the newest round under way began.
    pub(super) fn newest_began(&self) -> Option<Time> {
        self.attempts.back().map(|attempt| attempt.began)
    }

    /// When the oldest read came.
    pub(super) fn oldest(&self) -> Option<Time> {
        let attempted = self.attempts.iter().flat_map(|attempt| &attempt.reads);
        let confirmed = self.confirmed.iter().flat_map(|(_, reads)| reads);
        self.arrived
            .iter()
            .chain(attempted)
            .chain(confirmed)
            .map(|read| read.came)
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
    fn a_read_never_rides_on_a_round_that_began_before_it() {
        let mut reads = Reads::default();
        reads.arrive(Time(1), Ticket(1), Awaited::Read);
        reads.begin(Time(1), Term(1), Bytes::from_static(b"a"));
        reads.arrive(Time(2), Ticket(2), Awaited::Read);
        assert!(!reads.may_begin(None, Term(1)));
        reads.confirm(b"a", Index(5));
        assert_eq!(released(&mut reads, Index(4)), []);
        assert_eq!(released(&mut reads, Index(5)), [Ticket(1)]);
        assert!(reads.may_begin(None, Term(1)));
    }

    #[test]
    fn a_late_confirmation_counts_for_what_came_before_its_round() {
        let mut reads = Reads::default();
        for (time, context) in [(1, b"a"), (2, b"b"), (3, b"c")] {
            reads.arrive(Time(time), Ticket(time), Awaited::Read);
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
    fn rounds_that_nobody_answers_do_not_pile_up() {
        let mut reads = Reads::default();
        reads.arrive(Time(0), Ticket(1), Awaited::Read);
        for round in 0..100_u64 {
            let context = Bytes::from(round.to_be_bytes().to_vec());
            reads.begin(Time(round), Term(1), context);
        }
        assert_eq!(reads.attempts.len(), ATTEMPTS_MAX);
        reads.confirm(&0_u64.to_be_bytes(), Index(1));
        assert_eq!(released(&mut reads, Index(9)), []);
        reads.confirm(&99_u64.to_be_bytes(), Index(1));
        assert_eq!(released(&mut reads, Index(9)), [Ticket(1)]);
    }

    #[test]
    fn what_a_leader_wanted_by_itself_is_not_passed_on() {
        let mut proposals = Proposals::default();
        proposals.queue(Ticket(1), Bytes::from_static(b"ends a lease"));
        proposals.open(Time(1), Ticket(2), Proposal::Request(Bytes::new()));
        proposals.forget_own();
        let left = proposals.queued(true);
        assert!(matches!(&left[..], [Proposal::Request(payload)] if payload.is_empty()));
    }

    #[test]
    fn each_ticket_ends_once() {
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
