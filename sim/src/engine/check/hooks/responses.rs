//! Checks of the responses that members send to clients.
//!
//! Every response is checked as it leaves the member, even if its client has stopped waiting.

use std::time::Duration;

use quorate_core::decisions::timeouts::FORWARDED_RENEWAL;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Ticket, Time};
use quorate_core::protocol::interface::{MembersChange, Response};
use quorate_proto::etcdserverpb as pb;

use super::Checkers;
use crate::case::options::Options;
use crate::engine::check::client::{Condition, Scope};
use crate::engine::check::contract::{self, RequestCategory};
use crate::engine::check::lease::Promise;
use crate::engine::check::lease_queries::{check_attached, check_listed, check_remaining_ttl};
use crate::engine::check::outcome::Diagnose;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{
    Checked, Violation, convergence, durability, exemptions, linearizability, read_index, show,
    strict,
};
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::clients::workload::client::{OPERATOR, PROBE};
use crate::engine::world::machine::{Machine, PendingRequest, Process};

impl Checkers {
    /// Informs the lease checker that a client has requested a renewal or revocation.
    pub(crate) fn track_lease_call(&mut self, now_ns: u64, call: &Call) {
        match call {
            Call::Renew(lease) => self.leases.on_renewal_requested(now_ns, *lease),
            Call::Propose(request) => {
                if let Some(revoke) = &request.lease_revoke {
                    self.leases.on_revoke_requested(revoke.id);
                }
            }
            _ => {}
        }
    }

    /// Checks that a response belongs to a pending request, and that the response's type matches
    /// the request's type. Returns that request.
    pub(crate) fn match_response(
        &mut self,
        member: MemberId,
        ticket: Ticket,
        pending: Option<PendingRequest>,
        result: &Reply,
    ) -> Checked<PendingRequest> {
        let is_valid = pending
            .as_ref()
            .is_some_and(|it| it.call.is_valid_response(result));
        self.facts.check("contract.answer", is_valid, || {
            let (member, id, outcome) = (show::member(member), ticket.0, show::outcome(result));
            match pending.as_ref().map(|pending| &pending.call) {
                Some(call) => format!(
                    "{member} sent the wrong type of response to request {id:x} ({call}): {outcome}"
                ),
                None => format!(
                    "{member} responded to request {id:x}, which was not pending: {outcome}"
                ),
            }
        })?;
        Ok(pending.expect("a valid response has a pending request"))
    }

    /// Runs the checks that apply to every response.
    ///
    /// `is_fault_free` is true if the run is still in its workload phase and injects no faults.
    /// Leadership transfers do not count as faults here. `is_excused` is true if the request
    /// failed on a value that a fault has damaged.
    pub(crate) fn check_response(
        &mut self,
        now_ns: u64,
        machine: &Machine,
        pending: &PendingRequest,
        result: &Reply,
        is_fault_free: bool,
        is_excused: bool,
    ) -> Checked {
        let process = machine.process();
        let member = process.member;
        match result {
            Ok(response) => {
                self.coverage.on_response(response);
                self.check_response_in_time(member, machine.clock.read(now_ns), pending)?;
            }
            Err(error) => {
                self.coverage.on_error(&pending.call, error);
                self.check_error_response(
                    now_ns,
                    process,
                    pending,
                    error,
                    is_fault_free,
                    is_excused,
                )?;
            }
        }
        // The removal of a non-member or of the last voter may fail with the strict check's errors.
        let is_invalid = matches!(pending.call, Call::ChangeMembers(MembersChange::Remove(id))
            if result.is_err() && (self.is_removed(id) || self.voter_count() == 1));
        let is_change = matches!(pending.call, Call::ChangeMembers(_));
        if self.setup.strict_reconfig_check && is_change && !is_invalid {
            let (expected, actual) = (pending.expected_rejection.as_ref(), result.as_ref().err());
            strict::check_response(&mut self.facts, member, expected, actual)?;
        }
        self.check_leadership_confirmed(member, pending, result)?;
        self.check_response_timing(now_ns, machine, pending, result)?;
        self.check_lease_grant_or_renewal(pending, result)
    }

    /// Checks that a member was allowed to fail this request with `error`.
    fn check_error_response(
        &mut self,
        now_ns: u64,
        process: &Process,
        pending: &PendingRequest,
        error: &RequestError,
        is_fault_free: bool,
        is_excused: bool,
    ) -> Checked {
        let member = process.member;
        if *error == RequestError::Stopped && self.is_removed(member) {
            return Ok(()); // This error is legitimate: a removed member fails all pending requests and exits.
        }
        if *error == RequestError::Canceled && pending.canceled_in_term.is_some() {
            return Ok(());
        }
        // A write whose response needs an unobtainable value is applied, and times out at once.
        let is_lost = process.damage_search.has_bit_rot
            && *error == RequestError::Timeout
            && matches!(pending.call, Call::Propose(_));
        if is_lost || is_excused {
            self.contract
                .hold(Condition::Damage, Scope::Member(member.0), now_ns..=now_ns);
            return Ok(());
        }
        let kind = match &pending.call {
            Call::Propose(request) => request_kind(request),
            Call::Read(_) | Call::ReadTxn(_) => RequestCategory::Read,
            Call::Renew(_) | Call::TimeToLive(_) => RequestCategory::OfLeader,
            _ => RequestCategory::Other,
        };
        let waited = Duration::from_nanos(now_ns - pending.arrived_ns);
        let is_needless = is_fault_free && self.needs_fault(pending, error);
        let timeout = self.setup.options.request_timeout;
        let is_retried = is_needless && pending.is_forwarded && waited < timeout;
        let is_retried = self
            .coverage
            .exempts(is_retried, exemptions::RETRIED_RENEWAL);
        // A leader that has applied its own removal no longer tracks the other members.
        let is_wrong = !self.is_removed(member)
            && self.is_false_not_leader(process, pending, error)
            || is_needless && !is_retried;
        let symptom = match pending.call {
            Call::Renew(_) => Symptom::NeedlessRenewalError,
            _ => Symptom::NeedlessError,
        };
        self.facts.check(symptom, !is_wrong, || {
            let (member, call, error) = (show::member(member), &pending.call, show::error(error));
            let failure = format!("{error} after {waited:?}");
            format!("{member} failed a request ({call}) that no fault prevented: {failure}")
        })?;
        let timeout = match pending.is_forwarded {
            true => timeout.min(FORWARDED_RENEWAL),
            false => timeout,
        };
        contract::check_error(&mut self.facts, kind, error, waited, timeout)
    }

    /// Returns whether `error` is a `NotLeader` error that the member should not have returned. The
    /// error is wrong if both of these hold:
    ///
    /// - The member has been the leader ever since the request arrived.
    /// - Before responding, it had applied all entries from earlier terms.
    fn is_false_not_leader(
        &self,
        process: &Process,
        pending: &PendingRequest,
        error: &RequestError,
    ) -> bool {
        let position = self.raft.position(process.member);
        let last_applied = self.ledger.get(process.applied_before);
        *error == RequestError::NotLeader
            && position.leads
            && pending.own_leader_term == Some(position.term)
            && last_applied.is_some_and(|last_applied| last_applied.entry.term == position.term)
    }

    /// Returns whether `error` should be impossible without an injected fault. This is true for a
    /// timeout, provided that a leader had been elected before the request arrived. With the same
    /// condition, it is also true for a failed leadership transfer if the network and disk are
    /// fast.
    fn needs_fault(&self, pending: &PendingRequest, error: &RequestError) -> bool {
        let is_late = matches!(
            error,
            RequestError::Timeout | RequestError::TimeoutDueToLeaderFail
        );
        // A leadership transfer needs several messages and fsyncs, so it can fail on a slow cluster
        // without any fault. A failed transfer therefore implies a fault only if the network delay
        // and the fsync latency are each at most 1% of the election timeout.
        let Options { network, disk, .. } = &self.setup.options;
        let step_ns = network.delay_ns.max(disk.sync_ns);
        let is_failed_transfer = matches!(pending.call, Call::Transfer)
            && matches!(error, RequestError::Other(_))
            && step_ns * 100 <= self.setup.election_ns();
        (is_late || is_failed_transfer) && pending.latest_leader_term > 0
    }

    /// Checks that a successful response came before the request timeout, as measured by the
    /// member's clock.
    fn check_response_in_time(
        &mut self,
        member: MemberId,
        now: Time,
        pending: &PendingRequest,
    ) -> Checked {
        if !pending.has_timeout() {
            return Ok(());
        }
        let waited = now.since(pending.handled_at);
        let timeout = self.setup.options.request_timeout;
        let in_time = waited < timeout;
        self.facts.check("contract.patience", in_time, || {
            let (member, call) = (show::member(member), &pending.call);
            let limit = format!("the request timeout is {timeout:?}");
            format!("{member} served a request ({call}) after {waited:?}, but {limit}")
        })
    }

    /// Checks that a quorum confirmed the leader before `member` served a linearizable read or a
    /// lease renewal.
    fn check_leadership_confirmed(
        &mut self,
        member: MemberId,
        pending: &PendingRequest,
        result: &Reply,
    ) -> Checked {
        let (request, unconfirmed, deposed) = match result {
            Ok(Response::ReadReady) => (
                "a linearizable read",
                Symptom::UnconfirmedRead,
                "raft.confirmed".into(),
            ),
            Ok(Response::LeaseRenewed { .. }) => (
                "a lease renewal",
                Symptom::UnconfirmedRenewal,
                Symptom::UnconfirmedRenewal,
            ),
            _ => return Ok(()),
        };
        let (facts, raft) = (&mut self.facts, &self.raft);
        let position = raft.position(member);
        let term = position.term;
        if position.leads && pending.own_leader_term == Some(term) {
            let (history, since_ns) = (&raft.history, pending.arrived_ns);
            let confirmed = raft
                .confirmations
                .check(facts, history, member, request, term, since_ns);
            confirmed.shows(unconfirmed).map_err(|it| {
                match self.ledger.get(position.committed) {
                    Some(last) if last.entry.term < term => {
                        let detail = format!(
                            "{} had not yet committed an entry as leader in term {term}, but it \
                         served {request} without confirmation from a quorum",
                            show::member(member)
                        );
                        Violation::new(unconfirmed, detail)
                    }
                    _ => it,
                }
            })?;
        }
        let newest = pending.latest_leader_term;
        let newest = (newest, raft.leader_in(newest));
        read_index::check_not_deposed(facts, member, request, term, newest).shows(deposed)
    }

    /// Passes a successful lease grant or renewal to the lease checker.
    fn check_lease_grant_or_renewal(
        &mut self,
        pending: &PendingRequest,
        result: &Reply,
    ) -> Checked {
        let promise = |lease, ttl| Promise {
            lease,
            ttl,
            came_ns: pending.arrived_ns,
        };
        match (&pending.call, result) {
            (Call::Renew(lease), Ok(Response::LeaseRenewed { ttl })) if *ttl > 0 => {
                self.count("lease renewed");
                self.leases
                    .check_renewal(&mut self.facts, promise(*lease, *ttl))
            }
            (Call::Propose(_), Ok(Response::LeaseGrant(granted))) => self
                .leases
                .on_promise(&mut self.facts, promise(granted.id, granted.ttl)),
            _ => Ok(()),
        }
    }

    /// Checks the response to a proposal against the committed log.
    pub(crate) fn check_write_result(
        &mut self,
        now_ns: u64,
        process: &Process,
        ticket: Ticket,
        pending: &PendingRequest,
        request: &pb::InternalRaftRequest,
        result: &Reply,
    ) -> Checked {
        // A write that exceeds the quota can take effect even though its response is a no-space
        // error. `check_no_space_error` handles that case, and returns `true` for it.
        let is_no_space = matches!(result, Err(RequestError::NoSpace));
        if is_no_space && self.check_no_space_error(now_ns, process, ticket.0, request)? {
            return Ok(());
        }
        // A member rejects this write before proposing it. The client contract checks the cause.
        if is_no_space && self.ledger.indexes_of(ticket.0).is_empty() {
            return Ok(());
        }
        if !self.exempts_altered(process.member) {
            let committed = pending.commit_at_arrival;
            linearizability::check_write(
                &mut self.facts,
                &self.ledger,
                ticket.0,
                committed,
                result,
            )?;
        }
        if result.is_ok() {
            self.check_write_within_quota(process, pending, request)?;
            if ![PROBE, OPERATOR].contains(&pending.client) {
                self.count("write acknowledged");
            }
            durability::on_ack(&mut self.facts, &self.raft, &self.ledger, ticket.0)?;
        }
        Ok(())
    }

    /// Checks the response to a `LeaseLeases` or `LeaseTimeToLive` request. A member that has no
    /// leader is allowed to return a stale list of leases.
    pub(crate) fn check_lease_query(
        &mut self,
        now_ns: u64,
        process: &Process,
        pending: &PendingRequest,
        result: &Reply,
    ) -> Checked {
        self.check_lease_list(process, result)?;
        let member = process.member;
        let (about, reported): (_, Vec<_>) = match result {
            Ok(Response::LeaseLeases(listed)) if process.node.status().leader.is_some() => {
                (None, listed.leases.iter().map(|lease| lease.id).collect())
            }
            Ok(Response::LeaseTimeToLive(response)) => {
                let granted = self.leases.granted(response.id);
                check_remaining_ttl(&mut self.facts, member, response, granted, now_ns)?;
                // Check the lease's attached keys only if the member applied no entries in the step
                // that produced this response. Otherwise the store may have changed since the
                // response was built. Also skip a member whose data may be corrupted.
                if process.node.applied().0 == process.applied_before
                    && !self.corruption.is_altered(member)
                {
                    check_attached(&mut self.facts, member, response, &process.node.view())?;
                }
                let known = (response.granted_ttl > 0).then_some(response.id);
                (Some(response.id), known.into_iter().collect())
            }
            _ => return Ok(()),
        };
        let (facts, committed) = (&mut self.facts, pending.commit_at_arrival);
        check_listed(facts, &self.ledger, member, committed, about, &reported)
            .shows(Symptom::StaleLeaseQuery)
    }

    /// Checks a `LeaseLeases` response against the reference model. The model keeps no history of
    /// leases, only the set that exists after the last committed entry. The check therefore runs
    /// only if the member had applied that entry before it started on the current batch of inputs.
    fn check_lease_list(&mut self, process: &Process, result: &Reply) -> Checked {
        let member = process.member;
        let last = self.ledger.last();
        let applied = self.raft.position(member).applied;
        if let Ok(Response::LeaseLeases(response)) = result
            && process.applied_before == last
            && applied == last
        {
            let mut listed: Vec<_> = response.leases.iter().map(|lease| lease.id).collect();
            listed.sort_unstable();
            let expected: Vec<_> = self.ledger.model().leases().collect();
            convergence::check_leases(&mut self.facts, member, &listed, &expected)
                .shows(Symptom::WrongLeaseList)?;
        }
        Ok(())
    }
}

fn request_kind(request: &pb::InternalRaftRequest) -> RequestCategory {
    let is_txn = request.txn.is_some();
    RequestCategory::Proposal {
        puts: is_txn || request.put.is_some(),
        has_revision: is_txn || request.compaction.is_some(),
        grants: request.lease_grant.is_some(),
        // As in etcd, a grant of lease 0 fails like the revocation of an unknown lease.
        revokes: request.lease_revoke.is_some() || request.lease_grant.is_some_and(|it| it.id == 0),
    }
}
