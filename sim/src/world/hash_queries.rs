//! Simulates the peer `HashKV` requests of the periodic and initial corruption checks.
//!
//! As in the server, each request is a separate call outside the Raft message stream. The request
//! or its response can be lost or delayed by a link fault, and the whole query has a timeout. Each
//! member hashes the data that it holds when it serves the request.
//!
//! ```text
//!   own hash (if needed) ─► requests ─► peers hash ─► all respond, or timeout ─► compare
//! ```

use std::collections::BTreeSet;

use quorate_core::boundary::{GatheredHashes, Input};
use quorate_core::corruption::{MemberHash, PeerHash, PeerHashError, compare_at_start};
use quorate_core::error::RequestError;
use quorate_core::mvcc::View;
use quorate_core::types::{MemberId, Revision};

use super::lifecycle::StartupState;
use super::{Event, ProcessEvent, World, name};
use crate::check::{Violation, show};
use crate::trace::line;

/// The typical time to compute a hash.
const HASH_NS: u64 = 200_000;

/// A member's pending query for its peers' hashes.
pub(super) struct HashQuery {
    requester: MemberId,
    incarnation: u64,
    /// The node's ID for this query, or `None` for the initial check, which runs before the node
    /// exists.
    node_query_id: Option<u64>,
    /// The requester's own hash, once computed.
    own: Option<Result<MemberHash, RequestError>>,
    /// The revision that the peers must hash, or `None` until the requester's own hash determines
    /// it.
    revision: Option<Revision>,
    /// The peers that have not responded yet.
    pending: BTreeSet<MemberId>,
    /// The responses received so far.
    peers: Vec<PeerHash>,
}

/// One step of a hash query. The first field is the query's key in `World::hash_queries`.
#[derive(Clone, Debug)]
pub(super) enum HashQueryStep {
    /// The requester sends the query to its peers.
    Send(u64),
    /// The request arrives at a peer.
    Arrive(u64, MemberId),
    /// The peer computes its hash.
    ComputeHash(u64, MemberId),
    /// The peer's response arrives at the requester.
    Respond(u64, MemberId, Result<MemberHash, PeerHashError>),
    /// The requester stops waiting for responses.
    TimeOut(u64),
}

impl World {
    /// Starts the hash query that a node requested with `Output::GatherHashes`.
    pub(super) fn gather_hashes(
        &mut self,
        requester: MemberId,
        number: u64,
        revision: Option<Revision>,
        peers: Vec<MemberId>,
    ) -> Result<(), Violation> {
        if revision.is_none() && !peers.is_empty() {
            let process = self.machines[&requester].process.as_ref();
            let leads = process.expect("the member is running").was_leader
                || self.raft.position(requester).leads;
            self.facts.expect("corruption.asked", leads, || {
                format!(
                    "{} started the full corruption check, but it is not the leader",
                    show::member(requester)
                )
            })?;
            self.awaits_corruption_check = false;
        }
        let query_id = self.register_hash_query(HashQuery {
            requester,
            incarnation: self.machines[&requester].incarnation,
            node_query_id: Some(number),
            own: None,
            revision,
            pending: peers.into_iter().collect(),
            peers: Vec::new(),
        });
        let after_ns = self.hash_query_stream.with_tail(HASH_NS);
        let step = Box::new(HashQueryStep::Send(query_id));
        self.schedule_in_process(
            self.now_ns + after_ns,
            requester,
            ProcessEvent::HashQuery(step),
        );
        Ok(())
    }

    /// Starts the initial corruption check, in which a restarting member compares its hash with its
    /// peers' hashes before it joins Raft.
    pub(super) fn start_initial_corruption_check(
        &mut self,
        requester: MemberId,
        startup: Box<StartupState>,
    ) {
        let view = startup.recovered.view();
        let own = hash(&view, Revision(0)).expect("the current revision can be hashed");
        self.trace_hash(requester, own);
        let others = startup.recovered.members().into_iter();
        let others = others.map(|member| member.id).filter(|id| *id != requester);
        let query_id = self.register_hash_query(HashQuery {
            requester,
            incarnation: self.machines[&requester].incarnation,
            node_query_id: None,
            own: Some(Ok(own)),
            revision: Some(own.hash.hash_revision),
            pending: others.collect(),
            peers: Vec::new(),
        });
        self.machines
            .get_mut(&requester)
            .expect("the member has a machine")
            .startup = Some(startup);
        let send = Event::HashQuery(Box::new(HashQueryStep::Send(query_id)));
        self.schedule(self.now_ns, send);
    }

    fn register_hash_query(&mut self, query: HashQuery) -> u64 {
        self.hash_query_count += 1;
        let number = self.hash_query_count;
        self.count("hashes asked for");
        self.hash_queries.insert(number, query);
        let timeout_ns = self.options.request_timeout.as_nanos() as u64;
        let timeout = Event::HashQuery(Box::new(HashQueryStep::TimeOut(number)));
        self.schedule(self.now_ns + timeout_ns, timeout);
        number
    }

    /// Executes one step of a hash query.
    pub(super) fn advance_hash_query(&mut self, step: HashQueryStep) -> Result<(), Violation> {
        match step {
            HashQueryStep::Send(query_id) => self.send_hash_query(query_id),
            HashQueryStep::Arrive(query_id, member) => self.on_hash_query_arrival(query_id, member),
            HashQueryStep::ComputeHash(query_id, member) => self.serve_hash_query(query_id, member),
            HashQueryStep::Respond(query_id, member, response) => {
                if let Some(query) = self.hash_queries.get_mut(&query_id)
                    && query.pending.remove(&member)
                {
                    query.peers.push(PeerHash {
                        member,
                        answer: response,
                    });
                    if query.pending.is_empty() {
                        return self.finish_hash_query(query_id);
                    }
                }
                Ok(())
            }
            HashQueryStep::TimeOut(query_id) => self.finish_hash_query(query_id),
        }
    }

    fn send_hash_query(&mut self, query_id: u64) -> Result<(), Violation> {
        let Some(query) = self.hash_queries.get(&query_id) else {
            return Ok(());
        };
        let requester = query.requester;
        if query.own.is_none() && query.revision.is_none() {
            let process = self.machines[&requester].process.as_ref();
            let view = process.expect("the member is running").node.view();
            let own = hash(&view, Revision(0));
            if let Ok(own) = own {
                self.trace_hash(requester, own);
                self.check_hash(requester, own)?;
            }
            let query = self
                .hash_queries
                .get_mut(&query_id)
                .expect("the query is pending");
            query.revision = own.as_ref().ok().map(|own| own.hash.hash_revision);
            query.own = Some(own);
        }
        let query = &self.hash_queries[&query_id];
        if query.pending.is_empty() || query.revision.is_none() {
            return self.finish_hash_query(query_id);
        }
        for member in query.pending.clone() {
            let arrives = Event::HashQuery(Box::new(HashQueryStep::Arrive(query_id, member)));
            self.send_over_link(requester, member, arrives);
        }
        Ok(())
    }

    /// Schedules `arrival` after the link's latency, unless the link is cut or drops the message.
    fn send_over_link(&mut self, from: MemberId, to: MemberId, arrival: Event) {
        let link = self.network.link_status(from, to);
        let is_lost = self.hash_query_stream.chance(link.loss_ppm);
        if link.is_cut || is_lost {
            self.count("hash lost");
            return;
        }
        let after_ns = self.hash_query_stream.with_tail(link.delay_ns);
        self.schedule(self.now_ns + after_ns, arrival);
    }

    fn on_hash_query_arrival(&mut self, query_id: u64, member: MemberId) -> Result<(), Violation> {
        let Some(query) = self.hash_queries.get(&query_id) else {
            return Ok(());
        };
        if self.network.link_status(query.requester, member).is_cut {
            self.count("hash lost");
            return Ok(());
        }
        if self.machines[&member].process.is_none() {
            let refused = PeerHashError::NoAnswer("connection refused".to_owned());
            return self.advance_hash_query(HashQueryStep::Respond(query_id, member, Err(refused)));
        }
        let after_ns = self.hash_query_stream.with_tail(HASH_NS);
        let step = Box::new(HashQueryStep::ComputeHash(query_id, member));
        self.schedule_in_process(
            self.now_ns + after_ns,
            member,
            ProcessEvent::HashQuery(step),
        );
        Ok(())
    }

    fn serve_hash_query(&mut self, query_id: u64, member: MemberId) -> Result<(), Violation> {
        let Some(query) = self.hash_queries.get(&query_id) else {
            return Ok(());
        };
        let (requester, revision) = (
            query.requester,
            query.revision.expect("a sent query has a revision"),
        );
        let process = self.machines[&member].process.as_ref();
        let view = process.expect("the member is running").node.view();
        let response = hash(&view, revision).map_err(|error| match error {
            RequestError::Compacted => PeerHashError::Compacted,
            _ => PeerHashError::FutureRevision,
        });
        if let Ok(hashed) = response {
            self.count("hash given");
            self.trace_hash(member, hashed);
            self.check_hash(member, hashed)?;
        }
        let respond = HashQueryStep::Respond(query_id, member, response);
        // During the initial check the requester has no process yet, so the response bypasses the
        // process's pause handling.
        let incarnation = self.machines[&requester].incarnation;
        let arrival = match self.machines[&requester].process {
            Some(_) => Event::Process {
                member: requester,
                incarnation,
                event: ProcessEvent::HashQuery(Box::new(respond)),
            },
            None => Event::HashQuery(Box::new(respond)),
        };
        self.send_over_link(member, requester, arrival);
        Ok(())
    }

    /// Checks that a member's hash equals the hashes that other members computed for the same
    /// revisions.
    fn check_hash(&mut self, member: MemberId, hashed: MemberHash) -> Result<(), Violation> {
        let hash = hashed.hash;
        let has_stable_hash = !self.ledger.model().is_empty_at(hash.hash_revision.0);
        if self.corruption.is_altered(member) || !has_stable_hash {
            return Ok(()); // With no rows left, etcd's hash depends on timing (core/src/mvcc/hash.rs).
        }
        self.hashes.record(&mut self.facts, member, hash)
    }

    fn trace_hash(&mut self, member: MemberId, hashed: MemberHash) {
        let words = [13, member.0, u64::from(hashed.hash.hash)];
        self.trace.event(self.now_ns, &words, &[], || {
            line(
                &name(member),
                "hashes for comparison",
                show::hash(hashed.hash),
            )
        });
    }

    /// Completes a query after the last response or the timeout, and passes the hashes to the
    /// requester.
    fn finish_hash_query(&mut self, query_id: u64) -> Result<(), Violation> {
        let Some(mut query) = self.hash_queries.remove(&query_id) else {
            return Ok(());
        };
        let requester = query.requester;
        if self.machines[&requester].incarnation != query.incarnation {
            return Ok(());
        }
        let pending = std::mem::take(&mut query.pending);
        query
            .peers
            .extend(pending.into_iter().map(|member| PeerHash {
                member,
                answer: Err(PeerHashError::NoAnswer(
                    "context deadline exceeded".to_owned(),
                )),
            }));
        query.peers.sort_unstable_by_key(|peer| peer.member);
        let HashQuery { own, peers, .. } = query;
        let Some(number) = query.node_query_id else {
            return self.finish_initial_corruption_check(requester, own, &peers);
        };
        let gathered = GatheredHashes { number, own, peers };
        self.push_input(requester, Input::HashesGathered(gathered));
        Ok(())
    }

    /// Completes the initial corruption check. The member starts if no peer's hash differs, and
    /// otherwise exits and retries later.
    fn finish_initial_corruption_check(
        &mut self,
        member: MemberId,
        own: Option<Result<MemberHash, RequestError>>,
        peers: &[PeerHash],
    ) -> Result<(), Violation> {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let Some(startup) = machine.startup.take() else {
            return Ok(());
        };
        let own = own
            .expect("the initial check computes its own hash first")
            .expect("the current revision can be hashed");
        let findings = compare_at_start(own.hash, peers);
        self.count("compared before the start");
        self.check_corruption_findings(member, &findings)?;
        let is_damaged = findings.iter().any(|finding| finding.kind.is_corruption());
        self.check_initial_hash_verdict(member, (own, peers), !is_damaged)?;
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        machine.failed_initial_check = is_damaged;
        if is_damaged {
            self.count("start refused: other data");
            self.trace_member_event("does not start: it holds other data", member, 0);
            self.abort_startup(member);
            return Ok(());
        }
        self.start(member, *startup)
    }
}

fn hash(view: &View, revision: Revision) -> Result<MemberHash, RequestError> {
    let newest = view.revision();
    let hash = view.hash_kv(revision)?;
    let newest = newest.max(hash.hash_revision);
    Ok(MemberHash { hash, newest })
}
