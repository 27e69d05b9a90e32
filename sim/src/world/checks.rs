//! Connects the simulation to the checkers: passes them each member's steps and responses, and the
//! client history.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::boundary::{Output, Response};
use quorate_core::checkpoint::DATABASE;
use quorate_core::corruption::Finding;
use quorate_core::error::RequestError;
use quorate_core::types::{MemberId, Time};
use quorate_proto::etcdserverpb as pb;

use super::clients::ClientResult;
use super::machine::{PendingRequest, Promotion};
use super::workload::Call;
use super::{World, name};
use crate::check::contract::{self, RequestCategory};
use crate::check::history::{self, TamperVerdict};
use crate::check::lease::Promise;
use crate::check::lease_queries::{check_attached, check_listed, check_remaining_ttl};
use crate::check::raft::Raft;
use crate::check::{Violation, configuration, read_index, show};
use crate::load::Work;
use crate::random::{Purpose, Stream};
use crate::record;
use crate::trace::line;

/// The fraction of checkpoints that are read back and verified, in parts per million.
const AUDIT_CHECKPOINT_PPM: u32 = 200_000;

impl World {
    /// Informs the lease checker that a client has requested a renewal or revocation.
    pub(super) fn track_lease_call(&mut self, call: &Call) {
        match call {
            Call::Renew(lease) => self.leases.on_renewal_requested(self.now_ns, *lease),
            Call::Propose(request) => {
                if let Some(revoke) = &request.lease_revoke {
                    self.leases.on_revoke_requested(revoke.id);
                }
            }
            _ => {}
        }
    }

    /// Runs the lease and duplicate request checks after a node step. `before` is the member's
    /// applied index before the step.
    pub(super) fn check_leases_after_step(
        &mut self,
        member: MemberId,
        before: u64,
    ) -> Result<(), Violation> {
        let machine = &self.machines[&member];
        let process = machine.process.as_ref().expect("the member is running");
        self.leases.on_rate(machine.clock.rate());
        let first_recovered_index = |id: u64| {
            let mut machines = self.machines.iter();
            let by = machines.find(|(member, _)| member.0 & 0xffff == id >> 48);
            let process = by.and_then(|(_, machine)| machine.process.as_ref());
            process.map_or(0, |process| process.recovered_entries.start)
        };
        let new = self.leases.processed_index() + 1;
        contract::check_once(&mut self.facts, &self.ledger, new, first_recovered_index)?;
        self.leases
            .follow(&mut self.facts, self.now_ns, &self.ledger)?;
        let applied = process.node.applied().0;
        if applied <= before {
            return Ok(());
        }
        if self.corruption.is_altered(member) {
            return Ok(());
        }
        let view = process.node.view();
        let span = (before, applied);
        self.leases
            .check_keys(&mut self.facts, &self.ledger, member, span, &view)
    }

    /// Checks that a member was allowed to fail this request with `error`.
    pub(super) fn check_error_response(
        &mut self,
        member: MemberId,
        open: &PendingRequest,
        error: &RequestError,
    ) -> Result<(), Violation> {
        if *error == RequestError::Stopped && self.is_removed(member) {
            return Ok(()); // A removed member fails all pending requests and exits.
        }
        let kind = match &open.call {
            Call::Propose(request) => request_kind(request),
            Call::Read(_) | Call::ReadTxn(_) => RequestCategory::Read,
            Call::Renew(_) | Call::TimeToLive(_) => RequestCategory::OfLeader,
            _ => RequestCategory::Other,
        };
        let waited = Duration::from_nanos(self.now_ns - open.arrived_ns);
        let is_wrong = self.is_false_not_leader(member, open, error)
            || self.is_unexplained_failure(open, error);
        self.facts.expect("contract.error", !is_wrong, || {
            let call = &open.call;
            format!(
                "{} failed a request ({call}) that no fault prevented: {} after {waited:?}",
                show::member(member),
                show::error(error)
            )
        })?;
        let timeout = self.options.request_timeout;
        contract::check_error(&mut self.facts, kind, error, waited, timeout)
    }

    /// Checks that a successful response came before the request timeout, as measured by the
    /// member's clock.
    pub(super) fn check_response_in_time(
        &mut self,
        member: MemberId,
        open: &PendingRequest,
    ) -> Result<(), Violation> {
        if !open.has_timeout() {
            return Ok(());
        }
        let now = self.machines[&member].clock.read(self.now_ns);
        let (waited, timeout) = (now.since(open.handled_at), self.options.request_timeout);
        self.facts
            .expect("contract.patience", waited < timeout, || {
                format!(
                    "{} served a request ({}) after {waited:?}, but the request timeout is \
                     {timeout:?}",
                    show::member(member),
                    open.call
                )
            })
    }

    /// Checks that, after a node step, no pending request is past its timeout by more than one
    /// tick.
    pub(super) fn check_pending_timeouts(&mut self, member: MemberId) -> Result<(), Violation> {
        let machine = &self.machines[&member];
        let process = machine.process.as_ref().expect("the member is running");
        let is_timed = |open: &&PendingRequest| open.has_timeout() && open.handled_at > Time(0);
        // Tickets increase, so the first match is the oldest request.
        let Some(oldest) = process.pending.values().find(is_timed) else {
            return Ok(());
        };
        let now = machine.clock.read(self.now_ns);
        let waited = now.since(oldest.handled_at);
        let in_time = waited <= self.options.request_timeout + self.options.tick;
        self.facts.expect("contract.patience", in_time, || {
            format!(
                "{} has not responded to a request ({}) after {waited:?}, but the request timeout \
                 is {:?}",
                show::member(member),
                oldest.call,
                self.options.request_timeout
            )
        })
    }

    /// Returns whether a `NotLeader` error is wrong: the member has been leader since the request
    /// arrived, and had applied all entries from earlier terms.
    fn is_false_not_leader(
        &self,
        member: MemberId,
        open: &PendingRequest,
        error: &RequestError,
    ) -> bool {
        let position = self.raft.position(member);
        let process = self.machines[&member].process.as_ref();
        let last_applied = process.and_then(|process| self.ledger.get(process.applied_before));
        *error == RequestError::NotLeader
            && position.leads
            && open.own_leader_term == Some(position.term)
            && last_applied.is_some_and(|last_applied| last_applied.entry.term == position.term)
    }

    /// Returns whether a request timed out, or a leadership transfer failed, in a run whose only
    /// faults are leadership transfers.
    fn is_unexplained_failure(&self, open: &PendingRequest, error: &RequestError) -> bool {
        let is_late = matches!(
            error,
            RequestError::Timeout | RequestError::TimeoutDueToLeaderFail
        );
        // A transfer needs several messages and fsyncs, so it is required to succeed only if those
        // are fast compared with the election timeout.
        let election_ns = self.options.election().as_nanos() as u64;
        let step_ns = self.options.network.delay_ns.max(self.options.disk.sync_ns);
        let is_failed_transfer = matches!(open.call, Call::Transfer)
            && matches!(error, RequestError::Other(_))
            && step_ns * 100 <= election_ns;
        (is_late || is_failed_transfer)
            && open.latest_leader_term > 0
            && self.is_injecting_faults()
            && self.options.is_fault_free()
    }

    /// Checks that a linearizable read or a lease renewal was served only after a quorum confirmed
    /// the leader.
    pub(super) fn check_leadership_confirmed(
        &mut self,
        member: MemberId,
        open: &PendingRequest,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        match result {
            Ok(Response::ReadReady | Response::LeaseRenewed { .. }) => {
                let position = self.raft.position(member);
                let term = position.term;
                let request = match result {
                    Ok(Response::ReadReady) => "a linearizable read",
                    _ => "a lease renewal",
                };
                if position.leads && open.own_leader_term == Some(term) {
                    let Raft {
                        history,
                        confirmations,
                        ..
                    } = &self.raft;
                    let confirmed = confirmations.check_request(
                        &mut self.facts,
                        history,
                        member,
                        request,
                        term,
                        open.arrived_ns,
                    );
                    confirmed.map_err(|it| match self.ledger.get(position.committed) {
                        Some(last) if last.entry.term < term => {
                            let detail = format!(
                                "{} had not yet committed an entry as leader in term {term}, but \
                                 it served {request} without confirmation from a quorum",
                                show::member(member)
                            );
                            Violation::new(it.property, detail)
                        }
                        _ => it,
                    })?;
                }
                let newest = (
                    open.latest_leader_term,
                    self.raft.leader_in(open.latest_leader_term),
                );
                read_index::check_term(&mut self.facts, member, request, term, newest)
            }
            _ => Ok(()),
        }
    }

    /// Passes a successful lease grant or renewal to the lease checker.
    pub(super) fn check_lease_grant_or_renewal(
        &mut self,
        open: &PendingRequest,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        let promise = |lease, ttl| Promise {
            lease,
            ttl,
            came_ns: open.arrived_ns,
        };
        match (&open.call, result) {
            (Call::Renew(lease), Ok(Response::LeaseRenewed { ttl })) if *ttl > 0 => {
                self.count("lease renewed");
                self.leases
                    .on_renewed(&mut self.facts, promise(*lease, *ttl))
            }
            (Call::Propose(_), Ok(Response::LeaseGrant(granted))) => self
                .leases
                .on_granted(&mut self.facts, promise(granted.id, granted.ttl)),
            _ => Ok(()),
        }
    }

    /// Checks the response to a lease listing or a time-to-live request. A member without a leader
    /// may list stale leases.
    pub(super) fn check_lease_query(
        &mut self,
        member: MemberId,
        open: &PendingRequest,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        let has_leader = || process.is_some_and(|process| process.node.status().leader.is_some());
        let (about, reported): (_, Vec<_>) = match result {
            Ok(Response::LeaseLeases(listed)) if has_leader() => {
                (None, listed.leases.iter().map(|lease| lease.id).collect())
            }
            Ok(Response::LeaseTimeToLive(response)) => {
                let granted = self.leases.granted(response.id);
                check_remaining_ttl(&mut self.facts, member, response, granted, self.now_ns)?;
                // The attached keys can be checked only if this step applied no entries; otherwise
                // the response's index is unknown.
                if let Some(process) = process
                    && process.node.applied().0 == process.applied_before
                    && !self.corruption.is_altered(member)
                {
                    check_attached(&mut self.facts, member, response, &process.node.view())?;
                }
                let known = (response.granted_ttl > 0).then_some(response.id);
                (Some(response.id), known.into_iter().collect())
            }
            _ => return Ok(()),
        };
        let (facts, ledger) = (&mut self.facts, &self.ledger);
        check_listed(
            facts,
            ledger,
            member,
            open.commit_at_arrival,
            about,
            &reported,
        )
    }

    /// Reads back and verifies a random sample of the checkpoints that members write.
    pub(super) fn audit_written_checkpoint(
        &mut self,
        member: MemberId,
        index: u64,
    ) -> Result<(), Violation> {
        let disk = &self.machines[&member].disk;
        if !self.checkpoint_audit_stream.chance(AUDIT_CHECKPOINT_PPM) || disk.is_corrupted() {
            return Ok(());
        }
        match disk.read_file(DATABASE) {
            Some(bytes) => self.check_snapshot_contents(member, index, bytes),
            None => Ok(()),
        }
    }

    /// Checks that a checkpoint, snapshot or backup matches the committed log at `index`.
    pub(super) fn check_snapshot_contents(
        &mut self,
        member: MemberId,
        index: u64,
        bytes: Bytes,
    ) -> Result<(), Violation> {
        if self.corruption.is_altered(member) {
            return Ok(());
        }
        self.count("image looked into");
        let known = (&self.ledger, &self.raft.history);
        self.snapshots
            .check(&mut self.facts, known, member, index, bytes)
    }

    /// Checks the membership changes that a leader proposed in this step, and the learner
    /// promotions that it accepted.
    pub(super) fn check_membership_proposals(
        &mut self,
        member: MemberId,
        outputs: &[Output],
        promotions: &[Promotion],
    ) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        let process = process.expect("the member is running");
        let node = &process.node;
        if !node.is_leader() {
            return Ok(());
        }
        let position = (node.term().0, node.applied().0);
        for output in outputs {
            if let Output::Write(write) = output {
                self.raft
                    .check_proposed(&mut self.facts, member, position, &write.entries)?;
            }
        }
        for Promotion {
            ticket, learner, ..
        } in promotions
        {
            let is_response = |output: &Output| matches!(output, Output::Reply { ticket: it, .. } if it == ticket);
            // The request may already have timed out.
            let is_open = process.pending.contains_key(ticket);
            if is_open && !outputs.iter().any(is_response) {
                self.raft
                    .check_promotion(&mut self.facts, member, *learner)?;
            }
        }
        Ok(())
    }

    /// Checks that the last peer list that the node gave its transport matches the membership at
    /// its applied index.
    pub(super) fn check_peer_list(
        &mut self,
        member: MemberId,
        outputs: &[Output],
    ) -> Result<(), Violation> {
        let reported = outputs.iter().rev().find_map(|output| match output {
            Output::Peers(peers) => Some(peers),
            _ => None,
        });
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let process = machine.process.as_mut().expect("the member is running");
        let had_peers = std::mem::replace(&mut process.has_reported_peers, true);
        let Some(reported) = reported else {
            let detail = || {
                format!(
                    "{} started without giving its transport a peer list",
                    show::member(member)
                )
            };
            return self.facts.expect("members.urls", had_peers, detail);
        };
        let reported = reported
            .iter()
            .map(|peer| (peer.member, peer.peer_urls.clone()));
        let applied = self.raft.position(member).applied;
        let addresses = &self.raft.addresses;
        addresses.check_transport(&mut self.facts, member, applied, &reported.collect())
    }

    /// Checks that the member's Raft configuration matches the committed log at its applied index.
    pub(super) fn check_configuration(&mut self, member: MemberId) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        let node = &process.expect("the member is running").node;
        let applied = node.applied().0;
        if applied < self.options.members {
            return Ok(()); // The member has not applied the initial membership yet.
        }
        let expected = self.raft.history.at(applied);
        configuration::check(
            &mut self.facts,
            member,
            applied,
            &node.conf_state(),
            expected,
        )
    }

    /// Traces and checks the findings of a member's corruption check.
    pub(super) fn check_corruption_findings(
        &mut self,
        member: MemberId,
        findings: &[Finding],
    ) -> Result<(), Violation> {
        for finding in findings {
            let kind = finding.kind.to_string();
            self.trace
                .event(self.now_ns, &[14, member.0], kind.as_bytes(), || {
                    let what = format!("hash check of {}", name(finding.member));
                    line(&name(member), what, &kind)
                });
            if finding.kind.is_corruption() {
                self.count("other data found");
            }
        }
        let voters = self.raft.history.last().voters.len();
        self.corruption
            .on_compared(&mut self.facts, voters, member, findings)
    }

    /// Checks that a committed CORRUPT or NOSPACE alarm is justified.
    pub(super) fn check_alarm(
        &mut self,
        id: u64,
        alarm: &pb::AlarmRequest,
    ) -> Result<(), Violation> {
        let is_raised = alarm.action() == pb::alarm_request::AlarmAction::Activate;
        match alarm.alarm() {
            pb::AlarmType::Corrupt if is_raised => {
                self.count("alarm: CORRUPT");
                let member = MemberId(alarm.member_id);
                let voters = self.raft.history.last().voters.len();
                self.corruption
                    .on_alarm(&mut self.facts, voters, id, member)
            }
            pb::AlarmType::Nospace if is_raised => {
                self.check_no_space_alarm(MemberId(alarm.member_id))
            }
            _ => Ok(()),
        }
    }

    /// Adds the start of an operation to the linearizability history, if the client belongs to the
    /// register workload.
    pub(super) fn history_invoke(&mut self, number: usize, call: &Call) {
        if self.clients[number].group.work != Work::Register {
            return;
        }
        let (client, now_ns) = (number as u64, self.now_ns);
        let operation = match call {
            Call::Propose(request) => history::operation(client, now_ns, request),
            Call::Read(range) => Some(history::read(client, now_ns, range)),
            Call::ReadTxn(txn) => {
                let request = pb::InternalRaftRequest {
                    txn: Some(txn.clone()),
                    ..pb::InternalRaftRequest::default()
                };
                history::operation(client, now_ns, &request)
            }
            _ => None,
        };
        let operation = operation.expect("register clients only put, read, swap and delete");
        self.recorder.on_invoke(operation);
    }

    /// Adds an operation's response or timeout to the linearizability history.
    pub(super) fn history_complete(&mut self, number: usize, client_result: &ClientResult<'_>) {
        let now_ns = self.now_ns;
        self.recorder
            .on_return(number as u64, |operation| match client_result {
                ClientResult::Response(response) => {
                    history::with_response(operation, now_ns, response)
                }
                ClientResult::Read(range) => history::with_read_response(operation, now_ns, range),
                ClientResult::Failed => operation,
            });
    }

    /// Runs the black-box linearizability check on the register clients' history, at the end of the
    /// run.
    pub(super) fn check_client_history(&mut self) -> Result<(), Violation> {
        let recorded = self.recorder.take();
        record::add(|record| record.registers = recorded.clone());
        if recorded.0.is_empty() {
            return Ok(());
        }
        let stream = &mut Stream::new(self.seed, Purpose::Audit, 1);
        let tampered = history::check(&mut self.facts, &self.ledger, &recorded, stream)?;
        self.count("history judged from outside");
        self.count(match tampered {
            TamperVerdict::Seen => "falsified history seen by both",
            TamperVerdict::Explained => "falsified history another log explains",
            TamperVerdict::Harmless => "falsified history that is as good",
            TamperVerdict::Nothing => return Ok(()),
        });
        Ok(())
    }
}

fn request_kind(request: &pb::InternalRaftRequest) -> RequestCategory {
    let is_txn = request.txn.is_some();
    RequestCategory::Proposal {
        puts: is_txn || request.put.is_some(),
        has_revision: is_txn || request.compaction.is_some(),
        grants: request.lease_grant.is_some(),
        revokes: request.lease_revoke.is_some(),
    }
}
