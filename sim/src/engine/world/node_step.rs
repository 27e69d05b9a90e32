//! Runs the steps of a member's node, checks their results, and carries its messages over the
//! network.

use quorate_core::availability::Extension;
use quorate_core::internal::{Input, Output, StopReason};
use quorate_core::policy::Step;
use quorate_core::types::MemberId;
use quorate_proto::raftpb::Message;

use super::World;
use super::event::Event;
use super::links::{LINK_POLL_NS, link_changes};
use super::machine::Promotion;
use crate::check::purging::CheckpointIndexes;
use crate::check::{Violation, show};
use crate::engine::machine::Effect;
use crate::runtime::initial_members::name;
use crate::runtime::network::Delivery;
use crate::runtime::trace::line;

/// The probability that the simulator notifies the sender when a Raft message cannot be delivered,
/// in parts per million.
const UNREACHABLE_PPM: u32 = 300_000;

impl World {
    /// Adds `input` to the member's inbox, and schedules the simulation step in which the member's
    /// Raft node processes the inbox. The input is dropped if the member is not running.
    pub(super) fn push_input(&mut self, member: MemberId, input: Input) {
        if self.machines.is_running(member) {
            let step_ns = self.setup.options.storage.turn_ns;
            let timeliness = &mut self.checks.timeliness;
            timeliness.on_input(self.now_ns, step_ns, member, &input);
            self.majority.on_input(&input);
        }
        self.drive(member, |it, now_ns| it.push_input(now_ns, input));
    }

    /// If the member is running, schedules its Raft state machine to run one microsecond from now.
    pub(super) fn wake(&mut self, member: MemberId) {
        self.drive(member, |it, now_ns| it.wake(now_ns));
    }

    pub(super) fn step_node(&mut self, member: MemberId) -> Result<(), Violation> {
        let now_ns = self.now_ns;
        let now = self.machines[&member].clock.read(now_ns);
        let machine = &mut self.machines[&member];
        if self.setup.has_quota() {
            machine.process_mut().save_size_before_step();
        }
        let stepped = machine.step(now_ns, |it, node, input, now| {
            if let (true, Input::Receive { from, message }) = (self.setup.auto_rejoin, input)
                && Extension::of(message) != Some(Extension::Report)
            {
                it.last_heard.insert(*from, now);
            }
            it.on_input(member, node, input, now)
        });
        let Some(mut outputs) = stepped else {
            return Ok(());
        };
        let process = machine.process_mut();
        let promotions = process.take_decided_promotions();
        let (mut decisions, mut queries) = (Vec::new(), Vec::new());
        outputs.retain(|output| {
            match output {
                Output::Decided(decision) => decisions.push(decision.clone()),
                Output::FetchValue(query) => queries.push(*query.clone()),
                Output::Measured(_) => {}
                _ => return true,
            }
            false
        });
        if self.setup.has_quota() {
            process.track_shrinking(&outputs);
        }
        self.observe_adaptive_actions(member, &mut decisions)?;
        for decision in &decisions {
            self.trace_policy_decision(member, decision.step);
        }
        self.observe_damage(member)?;
        self.fetch_values(member, queries)?;
        let stop_reason = outputs.iter().find_map(|output| match output {
            Output::Stop(reason) => Some(reason),
            _ => None,
        });
        if let Some(reason @ StopReason::LostState(cause)) = stop_reason {
            if self.check_exit_for_value(member, cause)? && !self.setup.auto_rejoin {
                self.exit_on_corruption(member, &cause.with_remedy());
                return Ok(());
            }
            if self.setup.auto_rejoin {
                // The server restarts only after damage.
                self.checks
                    .expect("repair.completes", reason.damage().is_some(), || {
                        let member = show::member(member);
                        format!("{member} lost its state, but did not report damage: {cause}")
                    })?;
                return self.condemn(member, cause.clone());
            }
        }
        self.observe_step(member, &outputs, &promotions)?;
        let at = (now_ns, self.mishandled_messages());
        self.checks
            .check_step_timing(at, &self.machines, member, &outputs, &decisions)?;
        for output in outputs.drain(..) {
            self.execute_output(member, output)?;
            if !self.machines.is_running(member) {
                return Ok(());
            }
        }
        let ready = self.drive(member, |it, now_ns| it.finish_step(now_ns, outputs));
        self.serve_watches(member, &ready);
        self.check_held_proposals(member, now)?;
        self.poll_triggers();
        let machine = &self.machines[&member];
        self.checks
            .check_watch_streams(now_ns, machine.process(), &self.workload.watchers)?;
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
        let has_bit_rot = machine.process().damage_search.has_bit_rot;
        self.recorder.trace_step(member, position, outputs.len());
        self.recorder
            .node_step(machine, checks, before, has_bit_rot);
        checks.check_peer_list(member, outputs, is_first_step)?;
        checks.check_leases_after_step(self.now_ns, machines, member)?;
        if position.leads && !before.leads {
            self.on_elected(member);
        }
        Ok(())
    }

    /// Records the damage that the member has found in its files, which must be real.
    fn observe_damage(&mut self, member: MemberId) -> Result<(), Violation> {
        let machine = &self.machines[&member];
        for damage in &machine.process().damage_search.reported {
            let text = damage.to_string();
            self.checks.coverage.count("damage found while running");
            self.recorder.trace(&[11, member.0], text.as_bytes(), || {
                line(&name(member), "finds damage", &text)
            });
            let is_real = machine.may_see_corruption();
            self.checks.expect("durable.recovered", is_real, || {
                format!(
                    "{} reported damage on an intact disk: {text}",
                    show::member(member)
                )
            })?;
        }
        Ok(())
    }

    /// Records a decision that the leader's automatic membership management has made. The decision
    /// is added to the run's statistics and to its event trace.
    fn trace_policy_decision(&mut self, leader: MemberId, step: Step) {
        let (count, subject) = match step {
            Step::Promote(id) => ("learner promoted by its leader", id),
            Step::Remove(id) => ("lost member removed by its leader", id),
            Step::HandOver(id) => ("slow disk left by its leader", id),
        };
        match step {
            Step::Remove(id) => drop(self.rejoins.dismissed.insert(id)),
            Step::HandOver(_) => {
                self.majority.on_transfer();
                self.on_automatic_move();
            }
            Step::Promote(_) => {}
        }
        self.majority.end_episode();
        self.count(count);
        self.recorder.member_event(count, leader, subject.0);
    }

    fn execute_output(&mut self, member: MemberId, output: Output) -> Result<(), Violation> {
        self.observe_output(member, &output)?;
        let Some(effect) = self.drive(member, |it, now_ns| it.execute(now_ns, output)) else {
            return Ok(());
        };
        match effect {
            Effect::Send(to, message) => self.send(member, to, &message)?,
            Effect::SendSnapshot(to, message) => self.send_snapshot(member, to, message)?,
            Effect::Reply(ticket, result) => self.on_reply(member, ticket, result)?,
            Effect::GatherHashes {
                number,
                revision,
                peers,
            } => self.gather_hashes(member, number, revision, peers)?,
            Effect::Compared(findings) => {
                self.checks
                    .check_corruption_findings(member, &findings, &mut self.recorder)?
            }
            Effect::Peers(peers) if self.application.is_some() => {
                self.connect_peers(member, &peers)
            }
            Effect::Stop(_) if self.application.is_some() && self.checks.is_removed(member) => {
                self.retire_machine(member)
            }
            // The simulated network reaches every machine.
            Effect::Peers(_) => {}
            Effect::Stop(_) if self.checks.is_removed(member) && self.may_return(member) => {
                self.resume_removed(member)?
            }
            Effect::Stop(_) if self.checks.is_removed(member) => {
                self.count("removed member said farewell");
                self.switch_off(member);
            }
            Effect::Stop(reason) => {
                // No simulated request should make a member stop.
                let detail = format!("{} stopped unexpectedly: {reason}", show::member(member));
                return Err(Violation::new("contract.output", detail));
            }
        }
        Ok(())
    }

    /// Records and checks an output that the machine queues for one of its disk threads.
    fn observe_output(&mut self, member: MemberId, output: &Output) -> Result<(), Violation> {
        match output {
            Output::Discard(_) => self.count("snapshot discarded"),
            Output::Write(write) => self.recorder.write(member, write),
            Output::ReadEntries { .. } => self.count("old entries read"),
            Output::Checkpoint(job) => {
                self.count("checkpoint started");
                let (index, applied) = (job.index().0, self.checks.raft.position(member).applied);
                CheckpointIndexes::check_requested(&mut self.checks.facts, member, index, applied)?;
                self.checks.check_checkpoint_follows_wal(member, index)?;
            }
            Output::SendSnapshot { to, message } => {
                self.on_snapshot_needed(*to);
                let checks = &mut self.checks;
                checks.raft.on_send(&mut checks.facts, member, message)?;
                checks.check_snapshot_membership(member, message)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn send(&mut self, from: MemberId, to: MemberId, message: &Message) -> Result<(), Violation> {
        let checks = &mut self.checks;
        checks.raft.on_send(&mut checks.facts, from, message)?;
        checks.coverage.on_message(message);
        self.observe_election(from, message);
        self.observe_forwarding(from, message);
        let before = self.network.counts();
        let mut sent = self.network.send(self.now_ns, from, to, message);
        self.delay_proposal(message, &mut sent);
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
        if !is_up {
            self.deliver_to_fork(link.1, message?);
            return None;
        }
        message
    }

    /// Notifies the sender, with probability `UNREACHABLE_PPM`, that a message to `to` was not
    /// delivered.
    fn maybe_report_unreachable(&mut self, from: MemberId, to: MemberId) {
        let sender = &mut self.machines[&from];
        if sender.process.is_some() && sender.timing.chance(UNREACHABLE_PPM) {
            self.push_input(from, Input::Unreachable(to));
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
