//! Lease renewals, which the leader serves only after a ReadIndex round confirms its leadership.
//!
//! A deposed leader would otherwise acknowledge a renewal that its successor never sees, and the
//! lease would expire early (etcd#15247). A renewal therefore waits, together with the reads, for a
//! heartbeat round that started after it arrived. It then also waits for any checkpoint or
//! revocation of its lease that is in flight. The lessor makes all decisions about the lease
//! itself.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb as pb;

use super::Node;
use super::waiting::ReadPurpose;
use crate::boundary::Response;
use crate::error::RequestError;
use crate::lease::Renewal;
use crate::museum::{self, Bug};
use crate::types::{LeaseId, Term, Ticket, Time};

/// A lease renewal that awaits its reply.
#[derive(Debug)]
pub(super) struct PendingRenewal {
    lease: LeaseId,
    arrived_at: Time,
    /// The leader's term when the renewal arrived. The renewal can succeed only in that term.
    term: Term,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting in the read queue, under the same ticket, for a quorum to confirm leadership.
    Unconfirmed,
    /// Leadership was confirmed after the renewal arrived.
    Confirmed,
    /// Confirmed, and waiting for the proposal that clears the lease's checkpointed TTL.
    Clearing,
}

/// The pending lease renewals.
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

    /// Records that a quorum confirmed leadership after the renewal for `ticket` arrived.
    pub(super) fn confirm_renewal(&mut self, ticket: Ticket) {
        let renewal = self.renewals.get_mut(&ticket);
        renewal.expect("a confirmed renewal is pending").stage = Stage::Confirmed;
    }

    /// Attempts each confirmed renewal, and keeps those that must wait for a log entry. After a
    /// loss of leadership, fails all renewals with `NotLeader`.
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

    /// Proposes clearing the lease's checkpointed TTL, and keeps the renewal pending. This repeats
    /// if a newer checkpoint follows the proposal.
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

    /// Times out the confirmed renewals that arrived at or before `cutoff`. Unconfirmed ones time
    /// out with the reads.
    pub(super) fn expire_renewals(&mut self, cutoff: Time) {
        let expired = self.renewals.extract_if(.., |_, renewal| {
            renewal.stage != Stage::Unconfirmed && renewal.arrived_at <= cutoff
        });
        for (ticket, _) in expired.collect::<Vec<_>>() {
            self.reply(ticket, Err(RequestError::Timeout));
        }
    }
}
