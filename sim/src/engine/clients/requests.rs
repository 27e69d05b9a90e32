//! Carries a simulated client's request to a member's node, and carries the response back.
//!
//! A client that times out does not learn the outcome of its operation, but the checkers still
//! verify the member's response.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{LeaseId, MemberId, Ticket, Time};
use quorate_core::protocol::interface::{Input, Request, Response};
use quorate_core::state::apply::entry;
use quorate_core::state::auth::{Identity, permit_read_txn};
use quorate_core::store::request::{
    self, LEASE_GRANT_BYTES, fits_quota, put_cost_bytes, txn_cost_bytes,
};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::workload::call::{Call, alarm_call};
use super::workload::client::{ClientResult, OPERATOR, OperationId, PROBE};
use super::{cancellation, slow_reads};
use crate::case::load::Work;
use crate::engine::check::client::{Condition, Failure};
use crate::engine::check::liveness::contract::{check_reply, expect_cause};
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{contract, show};
use crate::engine::faults::bit_rot::depends_on_damage;
use crate::engine::members::auto_compaction;
use crate::engine::world::event::Event;
use crate::engine::world::machine::PendingRequest;
use crate::engine::world::{Context, World};

impl World {
    pub(crate) fn start_client_operation(&mut self, number: usize, after: u64) {
        let cx = &mut self.cx;
        if !cx.is_injecting_faults || self.workload.clients[number].operation != after {
            return;
        }
        cx.count("client operation");
        let (members, leader) = (cx.machines.members(), cx.leader());
        let client = &mut self.workload.clients[number];
        let (member, call) = client.start_operation(cx.now_ns, members, leader);
        let operation = client.operation;
        let timeout_ns = client.kv.stream.with_tail(match client.storm {
            Some(_) => cx.setup.election_ns() / 20,
            None => cx.setup.request_timeout_ns(),
        });
        let latency_ns = client.kv.stream.with_tail(200_000);
        if client.group.work == Work::Register {
            cx.checks.history_invoke(cx.now_ns, client.number, &call);
        }
        cx.recorder
            .operation_start(client.operation_id(), member, &call);
        cx.schedule_after(latency_ns, Event::RequestArrives(number, operation));
        cx.schedule_after(timeout_ns, Event::ClientTimesOut(number, operation));
    }

    /// Delivers a client's request to its member. The operation fails if the member is not running.
    pub(crate) fn on_request_arrival(&mut self, number: usize, operation: u64) -> Checked {
        let client = &self.workload.clients[number];
        let Some((member, call)) = client.awaited(operation).cloned() else {
            return Ok(());
        };
        let server = match call {
            Call::Renew(_) | Call::TimeToLive(_) => self.forward_to_leader(member),
            _ => Some(member),
        };
        if let Some(server) = server.filter(|it| self.cx.machines.is_running(*it)) {
            return self.submit(server, client.operation_id(), call);
        }
        let (failure, now_ns) = (
            (Failure::Unavailable, Symptom::NeedlessRenewalError),
            self.cx.now_ns,
        );
        expect_cause(&mut self.cx, failure, member, now_ns, || {
            format!("had no leader to forward a request ({call}) to")
        })?;
        self.finish_client_operation(number, &call, &ClientResult::Failed)
    }

    /// Returns the leader, so that `member` can forward a request that only the leader can serve,
    /// as the real server does. Returns `None` if `member` is down, knows no leader or cannot reach
    /// the leader.
    pub(crate) fn forward_to_leader(&self, member: MemberId) -> Option<MemberId> {
        let process = self.cx.machines[&member].process.as_ref()?;
        let leader = process.node.status().leader?;
        // Only a running voter notices that its leader is silent. Any other member can keep
        // forwarding to a former leader, and the failure is then its own.
        let is_voter = self.cx.applied_membership(member).voters.contains(&member);
        let keeps_leader = self.cx.machines[&member].is_paused || !is_voter;
        let is_outdated = keeps_leader && !self.cx.checks.raft.position(leader).leads;
        (self.cx.network.is_linked(member, leader) && !is_outdated).then_some(leader)
    }

    pub(crate) fn on_client_timeout(&mut self, number: usize, operation: u64) -> Checked {
        let Some((member, call)) = self.workload.clients[number].awaited(operation).cloned() else {
            return Ok(());
        };
        self.cx.count("client operation with unknown outcome");
        cancellation::cancel_write(&mut self.cx, member, number, operation);
        self.finish_client_operation(number, &call, &ClientResult::Failed)
    }

    /// Passes an operation's result to the simulated client, and schedules that client's next
    /// operation.
    fn finish_client_operation(
        &mut self,
        number: usize,
        call: &Call,
        result: &ClientResult<'_>,
    ) -> Checked {
        let Some(client) = self.workload.clients.get_mut(number) else {
            return Ok(()); // The simulator's own requests and those of the simulated operator have no `Client` to update.
        };
        // A wrong response from an altered member would spread to the checks of histories and locks.
        let server = client.current.take().map(|(member, _)| member);
        let cx = &mut self.cx;
        let is_altered = server.is_some_and(|it| cx.checks.corruption.is_altered(it));
        let result = if is_altered {
            &ClientResult::Failed
        } else {
            result
        };
        cx.checks.history_complete(cx.now_ns, client.number, result);
        cx.recorder.operation_end(client.operation_id(), result);
        let claim = client.on_result(cx.now_ns, call, result);
        let think_time_ns = client.think_time_ns();
        cx.schedule_after(think_time_ns, Event::ClientStarts(number, client.operation));
        if let Some(claim) = claim {
            let client = number as u64;
            cx.checks.on_lock_acquired(&cx.machines, client, &claim)?;
        }
        Ok(())
    }

    /// Submits a request to a running member on behalf of the simulator itself, and not of a
    /// simulated client.
    pub(crate) fn probe(&mut self, member: MemberId, call: Call) -> Checked {
        self.submit_as(PROBE, member, call)
    }

    /// Submits a request to a running member. `client` is `PROBE` for the simulator's own requests,
    /// or `OPERATOR` for those of the simulated operator.
    pub(crate) fn submit_as(&mut self, client: usize, member: MemberId, call: Call) -> Checked {
        let number = self.cx.now_ns;
        self.submit(member, OperationId { client, number }, call)
    }

    /// Submits a request to a running member. A serializable read is served immediately. Any other
    /// request is queued as an input for the member's node, unless the quota check rejects it
    /// first.
    pub(crate) fn submit(&mut self, member: MemberId, id: OperationId, call: Call) -> Checked {
        let (client, operation) = (id.client, id.number);
        let mut encoded = call.digest();
        self.cx.recorder.request(id, member, &call, &encoded);
        if self.application.is_none() {
            expect_valid(&mut self.cx, &call, validate(&call))?;
        }
        if call.is_serializable_read() {
            return self.local_read(member, client, &call);
        }
        let is_damaged = matches!(&call, Call::Propose(it) if client < self.workload.clients.len() && depends_on_damage(&self.cx, member, it));
        if is_damaged || client != OPERATOR && self.reject_over_quota(member, &call)? {
            return self.finish_client_operation(client, &call, &ClientResult::Failed);
        }
        let identity = self.identity(member, client);
        self.cx.checks.track_lease_call(self.cx.now_ns, &call);
        let leader = self.cx.leader();
        let process = self.cx.machines.process_mut(member);
        let size_bytes = match self.cx.setup.has_quota() {
            true => process.node.size_bytes(),
            false => 0,
        };
        let ticket = Ticket(process.ids.take());
        let (facts, ledger) = (&mut self.cx.checks.facts, &self.cx.checks.ledger);
        contract::check_id(facts, ledger, member, ticket.0, &process.recovered_entries)?;
        let request = match &call {
            Call::Propose(_) => {
                // `encoded` already holds the request without its header. Concatenated protobuf
                // messages merge, and the header is the last field, so appending the header gives
                // the same bytes as encoding the whole request.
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
            Call::Renew(lease) if self.is_forwarded(id, member) => {
                Request::LeaseRenewForwarded(LeaseId(*lease))
            }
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
            Call::Backup => Request::Snapshot,
            Call::ChangeMembers(change) => Request::ChangeMembers(change.clone()),
            Call::Transfer => {
                // A leader that named itself as the target would keep its leadership.
                let other_leader = leader.filter(|it| *it != member);
                Request::TransferLeader(other_leader.filter(|_| operation.is_multiple_of(2)))
            }
        };
        if let Request::Propose(entry) = &request
            && matches!(&call, Call::Propose(it) if it.auth_user_add.is_some() || it.auth_role_add.is_some())
        {
            expect_valid(&mut self.cx, &call, entry::check(entry))?;
        }
        let process = self.cx.machines.process(member);
        if matches!(request, Request::ReadIndex) && process.node.status().can_skip_read_index {
            // The server would read now. The read then also takes the path through ReadIndex.
            self.cx.checks.immediate_read(process, &call)?;
        }
        let position = self.cx.checks.raft.position(member);
        let pending = PendingRequest {
            client,
            operation,
            call,
            commit_at_arrival: self.cx.checks.ledger.last(),
            identity,
            latest_leader_term: self.cx.checks.raft.newest_leader_term(),
            own_leader_term: position.leads.then_some(position.term),
            arrived_ns: self.cx.now_ns,
            handled_at: Time(0),
            size_bytes,
            expected_rejection: None,
            canceled_in_term: None,
            is_unfenced: false,
            is_forwarded: matches!(request, Request::LeaseRenewForwarded(_)),
        };
        let process = self.cx.machines.process_mut(member);
        if pending.may_be_held() {
            process.held.insert(ticket);
        }
        process.pending.insert(ticket, pending);
        self.cx.recorder.ticket(id, ticket);
        self.majority.on_request(&request);
        self.cx
            .push_input(member, Input::Request { ticket, request });
        Ok(())
    }

    /// Returns whether the client has sent the renewal `id` to another member than `leader`.
    fn is_forwarded(&self, id: OperationId, leader: MemberId) -> bool {
        match self.workload.clients.get(id.client) {
            Some(client) => client.awaited(id.number).is_some_and(|it| it.0 != leader),
            None => self.traffic.is_forwarded(id, leader),
        }
    }

    /// Returns the identity that `member` attaches to a request from `client`: the authenticated
    /// user and the auth revision.
    fn identity(&self, member: MemberId, client: usize) -> Identity {
        if !self.cx.setup.options.load.has_auth() {
            return Identity::default();
        }
        let process = self.cx.machines.process(member);
        self.workload.identity(process, client)
    }

    /// Serves a serializable read from the member's store, and passes the result to the client.
    fn local_read(&mut self, member: MemberId, client: usize, call: &Call) -> Checked {
        let identity = self.identity(member, client);
        let mut result = None;
        if !self.cx.machines[&member].is_paused && may_read(&mut self.cx, member, &identity, call)?
        {
            let process = self.cx.machines.process_mut(member);
            let revision = process.node.view().revision().0;
            let last_read_revision = std::mem::replace(&mut process.last_read_revision, revision);
            result = self
                .cx
                .checks
                .local_read(process, call, last_read_revision)?;
            slow_reads::maybe_start(&mut self.cx, member, call)?;
        }
        if !self.cx.machines[&member].is_paused {
            self.cx.recorder.served(client, None);
        }
        self.finish_client_operation(client, call, &result.as_ref().into())
    }

    /// Checks the storage quota before a request is proposed, as the real server does. If the
    /// request would exceed the quota, raises the NOSPACE alarm and returns `true`.
    fn reject_over_quota(&mut self, member: MemberId, call: &Call) -> Checked<bool> {
        let Call::Propose(request) = call else {
            return Ok(false);
        };
        if !self.cx.setup.has_quota() || self.cx.checks.is_quota_bypassed {
            return Ok(false);
        }
        let size_bytes = self.cx.machines.process(member).node.size_bytes();
        if fits_quota(size_bytes, cost_bytes(request), self.cx.setup.quota_bytes()) {
            return Ok(false);
        }
        self.cx.count("request rejected: over quota");
        self.cx.count(Condition::Quota.counter());
        self.cx.recorder.availability.on_no_space();
        let raise = alarm_call(AlarmAction::Activate, member.0, pb::AlarmType::Nospace);
        self.submit_as(OPERATOR, member, raise)?;
        Ok(true)
    }

    /// Checks a member's response and delivers it to the client, if the client is still waiting.
    pub(crate) fn on_reply(
        &mut self,
        member: MemberId,
        ticket: Ticket,
        result: Result<Response, RequestError>,
    ) -> Checked {
        let cx = &mut self.cx;
        let process = cx.machines.process(member);
        let is_excused = result.as_ref().is_err_and(|it| process.is_excused(it));
        cx.recorder.response(member, ticket, &result);
        let process = cx.machines.process_mut(member);
        process.held.remove(&ticket);
        let pending = process.pending.remove(&ticket);
        let pending = cx.checks.match_response(member, ticket, pending, &result)?;
        self.majority.check_availability(cx, member, &pending)?;
        cancellation::check_canceled_write(cx, member, ticket, &pending, &result)?;
        let is_fault_free = cx.is_injecting_faults
            && cx.setup.is_fault_free
            && cx.checks.cause_of_alarm(pending.arrived_ns).is_none()
            && self.application.is_none();
        let (checks, machine) = (&mut cx.checks, &cx.machines[&member]);
        checks.check_response(
            cx.now_ns,
            machine,
            &pending,
            &result,
            is_fault_free,
            is_excused,
        )?;
        self.healing
            .track_corruption_probe(member, &pending.call, &result);
        let process = machine.process();
        let mut client_result = result
            .as_ref()
            .map_or(ClientResult::Failed, ClientResult::Response);
        let mut read_result = None;
        match (&pending.call, &result) {
            (Call::Propose(request), _) => {
                checks
                    .check_write_result(cx.now_ns, process, ticket, &pending, request, &result)?;
                if result.is_ok() {
                    self.healing.count_served(member, true);
                }
                if request.compaction.is_some() {
                    auto_compaction::on_reply(&mut self.cx, member, &pending, &result);
                }
            }
            (Call::Read(_) | Call::ReadTxn(_), Ok(_)) => {
                if may_read(&mut self.cx, member, &pending.identity, &pending.call)? {
                    let process = self.cx.machines.process(member);
                    read_result = self.cx.checks.linearizable_read(process, &pending)?;
                    slow_reads::maybe_start(&mut self.cx, member, &pending.call)?;
                    self.healing.count_served(member, false);
                }
                client_result = read_result.as_ref().into();
            }
            (Call::Leases | Call::TimeToLive(_), _) => {
                checks.check_lease_query(cx.now_ns, process, &pending, &result)?
            }
            (&Call::Permit(lease, writes), _) => checks.check_lease_permission(
                process,
                &pending.identity,
                (lease, writes),
                &result,
            )?,
            (_, Ok(Response::Snapshot(job))) => self.begin_backup(member, job.clone()),
            _ => {}
        }
        check_reply(&mut self.cx, member, &pending, &result)?;
        self.reply_to_application(member, pending.operation, &pending.call, &result);
        self.traffic
            .on_reply(&mut self.cx, member, &pending, &result);
        let client = self.workload.clients.get(pending.client);
        if client.is_some_and(|client| client.awaited(pending.operation).is_some()) {
            let error = result.as_ref().err();
            self.cx.recorder.served(pending.client, error);
            return self.finish_client_operation(pending.client, &pending.call, &client_result);
        }
        Ok(())
    }
}

/// Checks that the server's validation accepts `call`, because the workloads send only valid
/// requests.
fn expect_valid(cx: &mut Context, call: &Call, result: Result<(), RequestError>) -> Checked {
    result.or_else(|error| {
        cx.checks.expect(Symptom::ValidRequestRejected, false, || {
            format!(
                "validation rejected a valid request ({call}): {}",
                show::error(&error)
            )
        })
    })
}

/// Returns whether the member allows `identity` to make the read `call`.
fn may_read(cx: &mut Context, member: MemberId, identity: &Identity, call: &Call) -> Checked<bool> {
    let process = cx.machines.process(member);
    let is_allowed = cx.checks.may_read(process, identity, call)?;
    if let Call::ReadTxn(txn) = call
        && cx.setup.options.load.has_auth()
    {
        let decision = permit_read_txn(&process.node.auth().rules(), identity, txn);
        cx.checks
            .expect("auth.decision", decision.is_ok() == is_allowed, || {
                format!(
                    "{} made the wrong decision on a read-only transaction ({call}) by {:?}: \
                 {decision:?}",
                    show::member(member),
                    identity.user
                )
            })?;
    }
    Ok(is_allowed)
}

/// Validates `call` as the server's KV service does.
fn validate(call: &Call) -> Result<(), RequestError> {
    match call {
        Call::Read(range) | Call::SerializableRead(range) => request::check_range(range),
        Call::ReadTxn(txn) => request::check_txn(txn, usize::MAX),
        Call::Propose(it) => match (&it.put, &it.delete_range, &it.txn) {
            (Some(put), ..) => request::check_put(put),
            (_, Some(delete), _) => request::check_delete_range(delete),
            (.., Some(txn)) => request::check_txn(txn, usize::MAX),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Returns the number of bytes that the server's quota check charges for `request`.
pub(crate) fn cost_bytes(request: &pb::InternalRaftRequest) -> u64 {
    if request.lease_grant.is_some() {
        return LEASE_GRANT_BYTES;
    }
    let put = request.put.as_ref().map_or(0, put_cost_bytes);
    put + request.txn.as_ref().map_or(0, txn_cost_bytes)
}
