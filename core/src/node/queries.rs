//! Questions that are answered from the state, once it is new enough: what is left of a lease, which leases there are,
//! whether a learner may be promoted.
//!
//! What was acknowledged anywhere before a question came must be in its answer. The state may lag behind that even on the
//! leader, whose own disk may be the last to have an entry that the others have committed. So questions wait among the
//! reads, under their tickets. Those about leases are answered by a leader that was confirmed after they came, so that
//! no client hears from a deposed leader how long a lease still lasts that its successor has ended.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb as pb;

use super::Node;
use super::waiting::ReadPurpose;
use crate::boundary::{MembersChange, Response};
use crate::error::RequestError;
use crate::types::{LeaseId, MemberId, Ticket};

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// What is left of a lease, with its keys if wanted.
    TimeToLive { id: LeaseId, keys: bool },
    /// All leases.
    Leases,
    /// Whether this learner can be promoted; if so, that is proposed.
    Promotion(MemberId),
}

/// Questions without an answer, each among the reads.
pub(super) type Queries = BTreeMap<Ticket, Query>;

impl Node {
    /// Takes a question.
    pub(super) fn on_query(&mut self, ticket: Ticket, query: Query) {
        match query {
            Query::TimeToLive { .. } if !self.consensus.is_leader() => {
                return self.reply(ticket, Err(RequestError::NotLeader));
            }
            Query::Promotion(_) if !self.consensus.is_leader() => {
                return self.reply(ticket, Err(RequestError::NotLeader));
            }
            // A deposed leader cannot promote a learner: no round is needed to know that it leads.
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

    /// The state is new enough for the question of this ticket.
    pub(super) fn on_query_ready(&mut self, ticket: Ticket) {
        let query = self.queries.remove(&ticket);
        self.serve_query(ticket, query.expect("it waits for its answer"));
    }

    /// While there is no leader that a member could ask, it lists the leases that it knows of, as etcd always does: an
    /// operator may want to see them then.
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
