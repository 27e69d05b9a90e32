//! What the oracles that follow the log of the whole cluster are told, turn by turn.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::boundary::{Output, Response};
use quorate_core::checkpoint::DATABASE;
use quorate_core::corruption::Finding;
use quorate_core::error::RequestError;
use quorate_core::types::{MemberId, Time};
use quorate_proto::etcdserverpb as pb;

use super::clients::Answer;
use super::machine::{OpenRequest, Promotion};
use super::workload::Call;
use super::{World, name};
use crate::check::contract::{self, Asked};
use crate::check::history::{self, Tampered};
use crate::check::lease::Promise;
use crate::check::raft::Raft;
use crate::check::told::{check_attached, check_left, check_told};
use crate::check::{Violation, configuration, confirmed, show};
use crate::load::Work;
use crate::random::{Purpose, Stream};
use crate::record;
use crate::trace::line;

/// Images that are read again when they are written, in a million.
const AUDIT_IMAGE_PPM: u32 = 200_000;

impl World {
    /// A client asks for something that concerns a lease.
    pub(super) fn note_lease_call(&mut self, call: &Call) {
        match call {
            Call::Renew(lease) => self.leases.on_touched(self.now_ns, *lease),
            Call::Propose(request) => {
                if let Some(revoke) = &request.lease_revoke {
                    self.leases.on_given_back(revoke.id);
                }
            }
            _ => {}
        }
    }

    /// A member has taken a turn, and before it had applied everything up to `before`.
    pub(super) fn judge_leases_of_turn(
        &mut self,
        member: MemberId,
        before: u64,
    ) -> Result<(), Violation> {
        let machine = &self.machines[&member];
        let process = machine.process.as_ref().expect("a running member");
        self.leases.on_rate(machine.clock.rate());
        let shown_from = |id: u64| {
            let mut machines = self.machines.iter();
            let by = machines.find(|(member, _)| member.0 & 0xffff == id >> 48);
            let process = by.and_then(|(_, machine)| machine.process.as_ref());
            process.map_or(0, |process| process.log_had.start)
        };
        let new = self.leases.seen() + 1;
        contract::check_once(&mut self.facts, &self.ledger, new, shown_from)?;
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

    /// A member refuses a request.
    pub(super) fn judge_error(
        &mut self,
        member: MemberId,
        open: &OpenRequest,
        error: &RequestError,
    ) -> Result<(), Violation> {
        if *error == RequestError::Stopped && self.is_removed(member) {
            return Ok(()); // It says so to all waiting clients, and ends.
        }
        let asked = match &open.call {
            Call::Propose(request) => asked(request),
            Call::Read(_) | Call::ReadTxn(_) => Asked::Read,
            Call::Renew(_) | Call::TimeToLive(_) => Asked::OfLeader,
            _ => Asked::Other,
        };
        let waited = Duration::from_nanos(self.now_ns - open.came_ns);
        let is_wrong = self.denies_to_lead(member, open, error) || self.loses(open, error);
        self.facts.expect("contract.error", !is_wrong, || {
            let call = &open.call;
            format!(
                "{} failed a request ({call}) that no fault prevented: {} after {waited:?}",
                show::member(member),
                show::error(error)
            )
        })?;
        let patience = self.options.request_timeout;
        contract::check_error(&mut self.facts, asked, error, waited, patience)
    }

    /// A member answers a request that it has not refused: its time must not be over by the member's own clock.
    pub(super) fn judge_patience(
        &mut self,
        member: MemberId,
        open: &OpenRequest,
    ) -> Result<(), Violation> {
        if !open.has_patience() {
            return Ok(());
        }
        let now = self.machines[&member].clock.read(self.now_ns);
        let (waited, patience) = (now.since(open.taken), self.options.request_timeout);
        self.facts
            .expect("contract.patience", waited < patience, || {
                format!(
                    "{} served a request ({}) after {waited:?}, but the request timeout is \
                     {patience:?}",
                    show::member(member),
                    open.call
                )
            })
    }

    /// After its turn a member owes no answer to a request whose time is over.
    pub(super) fn judge_waiting(&mut self, member: MemberId) -> Result<(), Violation> {
        let machine = &self.machines[&member];
        let process = machine.process.as_ref().expect("a running member");
        let taken = |open: &&OpenRequest| open.has_patience() && open.taken > Time(0);
        // Tickets ascend.
        let Some(oldest) = process.open.values().find(taken) else {
            return Ok(());
        };
        let now = machine.clock.read(self.now_ns);
        let waits = now.since(oldest.taken);
        let in_time = waits <= self.options.request_timeout + self.options.tick;
        self.facts.expect("contract.patience", in_time, || {
            format!(
                "{} has not responded to a request ({}) after {waits:?}, but the request timeout \
                 is {:?}",
                show::member(member),
                oldest.call,
                self.options.request_timeout
            )
        })
    }

    /// Whether a member says that it does not lead, although it has done so since it was asked, and had applied everything
    /// of earlier terms.
    fn denies_to_lead(&self, member: MemberId, open: &OpenRequest, error: &RequestError) -> bool {
        let position = self.raft.position(member);
        let process = self.machines[&member].process.as_ref();
        let had = process.and_then(|process| self.ledger.get(process.applied_before));
        *error == RequestError::NotLeader
            && position.leads
            && open.leads_in == Some(position.term)
            && had.is_some_and(|had| had.entry.term == position.term)
    }

    /// Whether a request got lost in a run in which nothing goes wrong, and leadership at most is handed over.
    fn loses(&self, open: &OpenRequest, error: &RequestError) -> bool {
        let is_late = matches!(
            error,
            RequestError::Timeout | RequestError::TimeoutDueToLeaderFail
        );
        // An election takes some ways and syncs, which must be short beside the time for it.
        let election_ns = self.options.election().as_nanos() as u64;
        let step_ns = self.options.network.delay_ns.max(self.options.disk.sync_ns);
        let is_kept = matches!(open.call, Call::Transfer)
            && matches!(error, RequestError::Other(_))
            && step_ns * 100 <= election_ns;
        (is_late || is_kept) && open.led > 0 && self.is_safety() && self.options.goes_well()
    }

    /// A member answers what only a confirmed leader may.
    pub(super) fn judge_confirmed(
        &mut self,
        member: MemberId,
        open: &OpenRequest,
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
                if position.leads && open.leads_in == Some(term) {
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
                        open.came_ns,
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
                let newest = (open.led, self.raft.leader_in(open.led));
                confirmed::check_term(&mut self.facts, member, request, term, newest)
            }
            _ => Ok(()),
        }
    }

    /// A member answers what concerns a lease.
    pub(super) fn judge_lease(
        &mut self,
        open: &OpenRequest,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        let promise = |lease, ttl| Promise {
            lease,
            ttl,
            came_ns: open.came_ns,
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

    /// A member tells of leases. Without a leader it may list those that it knows of.
    pub(super) fn judge_told(
        &mut self,
        member: MemberId,
        open: &OpenRequest,
        result: &Result<Response, RequestError>,
    ) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        let has_leader = || process.is_some_and(|process| process.node.status().leader.is_some());
        let (about, told): (_, Vec<_>) = match result {
            Ok(Response::LeaseLeases(listed)) if has_leader() => {
                (None, listed.leases.iter().map(|lease| lease.id).collect())
            }
            Ok(Response::LeaseTimeToLive(left)) => {
                let granted = self.leases.granted(left.id);
                check_left(&mut self.facts, member, left, granted, self.now_ns)?;
                // Only where nothing was applied meanwhile is it known which moment the keys are of.
                if let Some(process) = process
                    && process.node.applied().0 == process.applied_before
                    && !self.corruption.is_altered(member)
                {
                    check_attached(&mut self.facts, member, left, &process.node.view())?;
                }
                let known = (left.granted_ttl > 0).then_some(left.id);
                (Some(left.id), known.into_iter().collect())
            }
            _ => return Ok(()),
        };
        let (facts, ledger) = (&mut self.facts, &self.ledger);
        check_told(facts, ledger, member, open.floor, about, &told)
    }

    /// A member has written an image of its state: now and then it is read again.
    pub(super) fn audit_written_image(
        &mut self,
        member: MemberId,
        index: u64,
    ) -> Result<(), Violation> {
        let disk = &self.machines[&member].disk;
        if !self.image_audit.chance(AUDIT_IMAGE_PPM) || disk.is_spoilt() {
            return Ok(());
        }
        match disk.read_file(DATABASE) {
            Some(image) => self.judge_image(member, index, image),
            None => Ok(()),
        }
    }

    /// An image was written by a member or sent to it.
    pub(super) fn judge_image(
        &mut self,
        member: MemberId,
        index: u64,
        image: Bytes,
    ) -> Result<(), Violation> {
        if self.corruption.is_altered(member) {
            return Ok(());
        }
        self.count("image looked into");
        let known = (&self.ledger, &self.raft.history);
        self.snapshots
            .check(&mut self.facts, known, member, index, image)
    }

    /// What a member's leadership, if it leads, has let into the log and what it has accepted in this turn.
    pub(super) fn judge_changes(
        &mut self,
        member: MemberId,
        outputs: &[Output],
        promotions: &[Promotion],
    ) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        let process = process.expect("a running member");
        let node = &process.node;
        if !node.is_leader() {
            return Ok(());
        }
        let place = (node.term().0, node.applied().0);
        for output in outputs {
            if let Output::Write(write) = output {
                self.raft
                    .check_proposed(&mut self.facts, member, place, &write.entries)?;
            }
        }
        for Promotion {
            ticket, learner, ..
        } in promotions
        {
            let is_answer = |output: &Output| matches!(output, Output::Reply { ticket: it, .. } if it == ticket);
            // Its time may have been over before.
            let is_open = process.open.contains_key(ticket);
            if is_open && !outputs.iter().any(is_answer) {
                self.raft
                    .check_promotion(&mut self.facts, member, *learner)?;
            }
        }
        Ok(())
    }

    /// What a member tells its transport last is where the others are now.
    pub(super) fn judge_peers(
        &mut self,
        member: MemberId,
        outputs: &[Output],
    ) -> Result<(), Violation> {
        let told = outputs.iter().rev().find_map(|output| match output {
            Output::Peers(peers) => Some(peers),
            _ => None,
        });
        let machine = self.machines.get_mut(&member).expect("a member");
        let process = machine.process.as_mut().expect("a running member");
        let knew = std::mem::replace(&mut process.has_told_peers, true);
        let Some(told) = told else {
            let detail = || {
                format!(
                    "{} started without giving its transport a peer list",
                    show::member(member)
                )
            };
            return self.facts.expect("members.urls", knew, detail);
        };
        let told = told
            .iter()
            .map(|peer| (peer.member, peer.peer_urls.clone()));
        let applied = self.raft.position(member).applied;
        let addresses = &self.raft.addresses;
        addresses.check_told(&mut self.facts, member, applied, &told.collect())
    }

    /// The voters, as the member's Raft counts them.
    pub(super) fn judge_configuration(&mut self, member: MemberId) -> Result<(), Violation> {
        let process = self.machines[&member].process.as_ref();
        let node = &process.expect("a running member").node;
        let applied = node.applied().0;
        if applied < self.options.members {
            return Ok(()); // It is being founded, or knows nothing yet.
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

    /// A member has compared data.
    pub(super) fn judge_findings(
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
            if finding.kind.is_damage() {
                self.count("other data found");
            }
        }
        let voters = self.raft.history.last().voters.len();
        self.corruption
            .on_compared(&mut self.facts, voters, member, findings)
    }

    /// An alarm stands in the log.
    pub(super) fn judge_alarm(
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
                self.judge_no_space_alarm(MemberId(alarm.member_id))
            }
            _ => Ok(()),
        }
    }

    /// A client begins an operation; those on registers are recorded.
    pub(super) fn record_begin(&mut self, number: usize, call: &Call) {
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
        let operation = operation.expect("registers are put, read, swapped and deleted");
        self.recorder.begins(operation);
    }

    /// It hears something, or gives up.
    pub(super) fn record_end(&mut self, number: usize, answer: &Answer<'_>) {
        let now_ns = self.now_ns;
        self.recorder.ends(number as u64, |operation| match answer {
            Answer::Done(response) => history::answered(operation, now_ns, response),
            Answer::Read(range) => history::answered_read(operation, now_ns, range),
            Answer::Nothing => operation,
        });
    }

    /// The run is over: what clients of registers saw is judged from outside.
    pub(super) fn judge_history(&mut self) -> Result<(), Violation> {
        let recorded = self.recorder.take();
        record::add(|record| record.registers = recorded.clone());
        if recorded.0.is_empty() {
            return Ok(());
        }
        let stream = &mut Stream::new(self.seed, Purpose::Audit, 1);
        let tampered = history::check(&mut self.facts, &self.ledger, &recorded, stream)?;
        self.count("history judged from outside");
        self.count(match tampered {
            Tampered::Seen => "falsified history seen by both",
            Tampered::Explained => "falsified history another log explains",
            Tampered::Harmless => "falsified history that is as good",
            Tampered::Nothing => return Ok(()),
        });
        Ok(())
    }
}

fn asked(request: &pb::InternalRaftRequest) -> Asked {
    let is_txn = request.txn.is_some();
    Asked::Proposal {
        puts: is_txn || request.put.is_some(),
        has_revision: is_txn || request.compaction.is_some(),
        grants: request.lease_grant.is_some(),
        revokes: request.lease_revoke.is_some(),
    }
}
