//! Runs the steps of a member's node, checks their results, and carries its messages over the
//! network.

use quorate_core::decisions::availability::Extension;
use quorate_core::decisions::policy::Step;
use quorate_core::files::checkpoint::DATABASE;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, Output, SpaceCommand, StopReason};
use quorate_proto::raftpb::Message;

use super::batching;
use super::lifecycle::CHECKPOINT_RECOVERY;
use super::links::{LINK_POLL_NS, link_changes};
use crate::engine::check::client::{Condition, Scope};
use crate::engine::check::outcome::{Checked, Diagnose, violation};
use crate::engine::check::purging::CheckpointIndexes;
use crate::engine::check::show;
use crate::engine::check::symptoms::Symptom;
use crate::engine::clients::cancellation;
use crate::engine::faults::bit_rot::{check_exit_for_value, fetch_values};
use crate::engine::machine::Effect;
use crate::engine::world::event::Event;
use crate::engine::world::machine::Promotion;
use crate::engine::world::trace_event::MemberEvent;
use crate::engine::world::{Command, Context, World};
use crate::runtime::network::Delivery;
use crate::runtime::record::notes::Note;

/// The probability that the simulator notifies the sender when a Raft message cannot be delivered,
/// in parts per million.
const UNREACHABLE_PPM: u32 = 300_000;

impl World {
    pub(crate) fn step_node(&mut self, member: MemberId) -> Checked {
        self.size_volume(member)?;
        let now_ns = self.cx.now_ns;
        let now = self.cx.machines[&member].clock.read(now_ns);
        let machine = &mut self.cx.machines[&member];
        if self.cx.setup.has_quota() {
            machine.process_mut().save_size_before_step();
        }
        let stepped = machine.step(now_ns, |it, node, input, now| {
            if let (true, Input::Receive { from, message }) = (self.cx.setup.auto_rejoin, input)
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
        if self.cx.setup.has_quota() {
            process.track_shrinking(&outputs);
        }
        self.check_shortage(member)?;
        self.observe_adaptive_actions(member, &mut decisions)?;
        for decision in &decisions {
            self.trace_policy_decision(member, decision.step);
        }
        observe_damage(&mut self.cx, member)?;
        fetch_values(&mut self.cx, member, queries)?;
        let stop_reason = outputs.iter().find_map(|output| match output {
            Output::Stop(reason) => Some(reason),
            _ => None,
        });
        if let Some(reason @ StopReason::LostState(cause)) = stop_reason {
            if check_exit_for_value(&mut self.cx, member, cause)? && !self.cx.setup.auto_rejoin {
                self.exit_on_corruption(member, &cause.with_remedy());
                return Ok(());
            }
            if self.cx.setup.auto_rejoin {
                // The server restarts only after damage.
                self.cx
                    .checks
                    .expect("repair.completes", reason.damage().is_some(), || {
                        let member = show::member(member);
                        format!("{member} lost its state, but did not report damage: {cause}")
                    })?;
                return self.execute([Command::Condemn(member, cause.clone())]);
            }
        }
        self.observe_step(member, &outputs, &promotions)?;
        let mishandled = mishandled_messages(&self.cx);
        self.cx.checks.check_step_timing(
            now_ns,
            mishandled,
            &self.cx.machines,
            member,
            &outputs,
            &decisions,
        )?;
        for output in outputs.drain(..) {
            if matches!(output, Output::Space(SpaceCommand::RecordAlarm(false))) {
                self.cx.count("alarm ended with its shortage");
            }
            self.execute_output(member, output)?;
            if !self.cx.machines.is_running(member) {
                return Ok(());
            }
        }
        self.check_reactions(member)?;
        let cx = &mut self.cx;
        let ready = cx.drive(member, |it, now_ns| it.finish_step(now_ns, outputs));
        self.serve_watches(member, &ready);
        let cx = &mut self.cx;
        batching::check_held_requests(cx, member, now)?;
        self.faults.poll_triggers(cx);
        self.faults.throttle(cx, member);
        let machine = &cx.machines[&member];
        cx.checks
            .check_watch_streams(now_ns, machine.process(), &self.workload.watchers)?;
        cx.checks.check_pending_timeouts(machine.process(), now)?;
        cx.checks.audit(machine, &mut cx.recorder)
    }

    /// Runs the checkers on the result of one step of `member`'s Raft node, and adds the step to
    /// the run's event trace. This happens before the simulator executes any of the step's
    /// `outputs`.
    fn observe_step(
        &mut self,
        member: MemberId,
        outputs: &[Output],
        promotions: &[Promotion],
    ) -> Checked {
        let process = self.cx.machines.process_mut(member);
        let is_first_step = !std::mem::replace(&mut process.has_stepped, true);
        let (checks, machines) = (&mut self.cx.checks, &self.cx.machines);
        let (machine, before) = (&machines[&member], checks.raft.position(member));
        checks.check_writes(member, outputs)?;
        checks.check_membership_proposals(machine.process(), outputs, promotions)?;
        let position = checks.check_position(self.cx.now_ns, machine.process())?;
        if position.applied != before.applied
            && checks
                .coverage
                .is_new_membership(checks.raft.history.changes())
            && self.cx.is_injecting_faults
            && self.faults.has_injected_failure()
        {
            checks
                .coverage
                .mark("run with a membership change during faults");
        }
        checks.on_progress(self.cx.now_ns, machines, member, before)?;
        self.cx
            .recorder
            .member_event(member, MemberEvent::Step(position, outputs.len()));
        self.cx.recorder.node_step(machine, checks, before);
        checks.check_peer_list(member, outputs, is_first_step)?;
        checks.check_leases_after_step(self.cx.now_ns, machines, member)?;
        if position.leads && !before.leads {
            self.majority.on_elected(&self.cx, member);
            self.faults.on_elected(&mut self.cx, member);
        }
        Ok(())
    }

    /// Records a decision that the leader's automatic membership management has made. The decision
    /// is added to the run's statistics and to its event trace.
    fn trace_policy_decision(&mut self, leader: MemberId, step: Step) {
        let (note, subject) = match step {
            Step::Promote(id) => (Note::PromotesLearner, id),
            Step::Remove(id) => (Note::RemovesLostMember, id),
            Step::HandOver(id) => (Note::LeavesSlowDisk, id),
        };
        match step {
            Step::Remove(id) => self.rejoins.on_dismissed(id),
            Step::HandOver(_) => {
                self.cx.hold(Condition::Transfer, Scope::Cluster);
                self.majority.on_transfer();
                self.majority.on_automatic_move(&self.cx);
            }
            Step::Promote(_) => {}
        }
        self.majority.end_episode();
        self.cx.count(note.text());
        self.cx.recorder.note(note, leader, subject.0);
    }

    fn execute_output(&mut self, member: MemberId, output: Output) -> Checked {
        self.observe_output(member, &output)?;
        let cx = &mut self.cx;
        let Some(effect) = cx.drive(member, |it, now_ns| it.execute(now_ns, output)) else {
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
            } => {
                if self
                    .hash_queries
                    .gather(&mut self.cx, member, number, revision, peers)?
                {
                    self.healing.on_full_corruption_check();
                }
            }
            Effect::Compared(findings) => self.cx.checks.check_corruption_findings(
                member,
                &findings,
                &mut self.cx.recorder,
            )?,
            Effect::RejoinReply(ticket, state) => {
                self.rejoins.on_reply(&mut self.cx, ticket, state)
            }
            Effect::Peers(peers) if self.application.is_some() => {
                self.connect_peers(member, &peers)
            }
            Effect::Stop(_) if self.application.is_some() && self.cx.checks.is_removed(member) => {
                self.retire_machine(member)
            }
            // The simulated network reaches every machine.
            Effect::Peers(_) => {}
            Effect::Stop(_)
                if self.cx.checks.is_removed(member)
                    && self.rejoins.may_return(&self.cx, member) =>
            {
                let commands = self.rejoins.resume_removed(&mut self.cx, member)?;
                self.execute(commands)?
            }
            Effect::Stop(_) if self.cx.checks.is_removed(member) => {
                self.cx.count("removed member exited by itself");
                self.switch_off(member);
            }
            Effect::Stop(reason) => {
                // No simulated request should make a member stop.
                let detail = format!("{} stopped unexpectedly: {reason}", show::member(member));
                return violation(Symptom::UnexpectedStop, detail);
            }
        }
        Ok(())
    }

    /// Records and checks an output that the machine queues for one of its disk threads.
    fn observe_output(&mut self, member: MemberId, output: &Output) -> Checked {
        let cx = &mut self.cx;
        match output {
            Output::Discard(_) => cx.count("snapshot discarded"),
            Output::Write(write) => cx.recorder.write(member, write),
            Output::ReadEntries { first, .. } => {
                cx.count("log entries read from disk for a lagging follower");
                self.majority.on_wal_read(cx, member, first.0);
            }
            Output::Checkpoint(job) => {
                cx.count("checkpoint started");
                let (index, applied) = (job.index().0, cx.checks.raft.position(member).applied);
                CheckpointIndexes::check_requested(&mut cx.checks.facts, member, index, applied)
                    .shows(Symptom::CheckpointAheadOfApplied)?;
                cx.checks.check_checkpoint_follows_wal(member, index)?;
            }
            Output::SendSnapshot { to, message } => {
                self.majority.on_snapshot_needed(cx, *to);
                // A follower rejects an overtaking append, and the WAL may be purged by its retry.
                if cx.setup.options.network.overtake_ppm > 0 {
                    cx.hold(Condition::MessageLoss, Scope::Member(to.0));
                }
                let checks = &mut cx.checks;
                checks.raft.on_send(&mut checks.facts, member, message)?;
                checks.check_snapshot_membership(member, message)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn send(&mut self, from: MemberId, to: MemberId, message: &Message) -> Checked {
        let checks = &mut self.cx.checks;
        checks.raft.on_send(&mut checks.facts, from, message)?;
        checks.coverage.on_message(message);
        self.majority.observe_election(&mut self.cx, from, message);
        cancellation::observe_forwarding(&mut self.cx, from, message);
        let before = self.cx.network.counts();
        let mut sent = self.cx.network.send(self.cx.now_ns, from, to, message);
        self.delay_proposal(message, &mut sent);
        let cx = &mut self.cx;
        cx.recorder
            .member_event(from, MemberEvent::Sends(to, message, &sent));
        cx.recorder.sent((from, to), message, &cx.network, before);
        if sent.first.is_none() {
            cx.on_undelivered(from, to);
        }
        if sent.is_refused {
            maybe_report_unreachable(cx, from, to);
        }
        cx.schedule_deliveries([sent.first, sent.again].into_iter().flatten());
        Ok(())
    }

    pub(crate) fn on_delivery(&mut self, delivery: Delivery) {
        let (from, to, sent_ns) = (delivery.from, delivery.to, delivery.sent_ns);
        self.cx
            .recorder
            .member_event(to, MemberEvent::Receives(&delivery));
        let Some(message) = self.arrive(delivery) else {
            return maybe_report_unreachable(&mut self.cx, from, to);
        };
        let cx = &mut self.cx;
        cx.checks.raft.confirmations.on_delivery(&message, sent_ns);
        self.majority.on_receive(&message);
        cx.push_input(to, Input::Receive { from, message });
    }

    /// Handles the arrival of a Raft message at its recipient, and returns the message. Returns
    /// `None` if the network drops the message or the recipient is down.
    pub(crate) fn arrive(&mut self, delivery: Delivery) -> Option<Message> {
        let link = (delivery.from, delivery.to, delivery.number);
        let is_up = self.cx.machines.is_running(delivery.to);
        let before = self.cx.network.counts();
        let message = self.cx.network.arrive(delivery);
        let counts = (before, self.cx.network.counts());
        self.cx.recorder.arrival(link, counts, is_up);
        if message.is_none() {
            self.cx.on_undelivered(link.0, link.1);
        }
        if !is_up {
            self.rejoins.deliver_to_fork(&mut self.cx, link.1, message?);
            return None;
        }
        message
    }
}

/// Notifies the sender, with probability `UNREACHABLE_PPM`, that a message to `to` was not
/// delivered.
fn maybe_report_unreachable(cx: &mut Context, from: MemberId, to: MemberId) {
    let sender = &mut cx.machines[&from];
    if sender.process.is_some() && sender.timing.chance(UNREACHABLE_PPM) {
        cx.push_input(from, Input::Unreachable(to));
    }
}

/// Notifies each running member of the links that have gone up or down since the last poll.
pub(crate) fn poll_links(cx: &mut Context) {
    for (member, change) in link_changes(&cx.machines, &cx.network) {
        cx.push_input(member, change);
    }
    cx.schedule_after(LINK_POLL_NS, Event::PollLinks);
}

/// Records the damage that the member has found in its files, which must be real.
fn observe_damage(cx: &mut Context, member: MemberId) -> Checked {
    let machine = &cx.machines[&member];
    for damage in &machine.process().damage_search.reported {
        let text = damage.to_string();
        cx.checks.coverage.count("damage found while running");
        cx.recorder
            .member_event(member, MemberEvent::FindsDamage(&text));
        let is_real = machine.may_see_corruption();
        cx.checks
            .expect(Symptom::FalseDamageReport, is_real, || {
                format!(
                    "{} reported damage on an intact disk: {text}",
                    show::member(member)
                )
            })
            .hinted((damage.path == DATABASE).then_some(CHECKPOINT_RECOVERY))?;
    }
    Ok(())
}

/// Returns the number of messages that the network has not delivered exactly once and in order.
fn mishandled_messages(cx: &Context) -> u64 {
    let counts = cx.network.counts();
    let dropped = counts.lost + counts.lost_on_bad_link + counts.cut + counts.reset;
    dropped + counts.refused + counts.held + counts.repeated + counts.overtaken
}
