//! Renewals of leases: which requests wait for one, and what each still waits for.
//!
//! Only the leader renews, and only once it has confirmed that it leads: a leader that was deposed without hearing of
//! it would acknowledge what its successor never knows, and let the client's lease end early (etcd#15247). So a renewal
//! first rides on a round of heartbeats that began after it came, together with the reads, and then on the log if a
//! checkpoint or a revocation of its lease is on its way. This file decides nothing about leases; that is the lessor's.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb as pb;

use super::Node;
use super::waiting::ReadPurpose;
use crate::boundary::Response;
use crate::error::RequestError;
use crate::lease::Renewal;
use crate::museum::{self, Bug};
use crate::types::{LeaseId, Term, Ticket, Time};

/// A renewal without an answer.
#[derive(Debug)]
pub(super) struct PendingRenewal {
    lease: LeaseId,
    arrived_at: Time,
    /// The term in which this member led when it came; its answer is of that term or none.
    term: Term,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// A round of heartbeats has yet to tell that this member leads; among the reads under the same ticket.
    Unconfirmed,
    /// This member led after the renewal came.
    Confirmed,
    /// And has asked the log to clear the lease's checkpoint.
    Clearing,
}

/// Renewals without an answer.
pub(super) type Renewals = BTreeMap<Ticket, PendingRenewal>;

impl Node {
    pub(super) fn on_renew(&mut self, ticket: Ticket, lease: LeaseId) {
        if !self.state.lessor.is_leader() {
            return self.reply(ticket, Err(RequestError::NotLeader));
        }
        let renewal = PendingRenewal {
            lease,
            arrived_at: self.now,
            term: self.consensus.term(),
            stage: Stage::Unconfirmed,
        };
        let previous = self.renewals.insert(ticket, renewal);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
        self.reads.enqueue(self.now, ticket, ReadPurpose::Renewal);
    }

    /// This member led after the renewal of this ticket came.
    pub(super) fn confirm_renewal(&mut self, ticket: Ticket) {
        let renewal = self.renewals.get_mut(&ticket);
        renewal.expect("it waits for its confirmation").stage = Stage::Confirmed;
    }

    /// Tries each confirmed renewal; those that must wait for the log stay. A deposed leader answers none.
    pub(super) fn retry_renewals(&mut self) {
        let (is_leader, term) = (self.state.lessor.is_leader(), self.consensus.term());
        let ready = self.renewals.extract_if(.., |_, renewal| {
            renewal.stage != Stage::Unconfirmed || !is_leader || renewal.term != term
        });
        let mut unconfirmed = BTreeSet::new();
        for (ticket, renewal) in ready.collect::<Vec<_>>() {
            if !is_leader || renewal.term != term {
                if renewal.stage == Stage::Unconfirmed {
                    unconfirmed.insert(ticket);
                }
                self.reply(ticket, Err(RequestError::NotLeader));
                continue;
            }
            if renewal.stage == Stage::Clearing && self.state.lessor.is_clearing(renewal.lease) {
                self.renewals.insert(ticket, renewal);
                continue;
            }
            match self.state.lessor.renew(self.now, renewal.lease) {
                Renewal::Renewed(ttl) => {
                    self.metrics.counts.leases_renewed += 1;
                    self.reply(ticket, Ok(Response::LeaseRenewed { ttl }));
                }
                Renewal::Unknown if museum::strikes(Bug::EndedLeaseRenewed) => {
                    self.reply(ticket, Ok(Response::LeaseRenewed { ttl: 1 }));
                }
                Renewal::Unknown => self.reply(ticket, Ok(Response::LeaseRenewed { ttl: 0 })),
                Renewal::NotLeader => self.reply(ticket, Err(RequestError::NotLeader)),
                Renewal::Expired => {
                    self.renewals.insert(ticket, renewal);
                }
                Renewal::ClearFirst(checkpoint) => {
                    self.clear_lease_checkpoint(ticket, renewal, checkpoint)
                }
            }
        }
        self.reads.remove(&unconfirmed);
    }

    /// Asks the log to take a note back; again if a newer note came behind that.
    fn clear_lease_checkpoint(
        &mut self,
        ticket: Ticket,
        renewal: PendingRenewal,
        checkpoint: pb::LeaseCheckpoint,
    ) {
        let checkpoints = vec![checkpoint];
        self.propose_internal(pb::InternalRaftRequest {
            lease_checkpoint: Some(pb::LeaseCheckpointRequest { checkpoints }),
            ..Default::default()
        });
        let stage = Stage::Clearing;
        self.renewals
            .insert(ticket, PendingRenewal { stage, ..renewal });
    }

    /// Ends the waiting of the confirmed ones that came at or before `start_last`; the others end with the reads.
    pub(super) fn expire_renewals(&mut self, cutoff: Time) {
        let expired = self.renewals.extract_if(.., |_, renewal| {
            renewal.stage != Stage::Unconfirmed && renewal.arrived_at <= cutoff
        });
        for (ticket, _) in expired.collect::<Vec<_>>() {
            self.reply(ticket, Err(RequestError::Timeout));
        }
    }
}
