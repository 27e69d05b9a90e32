//! The leader's lease duties: it proposes the revocation of expired leases and serves renewals.
//!
//! Like a linearizable read, a renewal waits for a ReadIndex round that started after the renewal
//! arrived. This confirms that the member is still the leader. Otherwise a deposed leader could
//! acknowledge a renewal that its successor never sees, and the lease would expire early
//! (etcd#15247).
//!
//! A renewal does not wait for the apply backlog, unless an entry there may grant or revoke its
//! lease. Another member may already have applied and acknowledged that entry.
//!
//! A renewal also waits for any in-flight proposal that revokes the lease or checkpoints its
//! remaining TTL. All decisions about the lease itself are made by the `Lessor`, not by this
//! module.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;

use super::backlog::Backlog;
use super::context::Context;
use super::reads::ReadPurpose;
use crate::bugs::failpoint;
use crate::primitives::error::RequestError;
use crate::primitives::sizes::Size;
use crate::primitives::types::{Index, LeaseId, Term, Ticket, Time};
use crate::protocol::interface::Response;
use crate::store::lease::Renewal;

/// The maximum number of lease revocations that one call to `Node::flush` proposes. The
/// lessor also limits the rate of revocations.
const REVOKES_PER_FLUSH: Size = Size::new("leases revokes per flush", 500);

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
    /// Limits the wait that follows the quorum's confirmation.
    wait_max: Option<Duration>,
    /// When that limit is reached.
    gives_up_at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The renewal is waiting for a quorum to confirm that this member is still the leader. To get
    /// that confirmation, the renewal is also queued as a linearizable read, under the same request
    /// ID.
    Unconfirmed,
    /// After the lease renewal arrived, a quorum confirmed that this member is still the leader.
    /// The renewal must reflect the entries up to this read index.
    Confirmed(Index),
    /// Leadership was confirmed, but the renewal must still wait. An earlier lease checkpoint saved
    /// a remaining TTL that is shorter than the lease's full TTL. The leader has proposed to clear
    /// the saved value, and the renewal waits until that proposal is applied.
    Clearing,
}

impl Leases {
    /// Starts the lease expiration timers when a new leader applies its no-op entry, which is the
    /// first empty entry of its term. By then, the leader has applied all entries from earlier
    /// terms.
    ///
    /// More empty entries can follow in the same term, because raft-rs turns each rejected conf
    /// change into an empty entry. This function ignores them, because restarting the timers would
    /// revive expired leases.
    pub(super) fn on_empty_entry(&mut self, cx: &mut Context, term: Term) {
        let is_leader = cx.consensus.is_leader() && cx.consensus.term() == term;
        if is_leader && self.promoted_term != Some(term) {
            self.promoted_term = Some(term);
            let extension = cx.config.election_timeout();
            cx.state.lessor.promote(cx.now, extension);
        }
    }

    /// If this member has lost leadership, stops expiring leases. Also drops the revocations of
    /// expired leases that this member has queued but not yet proposed.
    pub(super) fn demote_if_deposed(&mut self, cx: &mut Context) {
        if !cx.consensus.is_leader() && cx.state.lessor.is_leader() {
            cx.proposals.drop_internal();
            failpoint!(RevocationPassedOn => Self::propose_expirations(cx));
            cx.state.lessor.demote();
            self.promoted_term = None;
        }
    }

    /// Stops the leases' clocks while a hung disk keeps this leader from applying entries. Renewals
    /// wait for those entries, but the followers' disks would still commit a revocation.
    pub(super) fn on_tick(cx: &mut Context) {
        if cx.consensus.is_disk_hung() && cx.consensus.has_withheld_entries() {
            cx.state.lessor.prolong(cx.config.tick);
        }
    }

    /// Returns when a revocation or a lease checkpoint is next due. CORRUPT rejects revocations, so
    /// they wait for the alarm's end instead of a retry timer.
    pub(super) fn deadline(cx: &Context) -> Time {
        if cx.state.has_alarm(pb::AlarmType::Corrupt) {
            return Time::NEVER;
        }
        cx.state.lessor.deadline()
    }

    /// Proposes the revocation of each expired lease. Also proposes the lease checkpoints that are
    /// due, which record remaining TTLs in the Raft log. Leases change only when these proposals
    /// are applied.
    pub(super) fn propose_expirations(cx: &mut Context) {
        if cx.now < Self::deadline(cx) {
            return;
        }
        for id in cx.state.lessor.expired(cx.now, REVOKES_PER_FLUSH.get()) {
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

    pub(super) fn on_renew(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        lease: LeaseId,
        wait_max: Option<Duration>,
    ) {
        if !cx.state.lessor.is_leader() {
            return cx.reply(ticket, Err(RequestError::NotLeader));
        }
        let renewal = PendingRenewal {
            lease,
            arrived_at: cx.now,
            term: cx.consensus.term(),
            stage: Stage::Unconfirmed,
            wait_max,
            gives_up_at: Time::NEVER,
        };
        let previous = self.renewals.insert(ticket, renewal);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
        // Recent contact with a quorum is no proof: the clock stops while a machine is suspended.
        failpoint!(RenewalUnconfirmed => return self.on_read_confirmed(cx.now, ticket, cx.consensus.committed()));
        cx.reads.enqueue(cx.now, ticket, ReadPurpose::Renewal);
    }

    /// Records that a quorum confirmed leadership after the renewal for `ticket` arrived.
    pub(super) fn on_read_confirmed(&mut self, now: Time, ticket: Ticket, index: Index) {
        let renewal = self.renewals.get_mut(&ticket);
        let renewal = renewal.expect("a confirmed renewal is pending");
        renewal.stage = Stage::Confirmed(index);
        renewal.gives_up_at = renewal.wait_max.map_or(Time::NEVER, |it| now.after(it));
    }

    /// Tries to complete the pending lease renewals. A renewal is tried only after a quorum has
    /// confirmed that this member is still the leader. If this member has lost leadership, all
    /// renewals fail with `NotLeader`.
    ///
    /// A renewal that is tried still stays pending in two cases:
    ///
    /// - The lease has expired, but has not been revoked yet.
    /// - A remaining TTL was persisted for the lease, and must be cleared first.
    pub(super) fn retry_renewals(&mut self, cx: &mut Context, backlog: &Backlog) {
        let (is_leader, term) = (cx.state.lessor.is_leader(), cx.consensus.term());
        let ready = self.renewals.extract_if(.., |_, renewal| {
            let (lease, applied) = (renewal.lease, cx.state.index);
            let is_ready = match renewal.stage {
                Stage::Unconfirmed => false,
                Stage::Confirmed(index) => {
                    index <= applied
                        || cx.state.lessor.contains(lease) && backlog.spares(lease, applied, index)
                }
                Stage::Clearing => true,
            };
            is_ready || !is_leader || renewal.term != term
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

    /// Times out the lease renewals that arrived at or before `cutoff`, or have reached their own
    /// limit. Skips renewals that still wait for a quorum to confirm leadership. Those are also
    /// queued as linearizable reads, and time out through that queue.
    ///
    /// `cutoff` is `None` while less than one request timeout has passed on the clock.
    pub(super) fn expire_renewals(&mut self, cx: &mut Context, cutoff: Option<Time>) {
        let now = cx.now;
        let expired = self.renewals.extract_if(.., |_, renewal| {
            let is_overdue = Some(renewal.arrived_at) <= cutoff || renewal.gives_up_at <= now;
            renewal.stage != Stage::Unconfirmed && is_overdue
        });
        for (ticket, _) in expired {
            cx.reply(ticket, Err(RequestError::Timeout));
        }
    }

    pub(super) fn check(&self, cx: &Context, has_leader: bool) {
        if cx.state.lessor.is_leader() {
            // The lessor (the lease manager) may act as leader only if the last
            // `Node::flush` saw a leader. Asserting that Raft is still leader would be too
            // strict: after Raft steps down, the lessor keeps the leader role until the next
            // `Node::flush`.
            assert!(has_leader, "only_the_leader_expires_leases");
            assert!(
                self.promoted_term.is_some(),
                "lessor_promoted_once_per_term"
            );
        }
    }

    pub(super) fn check_flushed(&self, cx: &Context, is_overdue: impl Fn(Time) -> bool) {
        let (is_promoted, term) = (cx.state.lessor.is_leader(), cx.consensus.term());
        if !cx.consensus.is_leader() {
            assert!(!is_promoted, "only_the_leader_expires_leases");
        } else if cx.state.term == term {
            assert!(
                is_promoted && self.promoted_term == Some(term),
                "established_leader_expires_leases"
            );
        }
        for renewal in self.renewals.values() {
            assert!(
                is_promoted && renewal.term == term,
                "renewal_ends_with_its_term"
            );
            assert!(!is_overdue(renewal.arrived_at), "renewals_expire");
        }
        let unconfirmed = self
            .renewals
            .iter()
            .filter(|it| it.1.stage == Stage::Unconfirmed);
        assert!(
            unconfirmed
                .map(|it| *it.0)
                .eq(cx.reads.tickets(ReadPurpose::Renewal)),
            "unconfirmed_renewal_has_its_read"
        );
    }

    /// Returns the requests that wait here for their reply.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.renewals.keys().copied()
    }
}

fn propose_checkpoints(cx: &mut Context, checkpoints: Vec<pb::LeaseCheckpoint>) {
    let checkpoint = pb::LeaseCheckpointRequest { checkpoints };
    cx.propose_internal(|request| request.lease_checkpoint = Some(checkpoint));
}
