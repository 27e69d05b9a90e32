//! Linearizable queries of the node's state: lease TTL, the lease list and learner promotion.
//!
//! A response must reflect every write acknowledged before the query arrived. Even the leader's
//! state can lag, because its followers may commit an entry before its own disk has it. Queries
//! therefore wait in the read queue under their tickets. Lease queries also need a ReadIndex round,
//! so that a deposed leader never reports the TTL of a lease that its successor has revoked.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb as pb;

use super::Node;
use super::waiting::ReadPurpose;
use crate::boundary::{MembersChange, Response};
use crate::error::RequestError;
use crate::types::{LeaseId, MemberId, Ticket};

/// A request that is served from the applied state once that has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// Returns a lease's remaining TTL, and its keys if `keys` is set.
    TimeToLive { id: LeaseId, keys: bool },
    /// Lists all leases.
    Leases,
    /// Checks whether a learner can be promoted, and if so proposes the promotion.
    Promotion(MemberId),
}

/// The pending queries. Each also has an entry in the read queue.
pub(super) type Queries = BTreeMap<Ticket, Query>;

impl Node {
    /// Queues a query, or rejects it if it needs the leader and this member is not the leader.
    pub(super) fn on_query(&mut self, ticket: Ticket, query: Query) {
        match query {
            Query::TimeToLive { .. } if !self.consensus.is_leader() => {
                return self.reply(ticket, Err(RequestError::NotLeader));
            }
            Query::Promotion(_) if !self.consensus.is_leader() => {
                return self.reply(ticket, Err(RequestError::NotLeader));
            }
            // No ReadIndex round is needed, because a deposed leader cannot commit the promotion.
            Query::Promotion(_) => {
                let committed = self.consensus.committed();
                self.reads
                    .await_applied(self.now, ticket, ReadPurpose::Query, committed);
            }
            Query::TimeToLive { .. } | Query::Leases => {
                self.reads.enqueue(self.now, ticket, ReadPurpose::Query);
            }
        }
        let previous = self.queries.insert(ticket, query);
        assert!(previous.is_none(), "ticket {} is used twice", ticket.0);
    }

    /// Serves the query for `ticket`, for which the applied state has caught up.
    pub(super) fn on_query_ready(&mut self, ticket: Ticket) {
        let query = self.queries.remove(&ticket);
        self.serve_query(ticket, query.expect("a released query is pending"));
    }

    /// Serves lease listings from local state while there is no leader, so that an operator can
    /// still see them. etcd always serves them locally.
    pub(super) fn list_leases_without_leader(&mut self) {
        if self.queries.is_empty() || self.consensus.leader().is_some() {
            return;
        }
        let lists = self
            .queries
            .extract_if(.., |_, query| *query == Query::Leases);
        let lists: BTreeSet<_> = lists.map(|(ticket, _)| ticket).collect();
        self.reads.remove(&lists);
        for ticket in lists {
            self.serve_query(ticket, Query::Leases);
        }
    }

    fn serve_query(&mut self, ticket: Ticket, query: Query) {
        match query {
            Query::TimeToLive { id, keys } => {
                let ttl = self.state.lessor.time_to_live(self.now, id, keys);
                self.reply(ticket, ttl.map(Response::LeaseTimeToLive));
            }
            Query::Leases => {
                let leases = self.state.lessor.leases().into_iter();
                let listed = pb::LeaseLeasesResponse {
                    header: None,
                    leases: leases.map(|id| pb::LeaseStatus { id: id.0 }).collect(),
                };
                self.reply(ticket, Ok(Response::LeaseLeases(listed)));
            }
            Query::Promotion(learner) => {
                self.on_membership_change(ticket, &MembersChange::Promote(learner));
            }
        }
    }
}
