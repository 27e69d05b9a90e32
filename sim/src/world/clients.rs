//! Simulated closed-loop clients: each sends one request at a time to some member and waits for the
//! response or a timeout.
//!
//! A client that times out does not learn the outcome of its operation. The checkers still do: they
//! verify every response as it leaves the member, even if the client has stopped waiting.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::boundary::{Input, Request, Response};
use quorate_core::error::RequestError;
use quorate_core::types::{LeaseId, MemberId, Ticket, Time};
use quorate_proto::etcdserverpb as pb;

use super::machine::PendingRequest;
use super::quota::{OPERATOR, is_no_space};
use super::reads::{ReadResult, is_local};
use super::sessions::Session;
use super::workload::{Call, probe_put};
use super::{Event, World, name};
use crate::check::linearizability;
use crate::check::lock::LockAcquisition;
use crate::check::{Violation, contract, convergence, durability, show};
use crate::load::{Group, Target};
use crate::random::{Purpose, Stream};
use crate::trace::line;

/// The pseudo client index for the simulator's own requests, such as liveness probes.
pub(super) const PROBE: usize = usize::MAX;

/// The state of one simulated client.
pub(super) struct Client {
    pub(super) number: u64,
    pub(super) stream: Stream,
    /// The workload group that configures this client.
    pub(super) group: Group,
    /// The sequence number of the client's latest operation.
    pub(super) operation: u64,
    /// The operation in progress and the member that it was sent to.
    current: Option<(MemberId, Call)>,
    /// The highest revision that the client has seen.
    pub(super) revision_seen: i64,
    /// The last mod revision that the client saw for each key.
    pub(super) mod_revisions: BTreeMap<Bytes, i64>,
    /// The IDs of all leases that the client has requested, whether or not they were granted or
    /// still exist.
    pub(super) leases: Vec<i64>,
    /// The key that the client has just read and will compare-and-swap next.
    pub(super) cas_key: Option<Bytes>,
    /// The user that the client acts as in an auth workload.
    pub(super) user: &'static str,
    /// The client's session, in a lease, lock or election workload.
    pub(super) session: Option<Session>,
}

/// The result of an operation, as the client sees it.
#[derive(Debug)]
pub(super) enum ClientResult<'a> {
    /// A successful response to any request other than a range read.
    Response(&'a Response),
    /// A successful response to a range read.
    Read(&'a pb::RangeResponse),
    /// The operation failed or timed out.
    Failed,
}

impl Client {
    pub(super) fn new(seed: u64, number: u64, group: &Group) -> Self {
        Self {
            number,
            stream: Stream::new(seed, Purpose::Client, number),
            group: group.clone(),
            operation: 0,
            current: None,
            revision_seen: 1,
            mod_revisions: BTreeMap::new(),
            leases: Vec::new(),
            cas_key: None,
            user: "",
            session: Session::new(number, &group.work),
        }
    }

    pub(super) fn think_time_ns(&mut self) -> u64 {
        self.stream.with_tail(self.group.think_ns)
    }

    /// Updates the client's state with an operation's result. Returns a claim to verify if the
    /// client now believes that it holds a lock or has won an election.
    fn on_result(
        &mut self,
        now_ns: u64,
        call: &Call,
        client_result: &ClientResult<'_>,
    ) -> Option<LockAcquisition> {
        match client_result {
            ClientResult::Response(response) => self.track_revision(response),
            ClientResult::Read(response) => {
                if let Call::Read(request) = call
                    && request.revision == 0
                {
                    // Assume that the key is absent; `track_range_revisions` corrects this if the
                    // response contains it.
                    self.mod_revisions.insert(request.key.clone(), 0);
                }
                self.track_range_revisions(response);
            }
            ClientResult::Failed => {}
        }
        let session = self.session.as_mut()?;
        session.on_result(now_ns, call, client_result, &mut self.stream)
    }

    fn track_revision(&mut self, response: &Response) {
        let revision = match response {
            Response::Put(response) => response.header.as_ref(),
            Response::DeleteRange(response) => response.header.as_ref(),
            Response::Txn(response) => response.header.as_ref(),
            Response::Compact(response) => response.header.as_ref(),
            _ => None,
        };
        let revision = revision.map_or(0, |header| header.revision);
        self.revision_seen = self.revision_seen.max(revision);
    }

    fn track_range_revisions(&mut self, response: &pb::RangeResponse) {
        for kv in &response.kvs {
            self.revision_seen = self.revision_seen.max(kv.mod_revision);
            self.mod_revisions.insert(kv.key.clone(), kv.mod_revision);
        }
    }
}

impl World {
    pub(super) fn start_client_operation(&mut self, number: usize) {
        if !self.is_injecting_faults() {
            return;
        }
        self.count("operation");
        let now_ns = self.now_ns;
        let member = self.choose_member(number);
        let client = &mut self.clients[number];
        client.operation += 1;
        let call = client.next_call(now_ns);
        client.current = Some((member, call.clone()));
        let operation = client.operation;
        let timeout_ns = client
            .stream
            .with_tail(self.options.request_timeout.as_nanos() as u64);
        let latency_ns = client.stream.with_tail(200_000);
        self.history_invoke(number, &call);
        self.record_operation_start(number, operation, member, &call);
        self.schedule(
            self.now_ns + latency_ns,
            Event::RequestArrives {
                client: number,
                operation,
            },
        );
        self.schedule(
            self.now_ns + timeout_ns,
            Event::ClientTimesOut {
                client: number,
                operation,
            },
        );
    }

    /// Chooses the member that receives the client's next request.
    fn choose_member(&mut self, number: usize) -> MemberId {
        let leader = self.leader();
        let mut members = self.members();
        let client = &mut self.clients[number];
        match (client.group.target, leader) {
            (Target::Each, _) => return members[number % members.len()],
            (Target::Leader, Some(leader)) => return leader,
            (Target::Follower, Some(leader)) if members.len() > 1 => {
                members.retain(|member| *member != leader);
            }
            _ => {}
        }
        *client.stream.pick(&members)
    }

    /// Delivers a client's request to its member. The operation fails if the member is not running.
    pub(super) fn on_request_arrival(
        &mut self,
        number: usize,
        operation: u64,
    ) -> Result<(), Violation> {
        let client = &self.clients[number];
        let current = client
            .current
            .clone()
            .filter(|_| client.operation == operation);
        let Some((member, call)) = current else {
            return Ok(());
        };
        let member = match call {
            Call::Renew(_) | Call::TimeToLive(_) => self.forward_to_leader(member),
            _ => Some(member),
        };
        let member = member.filter(|member| self.machines[member].process.is_some());
        match member {
            Some(member) => self.submit(member, number, operation, call),
            None => self.finish_client_operation(number, &call, &ClientResult::Failed),
        }
    }

    /// Returns the leader to which `member` forwards a leader-only request, as the server does.
    /// Returns `None` if the member is down, knows no leader or cannot reach it.
    fn forward_to_leader(&self, member: MemberId) -> Option<MemberId> {
        let process = self.machines[&member].process.as_ref()?;
        let leader = process.node.status().leader?;
        let is_cut = self.network.is_cut(member, leader) || self.network.is_cut(leader, member);
        (!is_cut).then_some(leader)
    }

    pub(super) fn on_client_timeout(
        &mut self,
        number: usize,
        operation: u64,
    ) -> Result<(), Violation> {
        let client = &self.clients[number];
        let current = client.current.clone();
        match current.filter(|_| client.operation == operation) {
            Some((_, call)) => {
                self.count("operation abandoned");
                self.finish_client_operation(number, &call, &ClientResult::Failed)
            }
            None => Ok(()),
        }
    }

    /// Passes an operation's result to the client and schedules its next operation.
    pub(super) fn finish_client_operation(
        &mut self,
        number: usize,
        call: &Call,
        client_result: &ClientResult<'_>,
    ) -> Result<(), Violation> {
        let Some(client) = self.clients.get_mut(number) else {
            return Ok(()); // Probes and the operator have no client state.
        };
        client.current = None;
        self.history_complete(number, client_result);
        self.record_operation_end(number, self.clients[number].operation, client_result);
        let client = &mut self.clients[number];
        let entered = client.on_result(self.now_ns, call, client_result);
        let think_time_ns = client.think_time_ns();
        self.schedule(self.now_ns + think_time_ns, Event::ClientStarts(number));
        match entered {
            Some(entered) => self.on_lock_acquired(number, &entered),
            None => Ok(()),
        }
    }

    /// Sends `member` a write, a linearizable read and a lease listing, to check that it serves
    /// requests.
    pub(super) fn probe_member(&mut self, member: MemberId) {
        let number = self.now_ns;
        let read = crate::check::state::everything();
        for call in [probe_put(number), Call::Read(read), Call::Leases] {
            let submitted = self.submit(member, PROBE, number, call);
            submitted.expect("submitting a probe cannot violate a property");
        }
    }

    /// Submits a request to a running member. Local reads are served immediately; other requests go
    /// to the node's inbox.
    pub(super) fn submit(
        &mut self,
        member: MemberId,
        client: usize,
        operation: u64,
        call: Call,
    ) -> Result<(), Violation> {
        let words = [4, member.0, client as u64, operation];
        let mut encoded = call.digest();
        self.trace.event(self.now_ns, &words, &encoded, || {
            line(
                &name(member),
                format_args!("request from {}", client_name(client)),
                call.to_string(),
            )
        });
        self.record_request_arrival(member, client, operation, &call);
        if is_local(&call) {
            return self.local_read(member, client, &call);
        }
        if client != OPERATOR && self.reject_over_quota(member, &call)? {
            return self.finish_client_operation(client, &call, &ClientResult::Failed);
        }
        let identity = self.identity(member, client);
        self.track_lease_call(&call);
        let leader = self.leader();
        let size_bytes = self.size_for_quota(member);
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let process = machine.process.as_mut().expect("the member is running");
        let ticket = Ticket(process.ids.take());
        let (facts, ledger) = (&mut self.facts, &self.ledger);
        contract::check_id(facts, ledger, member, ticket.0, &process.recovered_entries)?;
        let request = match &call {
            Call::Propose(_) => {
                // Concatenated protobuf messages merge, and the header is the last field, so
                // appending it gives the same bytes as encoding the whole request.
                let header = pb::RequestHeader {
                    id: ticket.0,
                    username: identity.user.clone(),
                    auth_revision: identity.revision,
                };
                let rest = pb::InternalRaftRequest {
                    header: Some(header),
                    ..pb::InternalRaftRequest::default()
                };
                rest.encode(&mut encoded)
                    .expect("encoding into a Vec cannot fail");
                Request::Propose(Bytes::from(encoded))
            }
            Call::Read(_) | Call::SerializableRead(_) | Call::ReadTxn(_) => Request::ReadIndex,
            Call::Renew(id) => Request::LeaseRenew(LeaseId(*id)),
            Call::TimeToLive(id) => Request::LeaseTimeToLive {
                id: LeaseId(*id),
                keys: true,
            },
            Call::Leases => Request::LeaseLeases,
            Call::Permit(lease, writes) => Request::PermitLease {
                who: identity.clone(),
                id: lease.map(LeaseId),
                writes: *writes,
            },
            Call::Checkpoint => Request::Checkpoint,
            Call::Backup => Request::Image,
            Call::ChangeMembers(change) => Request::ChangeMembers(change.clone()),
            Call::Transfer => {
                Request::TransferLeader(leader.filter(|_| operation.is_multiple_of(2)))
            }
        };
        let position = self.raft.position(member);
        let open = PendingRequest {
            client,
            operation,
            call,
            commit_at_arrival: self.ledger.last(),
            identity,
            latest_leader_term: self.raft.newest_leader_term(),
            own_leader_term: position.leads.then_some(position.term),
            arrived_ns: self.now_ns,
            handled_at: Time(0),
            size_bytes,
            expected_rejection: None,
        };
        process.pending.insert(ticket, open);
        self.record_ticket(client, operation, ticket.0);
        self.push_input(member, Input::Request { ticket, request });
        Ok(())
    }

    /// Submits a leadership transfer request to `member`.
    pub(super) fn transfer_leadership(&mut self, member: MemberId) {
        self.count("leader transfer");
        let submitted = self.submit(member, PROBE, self.now_ns, Call::Transfer);
        submitted.expect("submitting a transfer cannot violate a property");
    }

    /// Checks a member's response and delivers it to the client, if the client is still waiting.
    pub(super) fn on_reply(
        &mut self,
        member: MemberId,
        ticket: Ticket,
        result: Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        let words = [5, member.0, ticket.0, u64::from(result.is_ok())];
        self.trace.event(self.now_ns, &words, &digest(&result), || {
            line(
                &name(member),
                "responds",
                format_args!("request {:x}: {}", ticket.0, show::outcome(&result)),
            )
        });
        self.record_response(member, ticket.0, &result);
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let process = machine.process.as_mut().expect("the member is running");
        let open = process.pending.remove(&ticket);
        let is_valid = open
            .as_ref()
            .is_some_and(|open| is_valid_response(&open.call, &result));
        self.facts.expect("contract.answer", is_valid, || {
            let (id, outcome) = (ticket.0, show::outcome(&result));
            match &open {
                Some(open) => format!(
                    "{} sent the wrong type of response to request {id:x} ({}): {outcome}",
                    show::member(member),
                    open.call
                ),
                None => format!(
                    "{} responded to request {id:x}, which was not pending: {outcome}",
                    show::member(member)
                ),
            }
        })?;
        let open = open.expect("a valid response has a pending request");
        match &result {
            Ok(response) => {
                self.cover_response(response);
                self.check_response_in_time(member, &open)?;
            }
            Err(error) => {
                self.cover_error(&open.call, error);
                self.check_error_response(member, &open, error)?;
            }
        }
        self.track_corruption_probe(member, &open.call, &result);
        self.check_member_change_response(member, &open, &result)?;
        self.check_leadership_confirmed(member, &open, &result)?;
        self.check_lease_grant_or_renewal(&open, &result)?;
        if let Ok(Response::Image(job)) = &result {
            self.begin_backup(member, job.clone());
        }
        let mut client_result = match &result {
            Ok(response) => ClientResult::Response(response),
            Err(_) => ClientResult::Failed,
        };
        let read_result;
        match &open.call {
            Call::Propose(request) => {
                // A write over the quota can be applied and still return a no-space error.
                let was_applied =
                    is_no_space(&result) && self.check_no_space_error(member, ticket.0, request)?;
                if !was_applied {
                    self.check_write_result(member, ticket, &open, &result)?;
                }
            }
            Call::Read(_) | Call::ReadTxn(_) if result.is_ok() => {
                read_result = self.linearizable_read(member, &open)?;
                client_result = read_result
                    .as_ref()
                    .map_or(ClientResult::Failed, ReadResult::client_result);
            }
            Call::Leases | Call::TimeToLive(_) => {
                self.check_lease_list(member, &result)?;
                self.check_lease_query(member, &open, &result)?;
            }
            Call::Permit(lease, writes) => {
                self.check_lease_permission(member, &open.identity, (*lease, *writes), &result)?;
            }
            _ => {}
        }
        let is_waiting =
            |client: &Client| client.operation == open.operation && client.current.is_some();
        if self.clients.get(open.client).is_some_and(is_waiting) {
            return self.finish_client_operation(open.client, &open.call, &client_result);
        }
        Ok(())
    }

    fn check_write_result(
        &mut self,
        member: MemberId,
        ticket: Ticket,
        open: &PendingRequest,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        if !self.corruption.is_altered(member) {
            linearizability::on_write(
                &mut self.facts,
                &self.ledger,
                ticket.0,
                open.commit_at_arrival,
                result,
            )?;
        }
        if result.is_ok() {
            if let Call::Propose(request) = &open.call {
                self.check_write_within_quota(member, open, request)?;
            }
            self.count("write acknowledged");
            durability::on_ack(&mut self.facts, &self.raft, &self.ledger, ticket.0)?;
            self.count_served(member, true);
        }
        Ok(())
    }

    /// Checks a client's belief that it holds a lock or has won an election against the committed
    /// log.
    fn on_lock_acquired(
        &mut self,
        number: usize,
        entered: &LockAcquisition,
    ) -> Result<(), Violation> {
        self.count(entered.kind);
        self.cover_lock_acquired(number as u64);
        if self.corruption.any_altered() {
            return Ok(());
        }
        self.locks
            .on_acquired(&mut self.facts, &self.ledger, number as u64, entered)
    }

    /// Checks a lease listing against the reference model. The check is skipped unless the member
    /// had applied the whole committed log before this step, because the listing's index is
    /// otherwise unknown.
    fn check_lease_list(
        &mut self,
        member: MemberId,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        let process = self.machines[&member]
            .process
            .as_ref()
            .expect("the member is running");
        let last = self.ledger.last();
        let applied = self.raft.position(member).applied;
        if let Ok(Response::LeaseLeases(response)) = result
            && process.applied_before == last
            && applied == last
        {
            let mut listed: Vec<_> = response.leases.iter().map(|lease| lease.id).collect();
            listed.sort_unstable();
            let expected: Vec<_> = self.ledger.model().leases().collect();
            convergence::check_leases(&mut self.facts, member, &listed, &expected)?;
        }
        Ok(())
    }
}

/// Returns the client's name in the trace.
fn client_name(client: usize) -> String {
    match client {
        PROBE => "checker".to_owned(),
        OPERATOR => "the operator".to_owned(),
        _ => format!("client {client}"),
    }
}

/// Encodes a response as bytes for the trace hash.
fn digest(result: &Result<Response, RequestError>) -> Vec<u8> {
    match result {
        Ok(Response::Put(response)) => response.encode_to_vec(),
        Ok(Response::DeleteRange(response)) => response.encode_to_vec(),
        Ok(Response::Txn(response)) => response.encode_to_vec(),
        Ok(Response::ReadReady) => Vec::new(),
        Ok(Response::Image(job)) => job.index().0.to_be_bytes().to_vec(),
        rest => format!("{rest:?}").into_bytes(),
    }
}

/// Returns whether `result` has the right type for `call`. An error is valid for any call.
fn is_valid_response(call: &Call, result: &Result<Response, RequestError>) -> bool {
    let Ok(response) = result else { return true };
    match call {
        Call::Propose(request) => match response {
            Response::Put(_) => request.put.is_some(),
            Response::DeleteRange(_) => request.delete_range.is_some(),
            Response::Txn(_) => request.txn.is_some(),
            Response::Compact(_) => request.compaction.is_some(),
            Response::LeaseGrant(_) => request.lease_grant.is_some(),
            Response::LeaseRevoke(_) => request.lease_revoke.is_some(),
            Response::Alarm(_) => request.alarm.is_some(),
            Response::AuthChanged(_)
            | Response::AuthStatus(_)
            | Response::Authenticate(_)
            | Response::UserGet(_)
            | Response::UserList(_)
            | Response::RoleGet(_)
            | Response::RoleList(_) => super::auth::is_auth_request(request),
            _ => false,
        },
        Call::Read(_) | Call::ReadTxn(_) => matches!(response, Response::ReadReady),
        Call::SerializableRead(_) => false,
        Call::Renew(_) => matches!(response, Response::LeaseRenewed { .. }),
        Call::TimeToLive(_) => matches!(response, Response::LeaseTimeToLive(_)),
        Call::Leases => matches!(response, Response::LeaseLeases(_)),
        Call::Permit(..) => matches!(response, Response::Permitted),
        Call::Checkpoint => matches!(response, Response::Checkpointed(_)),
        Call::Backup => matches!(response, Response::Image(_)),
        Call::Transfer => matches!(response, Response::LeaderTransferred(_)),
        Call::ChangeMembers(_) => matches!(response, Response::Members(_)),
    }
}
