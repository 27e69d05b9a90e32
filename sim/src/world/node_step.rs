//! The simulated driver loop: steps a member's node and executes its outputs.
//!
//! A *node step* mirrors one iteration of the server's consensus thread. It passes the whole inbox
//! to the node, flushes once, and executes the outputs in order.

use quorate_core::boundary::{Input, MembersChange, Output, Request};
use quorate_core::replica::Work;
use quorate_core::types::{Index, MemberId};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::Message;

use super::links::expected_rejection;
use super::machine::Promotion;
use super::{Event, ProcessEvent, World, compression, name};
use crate::check::members::Members;
use crate::check::raft::Position;
use crate::check::{Violation, purging, show, state};
use crate::network::Delivery;
use crate::random::mix;
use crate::trace::line;

/// The fraction of node steps after which the whole store is compared with the reference model, in
/// parts per million.
const AUDIT_CONTENT_PPM: u32 = 5_000;
/// The fraction of node steps after which the durable WAL is verified, in parts per million.
const AUDIT_DURABLE_PPM: u32 = 300;
/// A node step runs the member's internal invariant checks if the trace event count is a multiple
/// of this.
const INVARIANT_CHECK_INTERVAL: u64 = 16;
/// The probability that a sender is notified of an undelivered message, in parts per million.
const UNREACHABLE_PPM: u32 = 300_000;

impl World {
    /// Adds `input` to the member's inbox and schedules a node step. The input is dropped if the
    /// member is not running.
    pub(super) fn push_input(&mut self, member: MemberId, input: Input) {
        let step_ns = self.options.storage.turn_ns;
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let Some(process) = machine.process.as_mut() else {
            return;
        };
        process.inbox.push(input);
        let latency_ns = machine.timing.between(1_000, step_ns);
        self.schedule_step(member, self.now_ns + latency_ns);
    }

    /// Ensures that the member's next node step happens no later than `at_ns`.
    pub(super) fn schedule_step(&mut self, member: MemberId, at_ns: u64) {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let process = machine.process.as_mut().expect("the member is running");
        if process.next_step_ns.is_none_or(|planned| at_ns < planned) {
            process.next_step_ns = Some(at_ns);
            // Every step before a tick schedules that same tick, so avoid queuing duplicates.
            if !process.queued_steps_ns.contains(&at_ns) {
                process.queued_steps_ns.push(at_ns);
                self.schedule_in_process(at_ns, member, ProcessEvent::NodeStep);
            }
        }
    }

    pub(super) fn step_node(&mut self, member: MemberId) -> Result<(), Violation> {
        let now_ns = self.now_ns;
        self.save_size_before_step(member);
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let now = machine.clock.read(now_ns);
        let process = machine.process.as_mut().expect("the member is running");
        process.queued_steps_ns.retain(|queued| *queued > now_ns);
        if process.next_step_ns.is_none_or(|planned| planned > now_ns) {
            return Ok(()); // An earlier step has superseded this one.
        }
        process.next_step_ns = None;
        let applied_before = process.node.applied().0;
        process.applied_before = applied_before;
        process.was_leader = process.node.is_leader();
        let mut inputs = std::mem::replace(&mut process.inbox, std::mem::take(&mut self.inputs));
        if inputs.is_empty() || process.node.deadline() <= now {
            process.node.handle(now, Input::Wake);
        }
        for input in inputs.drain(..) {
            if let Input::Request { ticket, request } = &input
                && let Some(open) = process.pending.get_mut(ticket)
            {
                open.handled_at = now;
                open.expected_rejection =
                    expected_rejection(member, request, &process.node, &process.links, now);
            }
            process.links.on_input(&input, now);
            let promotion = promotion(&input, process.node.committed());
            process.promotions.extend(promotion);
            process.node.handle(now, input);
        }
        self.inputs = inputs;
        let mut outputs = std::mem::take(&mut self.outputs);
        process.node.flush(&mut outputs);
        process.node.check();
        let decisions: Vec<_> = process.node.take_decisions().collect();
        compression::step(self.seed, mix(now_ns ^ member.0), process);
        let applied = process.node.applied();
        let is_due = |promotion: &mut Promotion| promotion.after <= applied;
        let promotions: Vec<_> = process.promotions.extract_if(.., is_due).collect();
        for decision in decisions {
            self.trace_policy_decision(member, decision.step);
        }
        self.track_shrinking(member, &outputs);
        // Show the writes to the checkers first, because messages and responses from the same step
        // may depend on them.
        for output in &outputs {
            if let Output::Write(write) = output {
                self.cover_write(member, write);
                self.raft.on_write(&mut self.facts, member, write)?;
                self.checkpoints
                    .check_write(&mut self.facts, member, write)?;
            }
        }
        self.check_membership_proposals(member, &outputs, &promotions)?;
        self.observe_node(member, outputs.len())?;
        self.check_peer_list(member, &outputs)?;
        self.check_leases_after_step(member, applied_before)?;
        let mut advanced = false;
        for output in outputs.drain(..) {
            advanced |= matches!(output, Output::StoreAdvanced);
            self.execute_output(member, output)?;
            if self.machines[&member].process.is_none() {
                return Ok(());
            }
        }
        self.outputs = outputs;
        self.serve_watches(member, advanced)?;
        self.schedule_deadline_step(member);
        self.poll_triggers();
        self.check_pending_timeouts(member)?;
        self.audit(member)
    }

    /// Passes the node's term, role, commit index and applied index to the checkers and the trace.
    fn observe_node(&mut self, member: MemberId, outputs: usize) -> Result<(), Violation> {
        let process = self.machines[&member]
            .process
            .as_ref()
            .expect("the member is running");
        let position = Position {
            term: process.node.term().0,
            committed: process.node.committed().0,
            applied: process.node.applied().0,
            leads: process.node.is_leader(),
        };
        let before = self.raft.position(member);
        if position.leads && !before.leads {
            *self.counts.entry("leader elected").or_default() += 1;
            self.leases.on_leader(self.now_ns);
        }
        self.raft
            .on_position(&mut self.facts, &mut self.ledger, member, position)?;
        let view = process.node.view();
        if !self.corruption.is_altered(member) {
            state::check_revisions(
                &mut self.facts,
                &self.ledger,
                member,
                position.applied,
                &view,
            )?;
        }
        self.checkpoints
            .check_applied(&mut self.facts, member, position.applied)?;
        if position.applied != before.applied {
            self.check_configuration(member)?;
            self.cover_membership_change();
        }
        self.cover_position(member, before, position)?;
        let Position {
            term,
            committed,
            applied,
            leads,
        } = position;
        let words = [
            1,
            member.0,
            term,
            committed,
            applied,
            u64::from(leads),
            outputs as u64,
        ];
        self.trace.event(self.now_ns, &words, &[], || {
            let role = if leads { " (leader)" } else { "" };
            let state = format!("term {term} commit {committed} applied {applied}{role}");
            line(&name(member), "step", state)
        });
        self.record_node_step(member, before, position);
        Ok(())
    }

    fn execute_output(&mut self, member: MemberId, output: Output) -> Result<(), Violation> {
        match output {
            Output::Send { to, message } => self.send(member, to, &message)?,
            Output::SendSnapshot { to, message } => self.send_snapshot(member, to, message)?,
            Output::Discard(install) => {
                self.count("snapshot discarded");
                self.queue_wal_work(member, Work::Discard(install));
            }
            Output::Write(write) => {
                let entries = write.entries.iter().fold(0, |sum, entry| sum + entry.index);
                self.trace_member_event("wants a write", member, write.number.0 << 32 | entries);
                self.record_write(member, &write);
                self.queue_wal_work(member, Work::Append(write));
            }
            Output::ReadEntries {
                first,
                last,
                bytes_max,
            } => {
                self.count("old entries read");
                self.queue_wal_work(
                    member,
                    Work::Read {
                        first,
                        last,
                        bytes_max,
                    },
                );
            }
            Output::Checkpoint(job) => {
                let (index, applied) = (job.index().0, self.raft.position(member).applied);
                purging::CheckpointIndexes::check_requested(
                    &mut self.facts,
                    member,
                    index,
                    applied,
                )?;
                self.schedule_checkpoint(member, job);
            }
            Output::Reply { ticket, result } => self.on_reply(member, ticket, result)?,
            Output::GatherHashes {
                number,
                revision,
                peers,
            } => self.gather_hashes(member, number, revision, peers)?,
            Output::Compared(findings) => self.check_corruption_findings(member, &findings)?,
            Output::StoreAdvanced | Output::Peers(_) | Output::Token(_) => {}
            Output::Stop(_) if self.is_removed(member) => {
                self.count("removed member said farewell");
                self.switch_off(member);
            }
            Output::Stop(reason) => {
                // No simulated request should make a member stop.
                return Err(Violation::new(
                    "contract.output",
                    format!("{} stopped unexpectedly: {reason}", show::member(member)),
                ));
            }
        }
        Ok(())
    }

    fn send(&mut self, from: MemberId, to: MemberId, message: &Message) -> Result<(), Violation> {
        self.raft.on_send(&mut self.facts, from, message)?;
        self.cover_message(message);
        let before = self.network.counts();
        let sent = self.network.send(self.now_ns, from, to, message);
        let count = u64::from(sent.first.is_some()) + u64::from(sent.again.is_some());
        let words = [2, from.0, to.0, count];
        let bytes = sent
            .first
            .as_ref()
            .map_or(&[][..], |delivery| &delivery.bytes);
        self.trace.event(self.now_ns, &words, bytes, || {
            let kind = message.kind().map(|kind| kind.as_str_name());
            let rejected = if message.reject { " rejected" } else { "" };
            let suffix = match count {
                0 => " (dropped)",
                1 => "",
                _ => " (duplicated)",
            };
            let content = format!(
                "{} term {} index {} commit {} entries {}{rejected}{suffix}",
                kind.unwrap_or("?"),
                message.term,
                message.index,
                message.commit,
                message.entries.len(),
            );
            line(&name(from), format_args!("sends to {}", name(to)), content)
        });
        self.record_sent((from, to), message, before);
        if sent.is_refused {
            self.maybe_report_unreachable(from, to);
        }
        for delivery in [sent.first, sent.again].into_iter().flatten() {
            self.schedule(delivery.at_ns, Event::Deliver(delivery));
        }
        Ok(())
    }

    pub(super) fn on_delivery(&mut self, delivery: Delivery) {
        let (from, to) = (delivery.from, delivery.to);
        self.trace.event(
            self.now_ns,
            &[3, from.0, to.0, delivery.number],
            &[],
            || {
                let action = format!("receives from {}", name(from));
                line(
                    &name(to),
                    action,
                    format_args!("message {}", delivery.number),
                )
            },
        );
        let sent_ns = delivery.sent_ns;
        let (before, link) = (self.network.counts(), (from, to, delivery.number));
        let message = self.network.arrive(delivery);
        self.record_arrival(link, before);
        let is_up = self.machines[&to].process.is_some();
        if let (Some(message), true) = (message, is_up) {
            self.raft.confirmations.on_delivery(&message, sent_ns);
            return self.push_input(to, Input::Receive { from, message });
        }
        self.maybe_report_unreachable(from, to);
    }

    /// Notifies the sender, with probability `UNREACHABLE_PPM`, that a message to `to` was not
    /// delivered.
    fn maybe_report_unreachable(&mut self, from: MemberId, to: MemberId) {
        let sender = self
            .machines
            .get_mut(&from)
            .expect("the member has a machine");
        if sender.process.is_some() && sender.timing.chance(UNREACHABLE_PPM) {
            self.push_input(from, Input::Unreachable(to));
        }
    }

    /// Schedules a node step for the next timer deadline of the node or its watch hub.
    fn schedule_deadline_step(&mut self, member: MemberId) {
        let machine = &self.machines[&member];
        let process = machine.process.as_ref().expect("the member is running");
        let deadline = process.node.deadline().min(process.hub.deadline());
        if let Some(at_ns) = machine.clock.when(deadline) {
            self.schedule_step(member, at_ns.max(self.now_ns + 1_000));
        }
    }

    /// Occasionally runs the checks that are too expensive for every node step.
    fn audit(&mut self, member: MemberId) -> Result<(), Violation> {
        if self.trace.events().is_multiple_of(INVARIANT_CHECK_INTERVAL) {
            let process = self.machines[&member].process.as_ref();
            let process = process.expect("the member is running");
            process.node.check_content();
            process.hub.check();
        }
        if self.audit_stream.chance(AUDIT_CONTENT_PPM) {
            self.audit_content(member)?;
        }
        if self.audit_stream.chance(AUDIT_DURABLE_PPM) {
            self.audit_durable_wal(member)?;
        }
        Ok(())
    }

    pub(super) fn audit_content(&mut self, member: MemberId) -> Result<(), Violation> {
        if self.corruption.is_altered(member) {
            return Ok(());
        }
        let process = self.machines[&member]
            .process
            .as_ref()
            .expect("the member is running");
        let applied = process.node.applied().0;
        if applied >= self.options.members {
            let listed = process.node.status().members;
            let (learners, voters) = listed.iter().partition(|member| member.is_learner);
            let ids =
                |members: Vec<&pb::Member>| members.iter().map(|it| MemberId(it.id)).collect();
            let found = Members::new(ids(voters), ids(learners));
            let urls = listed
                .iter()
                .map(|it| (MemberId(it.id), it.peer_urls.clone()));
            let urls = urls.collect();
            let addresses = &self.raft.addresses;
            addresses.check(&mut self.facts, member, applied, &urls)?;
            let history = &self.raft.history;
            history.check(&mut self.facts, member, applied, &found)?;
            self.check_configuration(member)?;
        }
        self.audit_auth(member)?;
        let process = self.machines[&member].process.as_ref();
        let view = process.expect("the member is running").node.view();
        state::check_content(&mut self.facts, &self.ledger, member, &view)?;
        self.check_reported_size(member, &view)?;
        // Also hash at a multiple of 8, so that members at different revisions can be compared.
        let rounded = view.revision().0 / 8 * 8;
        for revision in [0, rounded] {
            let at = if revision == 0 {
                view.revision().0
            } else {
                revision
            };
            if self.ledger.model().is_empty_at(at) {
                continue; // With no rows left, etcd's hash depends on timing (core/src/mvcc/hash.rs).
            }
            if let Some(hash) = self
                .hashes
                .check(&mut self.facts, member, &view, revision)?
            {
                let words = [7, member.0, u64::from(hash.hash)];
                self.trace.event(self.now_ns, &words, &[], || {
                    line(&name(member), "computes HashKV", show::hash(hash))
                });
            }
        }
        Ok(())
    }
}

/// Returns the learner promotion that `input` requests, if any.
fn promotion(input: &Input, after: Index) -> Option<Promotion> {
    match input {
        Input::Request {
            ticket,
            request: Request::ChangeMembers(MembersChange::Promote(learner)),
        } => Some(Promotion {
            ticket: *ticket,
            learner: *learner,
            after,
        }),
        _ => None,
    }
}
