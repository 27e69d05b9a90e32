//! The queue of proposals that wait to be submitted to Raft and applied.
//!
//! Every client proposal gets exactly one reply, at the latest when it times out.

use std::collections::{BTreeMap, VecDeque};

use crate::consensus::{Consensus, Proposal};
use crate::types::{Ticket, Time};

/// The proposals that have been requested but not yet applied.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// Proposals not yet submitted to Raft. They wait for the next call to `Node::flush`, or for a
    /// leader that can accept them.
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

    /// Queues a proposal that comes from the node itself, not from a client. No reply is sent for
    /// such a proposal.
    pub(super) fn queue(&mut self, ticket: Ticket, proposal: Proposal) {
        self.queued.push_back((ticket, proposal));
    }

    /// Drops the queued proposals that came from the node itself and not from a client. A former
    /// leader must not forward them to the new leader: one of them could revoke a lease that the
    /// new leader has since renewed.
    pub(super) fn drop_internal(&mut self) {
        let open = &self.open;
        self.queued.retain(|(ticket, _)| open.contains_key(ticket));
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    /// Submits the queued proposals to Raft as one batch.
    pub(super) fn submit(&mut self, consensus: &mut Consensus) {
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

    /// Removes a batch of proposals from the queue after Raft has accepted it. The batch came from
    /// [`Self::queued`], and `may_change` must have the same value as in that call. Conf changes
    /// that were left out of the batch stay queued.
    fn on_accepted(&mut self, may_change: bool) {
        let mut changes = usize::from(!may_change);
        self.queued.retain(|(_, proposal)| {
            let waits = is_change(proposal) && changes > 0;
            changes += usize::from(is_change(proposal));
            waits
        });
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
    /// and arrival time of each.
    pub(super) fn expire(&mut self, cutoff: Time) -> Vec<(Ticket, Time)> {
        let mut expired = Vec::new();
        if self.oldest().is_none_or(|oldest| oldest > cutoff) {
            return expired;
        }
        let due = self.by_age.partition_point(|(at, _)| *at <= cutoff);
        for (started, ticket) in self.by_age.drain(..due) {
            if self.open.remove(&ticket).is_some() {
                expired.push((ticket, started));
            }
        }
        let is_expired = |ticket| expired.iter().any(|(expired, _)| *expired == ticket);
        self.queued.retain(|(ticket, _)| !is_expired(*ticket));
        expired
    }

    /// Returns the arrival time of the oldest pending proposal.
    fn oldest(&mut self) -> Option<Time> {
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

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
        assert_eq!(proposals.expire(Time(2)), [(Ticket(2), Time(2))]);
        assert!(!proposals.close(Ticket(2)));
        assert_eq!(proposals.oldest(), None);
    }
}
