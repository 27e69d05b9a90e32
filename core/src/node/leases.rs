//! The leader's lease duties: it proposes the revocation of expired leases and serves renewals.
//!
//! A renewal is served only after a ReadIndex round confirms leadership. A deposed leader would
//! otherwise acknowledge a renewal that its successor never sees, and the lease would expire early
//! (etcd#15247). Like a linearizable read, a renewal therefore waits for a heartbeat round that
//! started after the renewal arrived.
//!
//! If a revocation or a lease checkpoint (a replicated remaining TTL) is in flight for the same
//! lease, the renewal then waits for that proposal too. The lessor, not this module, makes all
//! decisions about the lease itself.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb as pb;

use super::context::Context;
use super::reads::ReadPurpose;
use crate::boundary::Response;
use crate::error::RequestError;
use crate::lease::Renewal;
use crate::museum::failpoint;
use crate::types::{LeaseId, Term, Ticket, Time};

/// The maximum number of lease revocations that one call to `Node::flush` proposes. The lessor also
/// limits the rate of revocations.
const REVOKES_PER_FLUSH: usize = 500;

/// Starts lease expiry when this member becomes leader, and stops it when the member steps down.
/// Also holds the pending lease renewals.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The term in which this member, as leader, started expiring leases.
    promoted_term: Option<Term>,
    renewals: BTreeMap<Ticket, PendingRenewal>,
}

/// A lease renewal that awaits its reply.
#[derive(Debug)]
struct PendingRenewal {
    lease: LeaseId,
    arrived_at: Time,
    /// The leader's term when the renewal arrived. The renewal can succeed only in that term.
    term: Term,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The renewal is waiting for a quorum to confirm that this member is still the leader. To get
    /// that confirmation, the renewal is also queued as a linearizable read, under the same request
    /// ID.
    Unconfirmed,
    /// Leadership was confirmed after the renewal arrived.
    Confirmed,
    /// Leadership was confirmed, but an earlier lease checkpoint has replicated a remaining TTL
    /// that is shorter than the lease's full TTL. The leader has proposed to clear that remaining
    /// TTL, and the renewal waits for the proposal.
    Clearing,
}

impl Leases {
    /// Starts lease expiration when a new leader applies the first empty entry of its term. That
    /// entry is the leader's no-op, so all entries from earlier terms have been applied by then.
    ///
    /// The same term can contain more empty entries, because raft-rs replaces each conf change that
    /// it rejects with one. This function ignores those entries, because restarting the lease
    /// timers would revive expired leases.
    pub(super) fn on_empty_entry(&mut self, cx: &mut Context, term: Term) {
        let is_leader = cx.consensus.is_leader() && cx.consensus.term() == term;
        if is_leader && self.promoted_term != Some(term) {
            self.promoted_term = Some(term);
            let extension = cx.config.election_timeout();
            cx.state.lessor.promote(cx.now, extension);
        }
    }

    /// Stops lease expiration after a step-down, and drops the revocations that are still queued.
    pub(super) fn demote_if_deposed(&mut self, cx: &mut Context) {
        if !cx.consensus.is_leader() && cx.state.lessor.is_leader() {
            cx.proposals.drop_internal();
            failpoint!(RevocationPassedOn => Self::propose_expirations(cx));
            cx.state.lessor.demote();
            self.promoted_term = None;
        }
    }

    /// Proposes revocations of expired leases, and any lease checkpoints (replicated remaining
    /// TTLs) that are due. The proposals take effect only when applied.
    pub(super) fn propose_expirations(cx: &mut Context) {
        if cx.now < cx.state.lessor.deadline() {
            return;
        }
        for id in cx.state.lessor.expired(cx.now, REVOKES_PER_FLUSH) {
            cx.metrics.counts.leases_expired += 1;
            let revoke = pb::LeaseRevokeRequest { id: id.0 };
            cx.propose_internal(|request| request.lease_revoke = Some(revoke));
        }
        loop {
            let checkpoints = cx.state.lessor.due_checkpoints(cx.now);
            if checkpoints.is_empty() {
                break;
            }
            propose_checkpoints(cx, checkpoints);
        }
    }

    pub(super) fn on_renew(&mut self, cx: &mut Context, ticket: Ticket, lease: LeaseId) {
        if !cx.state.lessor.is_leader() {
            return cx.reply(ticket, Err(RequestError::NotLeader));
        }
        let renewal = PendingRenewal {
            lease,
            arrived_at: cx.now,
            term: cx.consensus.term(),
            stage: Stage::Unconfirmed,
        };
        let previous = self.renewals.insert(ticket, renewal);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
        cx.reads.enqueue(cx.now, ticket, ReadPurpose::Renewal);
    }

    /// Records that a quorum confirmed leadership after the renewal for `ticket` arrived.
    pub(super) fn on_read_confirmed(&mut self, ticket: Ticket) {
        let renewal = self.renewals.get_mut(&ticket);
        renewal.expect("a confirmed renewal is pending").stage = Stage::Confirmed;
    }

    /// Attempts each pending lease renewal for which a quorum has confirmed that this member is the
    /// leader. A renewal stays pending in two cases: the lease has expired but is not revoked yet,
    /// or the lease's persisted remaining TTL must be cleared first. If this member has lost
    /// leadership, all renewals fail with `NotLeader`.
    pub(super) fn retry_renewals(&mut self, cx: &mut Context) {
        let (is_leader, term) = (cx.state.lessor.is_leader(), cx.consensus.term());
        let ready = self.renewals.extract_if(.., |_, renewal| {
            renewal.stage != Stage::Unconfirmed || !is_leader || renewal.term != term
        });
        let mut unconfirmed = BTreeSet::new();
        for (ticket, mut renewal) in ready.collect::<Vec<_>>() {
            if !is_leader || renewal.term != term {
                if renewal.stage == Stage::Unconfirmed {
                    unconfirmed.insert(ticket);
                }
                cx.reply(ticket, Err(RequestError::NotLeader));
                continue;
            }
            if renewal.stage == Stage::Clearing && cx.state.lessor.is_clearing(renewal.lease) {
                self.renewals.insert(ticket, renewal);
                continue;
            }
            match cx.state.lessor.renew(cx.now, renewal.lease) {
                Renewal::Renewed(ttl) => {
                    cx.metrics.counts.leases_renewed += 1;
                    cx.reply(ticket, Ok(Response::LeaseRenewed { ttl }));
                }
                Renewal::Unknown => {
                    let ttl = 0;
                    failpoint!(EndedLeaseRenewed => let ttl = 1);
                    cx.reply(ticket, Ok(Response::LeaseRenewed { ttl }));
                }
                Renewal::NotLeader => cx.reply(ticket, Err(RequestError::NotLeader)),
                Renewal::Expired => {
                    self.renewals.insert(ticket, renewal);
                }
                Renewal::ClearFirst(checkpoint) => {
                    // Propose a lease checkpoint that clears the lease's persisted remaining TTL,
                    // and retry the renewal afterward. If another lease checkpoint persists a TTL
                    // in the meantime, the retry reaches this branch again.
                    propose_checkpoints(cx, vec![checkpoint]);
                    renewal.stage = Stage::Clearing;
                    self.renewals.insert(ticket, renewal);
                }
            }
        }
        cx.reads.remove(&unconfirmed);
    }

    pub(super) fn on_read_timeout(&mut self, cx: &mut Context, ticket: Ticket) {
        self.renewals.remove(&ticket);
        cx.reply(ticket, Err(RequestError::Timeout));
    }

    /// Fails lease renewals with a timeout if they arrived at or before `cutoff`. Skips the
    /// renewals that are still waiting for a quorum to confirm leadership, because those are also
    /// in the read queue, which times them out.
    pub(super) fn expire_renewals(&mut self, cx: &mut Context, cutoff: Time) {
        let expired = self.renewals.extract_if(.., |_, renewal| {
            renewal.stage != Stage::Unconfirmed && renewal.arrived_at <= cutoff
        });
        for (ticket, _) in expired {
            cx.reply(ticket, Err(RequestError::Timeout));
        }
    }

    pub(super) fn check(&self, cx: &Context, has_leader: bool) {
        if cx.state.lessor.is_leader() {
            // If the lessor is in the leader role, the last `Node::flush` must have seen a leader.
            // Raft's own `is_leader` cannot be asserted here: after Raft steps down, the lessor
            // keeps the leader role until the next `Node::flush`.
            assert!(has_leader, "only_the_leader_expires_leases");
            assert!(
                self.promoted_term.is_some(),
                "lessor_promoted_once_per_term"
            );
        }
    }
}

fn propose_checkpoints(cx: &mut Context, checkpoints: Vec<pb::LeaseCheckpoint>) {
    let checkpoint = pb::LeaseCheckpointRequest { checkpoints };
    cx.propose_internal(|request| request.lease_checkpoint = Some(checkpoint));
}
