//! The simulated main loop of a member. It passes inputs to the member's node (its sans-IO state
//! machine) and executes the node's outputs.
//!
//! A *node step* mirrors one iteration of the server's consensus thread. The step passes all queued
//! inputs to the node, calls the node's `flush` once, and executes the outputs in order.

use quorate_core::boundary::{Input, Output};
use quorate_core::policy::Step;
use quorate_core::replica::Work;
use quorate_core::types::MemberId;
use quorate_proto::raftpb::Message;

use super::event::{Event, ProcessEvent};
use super::links::{LINK_POLL_NS, link_changes};
use super::machine::Promotion;
use super::{World, compression};
use crate::check::purging::CheckpointIndexes;
use crate::check::{Violation, show};
use crate::initial_members::name;
use crate::network::Delivery;
use crate::random::mix;
use crate::trace::line;

/// The probability that the simulator notifies the sender when a Raft message cannot be delivered,
/// in parts per million.
const UNREACHABLE_PPM: u32 = 300_000;

impl World {
    /// Adds `input` to the member's inbox, and schedules the simulation step in which the member's
    /// Raft node processes the inbox. The input is dropped if the member is not running.
    pub(super) fn push_input(&mut self, member: MemberId, input: Input) {
        let step_ns = self.setup.options.storage.turn_ns;
        let machine = &mut self.machines[&member];
        let Some(process) = machine.process.as_mut() else {
            return;
        };
        process.inbox.push(input);
        let latency_ns = machine.timing.between(1_000, step_ns);
        self.schedule_step(member, self.now_ns + latency_ns);
    }

    /// If the member is running, schedules its Raft state machine to run one microsecond from now.
    pub(super) fn wake(&mut self, member: MemberId) {
        if self.machines.is_running(member) {
            self.schedule_step(member, self.now_ns + 1_000);
        }
    }

    /// Ensures that the simulator runs the member's Raft node again no later than `at_ns`.
    fn schedule_step(&mut self, member: MemberId, at_ns: u64) {
        let process = self.machines.process_mut(member);
        if process.next_step_ns.is_none_or(|planned| at_ns < planned) {
            process.next_step_ns = Some(at_ns);
            // The member's timers request a step after every step, often for the same deadline. Do
            // not queue a second event for a time that already has one.
            if !process.queued_steps_ns.contains(&at_ns) {
                process.queued_steps_ns.push(at_ns);
                self.schedule_in_process(at_ns, member, ProcessEvent::NodeStep);
            }
        }
    }

    pub(super) fn step_node(&mut self, member: MemberId) -> Result<(), Violation> {
        let now_ns = self.now_ns;
        let now = self.machines[&member].clock.read(now_ns);
        let process = self.machines.process_mut(member);
        if self.setup.has_quota() {
            process.save_size_before_step();
        }
        process.queued_steps_ns.retain(|queued| *queued > now_ns);
        if process.next_step_ns.take_if(|at| *at <= now_ns).is_none() {
            return Ok(()); // This event is stale: a step that was scheduled for an earlier time has replaced it.
        }
        let (mut outputs, promotions) = process.step(now);
        let decisions: Vec<_> = process.node.take_decisions().collect();
        compression::step(self.setup.seed, mix(now_ns ^ member.0), process);
        if self.setup.has_quota() {
            process.track_shrinking(&outputs);
        }
        for decision in decisions {
            self.trace_policy_decision(member, decision.step);
        }
        self.observe_step(member, &outputs, &promotions)?;
        let mut advanced = false;
        for output in outputs.drain(..) {
            advanced |= matches!(output, Output::StoreAdvanced);
            self.execute_output(member, output)?;
            if !self.machines.is_running(member) {
                return Ok(());
            }
        }
        self.machines.process_mut(member).outputs = outputs;
        self.serve_watches(member, advanced);
        self.schedule_deadline_step(member);
        self.poll_triggers();
        let machine = &self.machines[&member];
        self.checks.check_pending_timeouts(machine.process(), now)?;
        self.checks.audit(machine, &mut self.recorder)
    }

    /// Runs the checkers on the result of one step of `member`'s Raft node, and adds the step to
    /// the run's event trace. This happens before the simulator executes any of the step's
    /// `outputs`.
    fn observe_step(
        &mut self,
        member: MemberId,
        outputs: &[Output],
        promotions: &[Promotion],
    ) -> Result<(), Violation> {
        let process = self.machines.process_mut(member);
        let is_first_step = !std::mem::replace(&mut process.has_stepped, true);
        let (checks, machines) = (&mut self.checks, &self.machines);
        let (machine, before) = (&machines[&member], checks.raft.position(member));
        checks.check_writes(member, outputs)?;
        checks.check_membership_proposals(machine.process(), outputs, promotions)?;
        let position = checks.check_position(self.now_ns, machine.process())?;
        if position.applied != before.applied
            && checks
                .coverage
                .is_new_membership(checks.raft.history.changes())
            && self.healing.is_injecting_faults()
            && self.faults.has_injected_failure()
        {
            checks.coverage.mark("run with changes under faults");
        }
        checks.on_progress(machines, member, before)?;
        let has_bit_rot = self.faults.member_with_bit_rot(machines) == Some(member);
        self.recorder.trace_step(member, position, outputs.len());
        self.recorder
            .node_step(machine, checks, before, has_bit_rot);
        checks.check_peer_list(member, outputs, is_first_step)?;
        checks.check_leases_after_step(self.now_ns, machines, member)
    }

    /// Records a decision that the leader's automatic membership management has made. The decision
    /// is added to the run's statistics and to its event trace.
    fn trace_policy_decision(&mut self, leader: MemberId, step: Step) {
        let (count, subject) = match step {
            Step::Promote(id) => ("learner promoted by its leader", id),
            Step::Remove(id) => ("lost member removed by its leader", id),
            Step::HandOver(id) => ("slow disk left by its leader", id),
        };
        self.count(count);
        self.recorder.member_event(count, leader, subject.0);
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
                self.recorder.write(member, &write);
                self.queue_wal_work(member, Work::Append(write));
            }
            Output::ReadEntries {
                first,
                last,
                bytes_max,
            } => {
                self.count("old entries read");
                let read = Work::Read {
                    first,
                    last,
                    bytes_max,
                };
                self.queue_wal_work(member, read);
            }
            Output::Checkpoint(job) => {
                let (index, applied) = (job.index().0, self.checks.raft.position(member).applied);
                CheckpointIndexes::check_requested(&mut self.checks.facts, member, index, applied)?;
                self.schedule_checkpoint(member, job);
            }
            Output::Reply { ticket, result } => self.on_reply(member, ticket, result)?,
            Output::GatherHashes {
                number,
                revision,
                peers,
            } => self.gather_hashes(member, number, revision, peers)?,
            Output::Compared(findings) => {
                self.checks
                    .check_corruption_findings(member, &findings, &mut self.recorder)?
            }
            Output::StoreAdvanced | Output::Peers(_) | Output::Token(_) => {}
            Output::Stop(_) if self.checks.is_removed(member) => {
                self.count("removed member said farewell");
                self.switch_off(member);
            }
            Output::Stop(reason) => {
                // No simulated request should make a member stop.
                let detail = format!("{} stopped unexpectedly: {reason}", show::member(member));
                return Err(Violation::new("contract.output", detail));
            }
        }
        Ok(())
    }

    fn send(&mut self, from: MemberId, to: MemberId, message: &Message) -> Result<(), Violation> {
        let checks = &mut self.checks;
        checks.raft.on_send(&mut checks.facts, from, message)?;
        checks.coverage.on_message(message);
        let before = self.network.counts();
        let sent = self.network.send(self.now_ns, from, to, message);
        self.recorder.trace_send(from, to, message, &sent);
        self.recorder
            .sent((from, to), message, &self.network, before);
        if sent.is_refused {
            self.maybe_report_unreachable(from, to);
        }
        self.schedule_deliveries([sent.first, sent.again].into_iter().flatten());
        Ok(())
    }

    pub(super) fn on_delivery(&mut self, delivery: Delivery) {
        let (from, to) = (delivery.from, delivery.to);
        let (number, sent_ns) = (delivery.number, delivery.sent_ns);
        self.recorder.trace(&[3, from.0, to.0, number], &[], || {
            let action = format!("receives from {}", name(from));
            line(&name(to), action, format_args!("message {number}"))
        });
        let Some(message) = self.arrive(delivery) else {
            return self.maybe_report_unreachable(from, to);
        };
        self.checks
            .raft
            .confirmations
            .on_delivery(&message, sent_ns);
        self.push_input(to, Input::Receive { from, message });
    }

    /// Handles the arrival of a Raft message at its recipient, and returns the message. Returns
    /// `None` if the network drops the message or the recipient is down.
    pub(super) fn arrive(&mut self, delivery: Delivery) -> Option<Message> {
        let link = (delivery.from, delivery.to, delivery.number);
        let is_up = self.machines.is_running(delivery.to);
        let before = self.network.counts();
        let message = self.network.arrive(delivery);
        let counts = (before, self.network.counts());
        self.recorder.arrival(link, counts, is_up);
        message.filter(|_| is_up)
    }

    /// Notifies the sender, with probability `UNREACHABLE_PPM`, that a message to `to` was not
    /// delivered.
    fn maybe_report_unreachable(&mut self, from: MemberId, to: MemberId) {
        let sender = &mut self.machines[&from];
        if sender.process.is_some() && sender.timing.chance(UNREACHABLE_PPM) {
            self.push_input(from, Input::Unreachable(to));
        }
    }

    /// Schedules the member to run again when its next timer expires. Both the Raft node and the
    /// watch server (`hub`) have timers, so the earlier deadline is used.
    fn schedule_deadline_step(&mut self, member: MemberId) {
        let machine = &self.machines[&member];
        let process = machine.process();
        let deadline = process.node.deadline().min(process.hub.deadline());
        if let Some(at_ns) = machine.clock.when(deadline) {
            self.schedule_step(member, at_ns.max(self.now_ns + 1_000));
        }
    }

    /// Notifies each running member of the links that have gone up or down since the last poll.
    pub(super) fn poll_links(&mut self) {
        for (member, change) in link_changes(&self.machines, &self.network) {
            self.push_input(member, change);
        }
        self.schedule_after(LINK_POLL_NS, Event::PollLinks);
    }
}
