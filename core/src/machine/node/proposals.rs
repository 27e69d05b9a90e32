//! The queue of proposals that wait to be submitted to Raft and applied.
//!
//! Every client proposal gets exactly one reply, at the latest when it times out. A client's
//! request is proposed again if a leader change has provably lost it (`consensus/forwarding.rs`).
//!
//! A request is never submitted after its client has canceled it, because it could then overwrite
//! that client's later writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::bugs::failpoint;
use crate::primitives::types::{MemberId, Term, Ticket, Time};
use crate::protocol::consensus::{Consensus, Proposal};

/// The proposals that have been requested but not yet applied.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// Requests not yet submitted to Raft, by sequence number. They wait for the next call to
    /// `Node::flush`, or for a leader that can accept them and has space.
    requests: BTreeMap<u64, (Ticket, Proposal)>,
    /// Conf changes not yet submitted to Raft, by sequence number. They are queued separately,
    /// because Raft accepts only one at a time and requests overtake the others.
    changes: BTreeMap<u64, (Ticket, Proposal)>,
    next_sequence: u64,
    /// The client proposals that have no reply yet.
    open: BTreeMap<Ticket, Open>,
    /// The recently canceled tickets that were not open. A cancellation can overtake its request.
    early_cancellations: BTreeSet<Ticket>,
    cancellations_by_age: VecDeque<(Time, Ticket)>,
    /// The canceled proposals that can never commit, and await their replies.
    withdrawn: Vec<Ticket>,
    /// No open proposal is fenced to an earlier term.
    oldest_fence: Term,
    retried: u64,
    /// The client proposals in arrival order, which is also expiry order because all have the same
    /// timeout. The last field is the sequence number.
    by_age: VecDeque<(Time, Ticket, u64)>,
    /// The number of queued proposals that were copied or searched for.
    #[cfg(test)]
    steps: std::cell::Cell<usize>,
}

#[derive(Debug)]
struct Open {
    sequence: u64,
    is_canceled: bool,
    /// A copy of the request, if it may be proposed again.
    fenced: Option<Fenced>,
}

/// A submitted request that can commit only as an entry of `term`.
#[derive(Debug)]
struct Fenced {
    term: Term,
    proposal: Proposal,
}

impl Proposals {
    /// Queues a client's proposal and tracks it until it is applied or times out.
    pub(super) fn open(&mut self, now: Time, ticket: Ticket, proposal: Proposal) {
        if self.early_cancellations.remove(&ticket) {
            return self.withdrawn.push(ticket);
        }
        let open = Open {
            sequence: self.next_sequence,
            is_canceled: false,
            fenced: None,
        };
        let previous = self.open.insert(ticket, open);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
        self.by_age.push_back((now, ticket, self.next_sequence));
        self.queue(ticket, proposal);
    }

    /// Ensures that a client's proposal is not submitted from now on. A proposal that Raft already
    /// has stays open, so that it counts toward the limits on pending requests.
    pub(super) fn cancel(&mut self, now: Time, ticket: Ticket) {
        let Some(open) = self.open.get_mut(&ticket) else {
            self.early_cancellations.insert(ticket);
            return self.cancellations_by_age.push_back((now, ticket));
        };
        open.is_canceled = true;
        let queued = self.requests.remove(&open.sequence);
        if queued.or(self.changes.remove(&open.sequence)).is_some() {
            self.open.remove(&ticket);
            self.withdrawn.push(ticket);
        }
    }

    /// Returns the canceled proposals that can never commit. The caller must reply to them.
    pub(super) fn take_withdrawn(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.withdrawn)
    }

    /// Queues a proposal that comes from the node itself, not from a client. No reply is sent for
    /// such a proposal.
    pub(super) fn queue(&mut self, ticket: Ticket, proposal: Proposal) {
        let queue = match proposal {
            Proposal::Request(_) => &mut self.requests,
            Proposal::Change(_) => &mut self.changes,
        };
        queue.insert(self.next_sequence, (ticket, proposal));
        self.next_sequence += 1;
    }

    /// Drops the queued proposals that came from the node itself and not from a client. A former
    /// leader must not forward them to the new leader: one of them could revoke a lease that the
    /// new leader has since renewed.
    pub(super) fn drop_internal(&mut self) {
        for queue in [&mut self.requests, &mut self.changes] {
            queue.retain(|_, (ticket, _)| self.open.contains_key(ticket));
        }
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    /// Submits the queued proposals, apart from the requests that a leader has no space for yet.
    pub(super) fn submit_admissible(&mut self, consensus: &mut Consensus, is_fenced: bool) {
        failpoint!(EarlyRetry if self.oldest_fence < consensus.term() => self.retry_before(consensus.term()));
        let mut deferred = BTreeMap::new();
        if consensus.is_leader() && may_accept(consensus) {
            let size =
                |(_, Proposal::Request(data) | Proposal::Change(data)): &(_, Proposal)| data.len();
            let count = consensus.admissible(self.requests.values().map(size));
            if count < self.requests.len() {
                let first = *self.requests.keys().nth(count).expect("a request is left");
                deferred = self.requests.split_off(&first);
            }
        }
        if is_fenced {
            self.submit_fenced(consensus);
        }
        self.submit(consensus);
        self.requests.append(&mut deferred);
    }

    /// Submits the queued client requests as one batch that is fenced to the current term.
    ///
    /// Conf changes and internal proposals stay queued. They were decided on the state at the time,
    /// so they are never proposed again.
    fn submit_fenced(&mut self, consensus: &mut Consensus) {
        if self.requests.is_empty() || !may_accept(consensus) {
            return;
        }
        let (term, mut batch) = (consensus.term(), Vec::with_capacity(self.requests.len()));
        for (sequence, (ticket, proposal)) in std::mem::take(&mut self.requests) {
            if let Some(open) = self.open.get_mut(&ticket) {
                batch.push(proposal.clone());
                open.fenced = Some(Fenced { term, proposal });
            } else {
                self.requests.insert(sequence, (ticket, proposal));
            }
        }
        if !batch.is_empty() {
            // After `may_accept`, Raft rejects only conf changes.
            consensus.propose_fenced(batch);
        }
    }

    /// Queues the open requests again that are fenced to a term before `term`. The node must have
    /// applied an entry of `term` or later, which proves that those requests are lost.
    pub(super) fn retry_before(&mut self, term: Term) {
        if term <= self.oldest_fence {
            return;
        }
        self.oldest_fence = term;
        self.open.retain(|ticket, open| {
            let Some(lost) = open.fenced.take_if(|it| it.term < term) else {
                return true;
            };
            if open.is_canceled {
                self.withdrawn.push(*ticket);
            } else {
                self.requests
                    .insert(open.sequence, (*ticket, lost.proposal));
                self.retried += 1;
            }
            !open.is_canceled
        });
    }

    /// Gives up on retrying the requests that a snapshot of `term` may include.
    pub(super) fn on_snapshot(&mut self, term: Term) {
        failpoint!(RetryAfterSnapshot if term != Term(u64::MAX) => return);
        for open in self.open.values_mut() {
            open.fenced.take_if(|it| it.term <= term);
        }
    }

    /// Gives up on retrying the submitted requests, because this member was cut off or paused and
    /// may have missed their cancellation.
    pub(super) fn forgo_retries(&mut self) {
        self.on_snapshot(Term(u64::MAX));
    }

    pub(super) fn retried(&self) -> u64 {
        self.retried
    }

    /// Submits the queued proposals to Raft as one batch.
    fn submit(&mut self, consensus: &mut Consensus) {
        if (self.requests.is_empty() && self.changes.is_empty()) || !may_accept(consensus) {
            return;
        }
        let may_change = !consensus.has_pending_change();
        let batch = self.queued(may_change);
        if !batch.is_empty() && consensus.propose(batch) {
            self.on_accepted(may_change);
        }
    }

    /// Returns the next batch of proposals to submit to Raft, in queue order. If `may_change` is
    /// false, the batch includes no conf change. Otherwise it includes at most one, because raft-rs
    /// would drop a second conf change.
    fn queued(&self, may_change: bool) -> Vec<Proposal> {
        let requests = self.requests.values();
        let mut batch: Vec<_> = requests.map(|(_, request)| request.clone()).collect();
        if may_change && let Some((sequence, (_, change))) = self.changes.first_key_value() {
            batch.insert(self.requests.range(..sequence).count(), change.clone());
        }
        #[cfg(test)]
        self.steps.update(|steps| steps + batch.len());
        batch
    }

    /// Removes a batch of proposals from the queue after Raft has accepted it. The batch came from
    /// [`Self::queued`], and `may_change` must have the same value as in that call. Conf changes
    /// that were left out of the batch stay queued.
    fn on_accepted(&mut self, may_change: bool) {
        self.requests.clear();
        if may_change {
            self.changes.pop_first();
        }
    }

    /// Returns whether a request is still waiting for the result of the proposal with the request
    /// ID `ticket`.
    pub(super) fn is_open(&self, ticket: Ticket) -> bool {
        self.open.contains_key(&ticket)
    }

    /// Stops tracking a proposal. Returns whether a request was still waiting for the proposal's
    /// result.
    pub(super) fn close(&mut self, ticket: Ticket) -> bool {
        self.open.remove(&ticket).is_some()
    }

    /// Removes the proposals that arrived at or before `cutoff`. Returns the request ID (`Ticket`)
    /// and arrival time of each, and whether it is a request that was still queued.
    pub(super) fn expire(&mut self, cutoff: Time) -> Vec<(Ticket, Time, bool)> {
        while let Some((_, ticket)) = self.cancellations_by_age.pop_front_if(|it| it.0 <= cutoff) {
            self.early_cancellations.remove(&ticket);
        }
        let mut expired = Vec::new();
        if self.oldest().is_none_or(|oldest| oldest > cutoff) {
            return expired;
        }
        let due = self.by_age.partition_point(|(at, ..)| *at <= cutoff);
        for (started, ticket, sequence) in self.by_age.drain(..due) {
            if self.open.remove(&ticket).is_some() {
                #[cfg(test)]
                self.steps.update(|steps| steps + 1);
                let was_queued = self.requests.remove(&sequence).is_some();
                self.changes.remove(&sequence);
                expired.push((ticket, started, was_queued));
            }
        }
        expired
    }

    /// Returns the arrival time of the oldest pending proposal.
    fn oldest(&mut self) -> Option<Time> {
        while let Some((started, ticket, _)) = self.by_age.front() {
            if self.open.contains_key(ticket) {
                return Some(*started);
            }
            self.by_age.pop_front();
        }
        None
    }

    /// Returns the requests that wait here for their reply.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.open.keys().copied()
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.requests.is_empty() || !self.changes.is_empty()
    }

    pub(super) fn check(&self, consensus: &Consensus, is_overdue: impl Fn(Time) -> bool) {
        for (ticket, open) in &self.open {
            let at = self.by_age.binary_search_by_key(&open.sequence, |it| it.2);
            let (started, listed, _) = self.by_age[at.expect("open_proposal_has_a_deadline")];
            assert_eq!(listed, *ticket, "open_proposal_has_a_deadline");
            assert!(!is_overdue(started), "proposals_expire");
            if let Some(fenced) = &open.fenced {
                assert!(fenced.term >= self.oldest_fence, "lost_proposal_is_retried");
                assert!(fenced.term <= consensus.term(), "fence_not_beyond_term");
            }
        }
        for (sequence, (ticket, _)) in self.requests.iter().chain(&self.changes) {
            if let Some(open) = self.open.get(ticket) {
                assert_eq!(open.sequence, *sequence, "proposal_is_queued_once");
                assert!(open.fenced.is_none(), "submitted_proposal_is_not_queued");
                assert!(!open.is_canceled, "canceled_proposal_is_not_queued");
            }
        }
        assert!(
            self.requests.is_empty() || consensus.is_leader() || !may_accept(consensus),
            "follower_forwards_its_proposals"
        );
        assert!(
            self.early_cancellations.len() <= self.cancellations_by_age.len(),
            "cancellation_has_a_deadline"
        );
        assert!(
            self.cancellations_by_age
                .front()
                .is_none_or(|it| !is_overdue(it.0)),
            "cancellations_expire"
        );
    }
}

/// Returns `false` if [`Consensus::propose`] would reject any batch. Checking this first avoids
/// copying the whole queue on every flush during an election or a leadership transfer.
fn may_accept(consensus: &Consensus) -> bool {
    let is_member = |leader: MemberId| {
        consensus.is_voter(leader) || consensus.conf_state().learners.contains(&leader.0)
    };
    consensus.leader().is_some_and(is_member) && !consensus.is_transferring()
}

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use quorate_proto::raftpb::ConfState;

    use super::*;
    use crate::protocol::consensus::LogContents;
    use crate::testing::config;

    #[test]
    fn internal_proposals_are_dropped_on_step_down() {
        let mut proposals = Proposals::default();
        proposals.queue(Ticket(1), Proposal::Request("revokes a lease".into()));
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
        assert_eq!(proposals.expire(Time(2)), [(Ticket(2), Time(2), true)]);
        assert!(!proposals.close(Ticket(2)));
        assert_eq!(proposals.oldest(), None);
    }

    #[test]
    fn canceled_proposal_leaves_the_queue_even_if_its_cancellation_comes_first() {
        let mut proposals = Proposals::default();
        proposals.cancel(Time(1), Ticket(1));
        proposals.open(Time(1), Ticket(1), Proposal::Request("a".into()));
        proposals.open(Time(1), Ticket(2), Proposal::Change("B".into()));
        proposals.open(Time(1), Ticket(3), Proposal::Request("c".into()));
        proposals.cancel(Time(1), Ticket(2));
        assert_eq!(payloads(&proposals, true), ["c"]);
        assert_eq!(proposals.take_withdrawn(), [Ticket(1), Ticket(2)]);

        proposals.cancel(Time(2), Ticket(1));
        assert_eq!(proposals.expire(Time(2)), [(Ticket(3), Time(1), true)]);
        assert!(proposals.early_cancellations.is_empty());
    }

    #[test]
    fn batch_keeps_queue_order_and_has_at_most_one_conf_change() {
        let mut proposals = Proposals::default();
        proposals.queue(Ticket(1), Proposal::Request("a".into()));
        proposals.queue(Ticket(2), Proposal::Change("B".into()));
        proposals.queue(Ticket(3), Proposal::Change("C".into()));
        proposals.queue(Ticket(4), Proposal::Request("d".into()));
        assert_eq!(payloads(&proposals, false), ["a", "d"]);
        assert_eq!(payloads(&proposals, true), ["a", "B", "d"]);
        proposals.on_accepted(true);
        proposals.on_accepted(false);
        assert_eq!(payloads(&proposals, true), ["C"]);
    }

    #[test]
    fn flush_without_a_leader_visits_only_expired_proposals() {
        let mut consensus = leaderless();
        let mut proposals = Proposals::default();
        proposals.queue(Ticket(1_000), Proposal::Request("internal".into()));
        proposals.open(Time(0), Ticket(0), Proposal::Change(Bytes::new()));
        for at in 1..100 {
            proposals.open(Time(at), Ticket(at), Proposal::Request(Bytes::new()));
        }
        for at in 0..100 {
            assert_eq!(proposals.expire(Time(at)), [(Ticket(at), Time(at), at > 0)]);
            proposals.submit(&mut consensus);
        }
        assert_eq!(proposals.steps.get(), 100);
        assert_eq!(payloads(&proposals, true), ["internal"]);
    }

    fn payloads(proposals: &Proposals, may_change: bool) -> Vec<Bytes> {
        let payload = |(Proposal::Request(data) | Proposal::Change(data))| data;
        proposals
            .queued(may_change)
            .into_iter()
            .map(payload)
            .collect()
    }

    fn leaderless() -> Consensus {
        let members = ConfState::simple(vec![1, 2, 3], vec![]);
        Consensus::new(&config(), LogContents::default(), &members)
    }
}
