//! Simulates the `HashKV` requests that a member sends to its peers to check for corruption, both
//! at startup and periodically.
//!
//! A *query* is one such check: the member sends a request to every peer, and compares the hashes
//! once all have responded or the query has timed out.
//!
//! As in the server, these requests travel outside the Raft message stream. A link fault can drop
//! or delay a request or its response. Each peer hashes the data that it holds when it serves the
//! request.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::decisions::corruption::{
    MemberHash, PeerHash, PeerHashError, compare_at_start, find_divergence,
};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::protocol::interface::{GatheredHashes, Input};
use quorate_core::store::mvcc::View;

use crate::engine::check::outcome::Checked;
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::machine::StartupState;
use crate::engine::world::event::{Event, ProcessEvent};
use crate::engine::world::trace_event::MemberEvent;
use crate::engine::world::{Command, Commands, Context};
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::record::notes::Note;

/// The typical simulated time that a member takes to hash its key-value data, in nanoseconds.
const HASH_NS: u64 = 200_000;

/// The pending hash queries of all members.
pub(crate) struct HashQueries {
    pending: BTreeMap<u64, HashQuery>,
    /// The ID of the latest query. IDs are the keys of `pending`.
    last_id: u64,
    /// The random stream that decides how long a member takes to compute a hash, and whether each
    /// request or response is delayed or lost.
    stream: Stream,
}

/// A member's pending query for its peers' hashes.
struct HashQuery {
    requester: MemberId,
    incarnation: u64,
    /// The ID that the requester's node gave this query. It is `None` for the corruption check at
    /// startup, which runs before the node exists.
    node_query_id: Option<u64>,
    /// The requester's own hash, once computed.
    own_hash: Option<Result<MemberHash, RequestError>>,
    /// The revision that the peers must hash, or `None` until the requester's own hash determines
    /// it.
    revision: Option<Revision>,
    /// The peers that have not responded yet.
    pending: BTreeSet<MemberId>,
    /// The responses received so far.
    peers: Vec<PeerHash>,
}

/// One step of a query in which a member fetches its peers' hashes. In every variant, the first
/// field is the query's ID in [`HashQueries`].
#[derive(Clone, Debug)]
pub(crate) enum HashQueryStep {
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

impl HashQueries {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            pending: BTreeMap::new(),
            last_id: 0,
            stream: Stream::new(seed, Purpose::Compare, 1),
        }
    }

    /// Adds a peer's response to a query. Returns `true` if this response completes the query.
    fn on_response(&mut self, query_id: u64, response: PeerHash) -> bool {
        let Some(query) = self.pending.get_mut(&query_id) else {
            return false;
        };
        let is_new = query.pending.remove(&response.member);
        query.peers.extend(is_new.then_some(response));
        is_new && query.pending.is_empty()
    }

    /// Removes and returns a query. Each peer that has not responded is recorded in the query as
    /// having timed out.
    fn finish(&mut self, query_id: u64) -> Option<HashQuery> {
        let mut query = self.pending.remove(&query_id)?;
        for member in std::mem::take(&mut query.pending) {
            let answer = Err(PeerHashError::NoAnswer("context deadline exceeded".into()));
            query.peers.push(PeerHash { member, answer });
        }
        query.peers.sort_unstable_by_key(|peer| peer.member);
        Some(query)
    }

    /// Starts collecting `HashKV` results from the peers of `requester`, for a corruption check.
    /// The requester's Raft node asked for the results with `Output::GatherHashes`. Returns
    /// whether this is the full corruption check.
    pub(crate) fn gather(
        &mut self,
        cx: &mut Context,
        requester: MemberId,
        node_query_id: u64,
        revision: Option<Revision>,
        peers: Vec<MemberId>,
    ) -> Checked<bool> {
        let is_full_check = revision.is_none() && !peers.is_empty();
        if is_full_check {
            let process = cx.machines.process(requester);
            let leads = process.was_leader || cx.checks.raft.position(requester).leads;
            let is_allowed = leads || cx.checks.timeliness.is_repairing(requester);
            cx.checks.expect("corruption.asked", is_allowed, || {
                let member = show::member(requester);
                format!("{member} started the full corruption check, but it is not the leader")
            })?;
        }
        let query_id = self.register_hash_query(
            cx,
            HashQuery {
                requester,
                incarnation: cx.machines[&requester].incarnation,
                node_query_id: Some(node_query_id),
                own_hash: None,
                revision,
                pending: peers.into_iter().collect(),
                peers: Vec::new(),
            },
        );
        self.schedule_hashing(cx, requester, HashQueryStep::Send(query_id));
        Ok(is_full_check)
    }

    /// Starts the initial corruption check, in which a restarting member compares its hash with its
    /// peers' hashes before it joins Raft.
    pub(crate) fn start_initial_check(
        &mut self,
        cx: &mut Context,
        requester: MemberId,
        startup: Box<StartupState>,
    ) {
        let view = startup.recovered.view();
        let own_hash = hash(&view, Revision(0)).expect("the current revision can be hashed");
        trace_hash(cx, requester, own_hash);
        let others = startup.recovered.members().into_iter();
        let others = others.map(|member| member.id).filter(|id| *id != requester);
        let query_id = self.register_hash_query(
            cx,
            HashQuery {
                requester,
                incarnation: cx.machines[&requester].incarnation,
                node_query_id: None,
                own_hash: Some(Ok(own_hash)),
                revision: Some(own_hash.hash.hash_revision),
                pending: others.collect(),
                peers: Vec::new(),
            },
        );
        cx.machines[&requester].startup = Some(startup);
        let send = Event::HashQuery(Box::new(HashQueryStep::Send(query_id)));
        cx.schedule_after(0, send);
    }

    /// Schedules `step` to run once `member` has computed a hash, which takes a random amount of
    /// simulated time. The step is dropped if the member's process exits first.
    fn schedule_hashing(&mut self, cx: &mut Context, member: MemberId, step: HashQueryStep) {
        let at_ns = cx.now_ns + self.stream.with_tail(HASH_NS);
        cx.schedule_in_process(at_ns, member, ProcessEvent::HashQuery(Box::new(step)));
    }

    fn register_hash_query(&mut self, cx: &mut Context, query: HashQuery) -> u64 {
        cx.count("HashKV comparison started");
        self.last_id += 1;
        let query_id = self.last_id;
        self.pending.insert(query_id, query);
        let timeout = Event::HashQuery(Box::new(HashQueryStep::TimeOut(query_id)));
        cx.schedule_after(cx.setup.request_timeout_ns(), timeout);
        query_id
    }

    /// Executes one step of a hash query. In such a query, a member asks its peers for their
    /// `HashKV` results in order to detect corruption.
    pub(crate) fn advance(&mut self, cx: &mut Context, step: HashQueryStep) -> Checked<Commands> {
        match step {
            HashQueryStep::Send(query_id) => self.send_hash_query(cx, query_id),
            HashQueryStep::Arrive(query_id, member) => {
                self.on_hash_query_arrival(cx, query_id, member)
            }
            HashQueryStep::ComputeHash(query_id, member) => self
                .serve_hash_query(cx, query_id, member)
                .map(|()| Vec::new()),
            HashQueryStep::Respond(query_id, member, answer) => {
                let response = PeerHash { member, answer };
                match self.on_response(query_id, response) {
                    true => self.finish_hash_query(cx, query_id),
                    false => Ok(Vec::new()),
                }
            }
            HashQueryStep::TimeOut(query_id) => self.finish_hash_query(cx, query_id),
        }
    }

    fn send_hash_query(&mut self, cx: &mut Context, query_id: u64) -> Checked<Commands> {
        let Some(query) = self.pending.get(&query_id) else {
            return Ok(Vec::new());
        };
        let requester = query.requester;
        if query.own_hash.is_none() && query.revision.is_none() {
            let view = cx.machines.process(requester).node.view();
            let own_hash = hash(&view, Revision(0));
            check_hash_error(cx, requester, &own_hash)?;
            if let Ok(own_hash) = own_hash {
                trace_hash(cx, requester, own_hash);
                cx.checks.check_hash(requester, own_hash)?;
            }
            let query = self.pending.get_mut(&query_id);
            let query = query.expect("the query is pending");
            query.revision = own_hash
                .as_ref()
                .ok()
                .map(|own_hash| own_hash.hash.hash_revision);
            query.own_hash = Some(own_hash);
        }
        let query = &self.pending[&query_id];
        if query.pending.is_empty() || query.revision.is_none() {
            return self.finish_hash_query(cx, query_id);
        }
        for member in query.pending.clone() {
            let arrives = Event::HashQuery(Box::new(HashQueryStep::Arrive(query_id, member)));
            self.send_over_link(cx, requester, member, arrives);
        }
        Ok(Vec::new())
    }

    /// Schedules `arrival` after the link's latency, unless the link is cut or drops the message.
    fn send_over_link(&mut self, cx: &mut Context, from: MemberId, to: MemberId, arrival: Event) {
        let link = cx.network.link_status(from, to);
        let is_lost = self.stream.chance(link.loss_ppm);
        if link.is_cut || is_lost {
            cx.count("HashKV request or response lost");
            return;
        }
        let after_ns = self.stream.with_tail(link.delay_ns);
        cx.schedule_after(after_ns, arrival);
    }

    fn on_hash_query_arrival(
        &mut self,
        cx: &mut Context,
        query_id: u64,
        member: MemberId,
    ) -> Checked<Commands> {
        let Some(query) = self.pending.get(&query_id) else {
            return Ok(Vec::new());
        };
        if cx.network.link_status(query.requester, member).is_cut {
            cx.count("HashKV request or response lost");
            return Ok(Vec::new());
        }
        if !cx.machines.is_running(member) {
            let refused = PeerHashError::NoAnswer("connection refused".to_owned());
            return self.advance(cx, HashQueryStep::Respond(query_id, member, Err(refused)));
        }
        self.schedule_hashing(cx, member, HashQueryStep::ComputeHash(query_id, member));
        Ok(Vec::new())
    }

    fn serve_hash_query(&mut self, cx: &mut Context, query_id: u64, member: MemberId) -> Checked {
        let Some(query) = self.pending.get(&query_id) else {
            return Ok(());
        };
        let requester = query.requester;
        let revision = query.revision.expect("a sent query has a revision");
        let view = cx.machines.process(member).node.view();
        let response = hash(&view, revision);
        check_hash_error(cx, member, &response)?;
        let response = response.map_err(|error| match error {
            RequestError::Compacted => PeerHashError::Compacted,
            RequestError::FutureRev => PeerHashError::FutureRevision,
            error => PeerHashError::NoAnswer(error.to_string()),
        });
        if let Ok(hashed) = response {
            cx.count("HashKV response");
            trace_hash(cx, member, hashed);
            cx.checks.check_hash(member, hashed)?;
        }
        let respond = Box::new(HashQueryStep::Respond(query_id, member, response));
        // The response is normally scheduled as an event of the requesting member's process, so
        // that delivery is deferred while that process is paused. During the corruption check at
        // startup, the simulator has not created the process yet, so the response is scheduled as
        // an ordinary event.
        let incarnation = cx.machines[&requester].incarnation;
        let arrival = match cx.machines[&requester].process {
            Some(_) => Event::Process(requester, incarnation, ProcessEvent::HashQuery(respond)),
            None => Event::HashQuery(respond),
        };
        self.send_over_link(cx, member, requester, arrival);
        Ok(())
    }

    /// Finishes a query for the peers' KV hashes, after the last peer has responded or the query
    /// has timed out. Passes the collected hashes to the member that started the query.
    fn finish_hash_query(&mut self, cx: &mut Context, query_id: u64) -> Checked<Commands> {
        let Some(query) = self.finish(query_id) else {
            return Ok(Vec::new());
        };
        let requester = query.requester;
        if cx.machines[&requester].incarnation != query.incarnation {
            return Ok(Vec::new());
        }
        let HashQuery {
            own_hash, peers, ..
        } = query;
        let Some(number) = query.node_query_id else {
            return finish_initial_corruption_check(cx, requester, own_hash, &peers);
        };
        let gathered = GatheredHashes {
            number,
            own: own_hash,
            peers,
        };
        cx.push_input(requester, Input::HashesGathered(gathered));
        Ok(Vec::new())
    }
}

fn trace_hash(cx: &mut Context, member: MemberId, hashed: MemberHash) {
    cx.recorder
        .member_event(member, MemberEvent::HashesForComparison(hashed.hash));
}

/// Checks that hashing an available revision fails only if a file-backed value is damaged.
fn check_hash_error(
    cx: &mut Context,
    member: MemberId,
    hashed: &Result<MemberHash, RequestError>,
) -> Checked {
    let Err(error @ RequestError::DamagedValue { .. }) = hashed else {
        return Ok(());
    };
    let has_bit_rot = cx.machines.has_bit_rot(member);
    cx.checks.expect(Symptom::UnhashableData, has_bit_rot, || {
        format!(
            "{} cannot hash its intact data: {error}",
            show::member(member)
        )
    })
}

/// Completes the corruption check that `member` runs at startup. The member starts if no peer
/// reported a different hash. Otherwise the member exits, and the simulator restarts it later.
fn finish_initial_corruption_check(
    cx: &mut Context,
    member: MemberId,
    own_hash: Option<Result<MemberHash, RequestError>>,
    peers: &[PeerHash],
) -> Checked<Commands> {
    let Some(startup) = cx.machines[&member].startup.take() else {
        return Ok(Vec::new());
    };
    let own_hash = own_hash
        .expect("the initial check computes its own hash first")
        .expect("the current revision can be hashed");
    let findings = compare_at_start(own_hash.hash, peers);
    cx.count("initial corruption check");
    let (checks, recorder) = (&mut cx.checks, &mut cx.recorder);
    checks.check_corruption_findings(member, &findings, recorder)?;
    let is_damaged = findings.iter().any(|finding| finding.kind.is_corruption());
    checks.check_initial_hash_verdict(member, (own_hash, peers), !is_damaged, recorder)?;
    let mismatch = findings.iter().find(|it| it.kind.is_corruption());
    if let Some(mismatch) = mismatch.filter(|_| cx.setup.auto_rejoin) {
        let voters = startup
            .recovered
            .members()
            .into_iter()
            .filter(|it| !it.is_learner);
        let voters: Vec<_> = voters.map(|it| it.id).collect();
        if let Some(cause) = find_divergence(own_hash.hash, peers, &voters) {
            return Ok(vec![Command::Condemn(member, cause)]);
        }
        let report = Command::ReportMismatch {
            member,
            peer: mismatch.member,
        };
        return Ok(vec![Command::Start(member, startup), report]);
    }
    cx.machines[&member].failed_initial_check = is_damaged;
    if is_damaged {
        cx.count("start refused: hash mismatch");
        cx.recorder.note(Note::FailsInitialCheck, member, 0);
        return Ok(vec![Command::AbortStartup(member)]);
    }
    Ok(vec![Command::Start(member, startup)])
}

fn hash(view: &View, revision: Revision) -> Result<MemberHash, RequestError> {
    let newest = view.revision();
    let hash = view.hash_kv(revision)?;
    let newest = newest.max(hash.hash_revision);
    Ok(MemberHash { hash, newest })
}
