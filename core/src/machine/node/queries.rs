//! Queries: requests that need this member's state to be up to date. They are lease TTL lookups,
//! lease listings and learner promotions.
//!
//! A query's response must reflect every write that was acknowledged before the query arrived. Even
//! the leader's state can lack such a write, because an entry can commit once a quorum of followers
//! has stored it, before it reaches the leader's own disk. Queries therefore wait in the same queue
//! as linearizable reads.
//!
//! Lease queries also need a ReadIndex round. Without that round, a deposed leader could report the
//! TTL of a lease that the new leader has revoked.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb as pb;

use super::context::Context;
use super::membership::Reconfiguration;
use super::reads::ReadPurpose;
use crate::primitives::error::RequestError;
use crate::primitives::types::{LeaseId, MemberId, Ticket};
use crate::protocol::interface::{MembersChange, Response};

/// A request that is served once this member has applied every entry that was committed when the
/// request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// Returns a lease's remaining TTL, and its keys if `keys` is set.
    TimeToLive { id: LeaseId, keys: bool },
    /// Lists all leases.
    Leases,
    /// Checks whether a learner can be promoted, and if so proposes the promotion.
    Promotion(MemberId),
}

/// The pending queries: lease TTL lookups, lease listings and learner promotions. Each query is
/// also in the queue of linearizable reads, under the same ticket (request ID). It waits there
/// until this member has applied the entries that were committed when the query arrived.
#[derive(Debug, Default)]
pub(super) struct Queries {
    pending: BTreeMap<Ticket, Query>,
}

impl Queries {
    /// Queues a query, or rejects it if it needs the leader and this member is not the leader.
    pub(super) fn on_request(&mut self, cx: &mut Context, ticket: Ticket, query: Query) {
        if query != Query::Leases && !cx.consensus.is_leader() {
            return cx.reply(ticket, Err(RequestError::NotLeader));
        }
        if let Query::Promotion(_) = query {
            // A learner promotion needs no ReadIndex round to confirm leadership. If this leader
            // has been deposed, it cannot commit the promotion anyway.
            let committed = cx.consensus.committed();
            cx.reads.await_applied(cx.now, ticket, committed);
        } else {
            cx.reads.enqueue(cx.now, ticket, ReadPurpose::Query);
        }
        let previous = self.pending.insert(ticket, query);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
    }

    /// Replies to the pending query with the request ID `ticket`. Call it once this member has
    /// applied every entry that was committed when the query arrived.
    pub(super) fn serve(&mut self, cx: &mut Context, ticket: Ticket, members: &Reconfiguration) {
        assert!(
            !cx.state.store.is_mid_transaction(),
            "a query must not see a partly applied request"
        );
        match self.pending.remove(&ticket).expect("the query is pending") {
            Query::TimeToLive { id, keys } => {
                let ttl = cx.state.lessor.time_to_live(cx.now, id, keys);
                cx.reply(ticket, ttl.map(Response::LeaseTimeToLive));
            }
            Query::Leases => list_leases(cx, ticket),
            Query::Promotion(id) => members.on_request(cx, ticket, &MembersChange::Promote(id)),
        }
    }

    pub(super) fn on_read_timeout(&mut self, cx: &mut Context, ticket: Ticket) {
        self.pending.remove(&ticket);
        cx.reply(ticket, Err(RequestError::Timeout));
    }

    /// Serves the pending `LeaseLeases` requests from local state while there is no leader, so that
    /// an operator can still list the leases. etcd always serves this request locally.
    pub(super) fn list_leases_without_leader(&mut self, cx: &mut Context) {
        if self.pending.is_empty() || cx.consensus.leader().is_some() {
            return;
        }
        let lists = self.pending.extract_if(.., |_, it| *it == Query::Leases);
        let lists: BTreeSet<_> = lists.map(|(ticket, _)| ticket).collect();
        cx.reads.remove(&lists);
        for ticket in lists {
            list_leases(cx, ticket);
        }
    }

    /// Returns the requests that wait here for their reply.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.pending.keys().copied()
    }

    pub(super) fn check(&self, cx: &Context) {
        assert!(
            self.tickets().eq(cx.reads.tickets(ReadPurpose::Query)),
            "query_has_its_read"
        );
    }
}

fn list_leases(cx: &mut Context, ticket: Ticket) {
    let leases = cx.state.lessor.leases().into_iter();
    let listed = pb::LeaseLeasesResponse {
        header: None,
        leases: leases.map(|id| pb::LeaseStatus { id: id.0 }).collect(),
    };
    cx.reply(ticket, Ok(Response::LeaseLeases(listed)));
}
