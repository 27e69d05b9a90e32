//! Feeds each member's inputs and steps to the checkers in `crate::check::timely`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::internal::interface::{Input, Output, Request, Response};
use quorate_core::policy::{Decision, Policies};
use quorate_core::types::{MemberId, Time};
use quorate_core::watch::StreamId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::MessageType;

use super::Checkers;
use crate::check::members::Members;
use crate::check::outcome::{Checked, Diagnose, DiagnosedViolation};
use crate::check::raft::Position;
use crate::check::symptoms::Symptom;
use crate::check::timely::NodeStep;
use crate::check::timely::checkpoints::CheckpointSchedule;
use crate::check::timely::hash_checks::HashCheckSchedule;
use crate::check::timely::health::{CLOCK_RATES, DELAY_NS_MIN, Health, Pending};
use crate::check::timely::leases::{LeaseClock, LeaseTimers};
use crate::check::timely::policies::PolicyTimers;
use crate::check::timely::purges::Retention;
use crate::check::timely::watches::OwedResponses;
use crate::check::{exemptions, show};
use crate::engine::world::machine::{Machine, Machines, PendingRequest, Process};
use crate::engine::world::setup::{OUTLIER_DELAYS, Setup};
use crate::engine::world::volumes::Pressure;
use crate::engine::world::workload::call::{Call, Reply};
use crate::runtime::member_map::MemberMap;

/// The time after which a member proposes its name and client URLs again.
const PUBLISH_RETRY: Duration = Duration::from_secs(2);
/// The time for which a member keeps running after it has applied its own removal.
const EXIT_DELAY: Duration = Duration::from_secs(1);

/// The state of the timeliness checkers.
pub(crate) struct Timeliness {
    pub(crate) health: Health,
    /// The end of the last message or WAL operation that took longer than `outlier_ns`.
    pub(crate) delayed_until_ns: u64,
    pub(crate) outlier_ns: u64,
    leases: LeaseTimers,
    /// The timers of each member's latest process.
    pub(super) processes: MemberMap<ProcessTimers>,
    /// The commit time of the entry with the index `i + 1` is at position `i`.
    committed_ns: Vec<u64>,
    exits: u64,
    /// The number of automatic leadership transfers and early elections so far.
    pub(crate) moves: u32,
    /// The last committed index at which CORRUPT was raised.
    corrupt_index: Option<u64>,
    /// The number of mishandled messages, membership changes and exits at the last step.
    incidents: u64,
    /// The latest time for which a read is scheduled, by watcher.
    pub(super) watch_reads_ns: BTreeMap<usize, u64>,
}

pub(super) struct ProcessTimers {
    /// The time of the last step, on the member's clock.
    pub(super) stepped_at: Time,
    position: Position,
    /// The checks for overdue actions run once per tick. This is the time of their next run.
    poll_at: Time,
    /// The number of consecutive steps that ended in the middle of applying a request.
    backlog_steps: u64,
    /// Whether a compaction was in progress after the last step.
    was_compacting: bool,
    /// The wait for the member to publish its name, or `None` once it has.
    publication: Option<Pending>,
    /// When the member applied its own removal.
    removed_at: Option<Time>,
    checkpoints: CheckpointSchedule,
    retention: Retention,
    hash_checks: HashCheckSchedule,
    policies: PolicyTimers,
    pub(super) streams: BTreeMap<StreamId, OwedResponses>,
    /// The time of the last step that checked `streams`. Any other stream was opened later.
    pub(super) streams_checked_at: Time,
}

impl Timeliness {
    pub(super) fn new(setup: &Setup) -> Self {
        Self {
            health: Health::new(setup.options.tick, setup.options.election()),
            delayed_until_ns: 0,
            outlier_ns: OUTLIER_DELAYS * setup.typical_delay_ns(),
            leases: LeaseTimers::new(setup.lease_checkpoints),
            processes: MemberMap::default(),
            committed_ns: Vec::new(),
            exits: 0,
            moves: 0,
            corrupt_index: None,
            incidents: 0,
            watch_reads_ns: BTreeMap::new(),
        }
    }

    /// Records that `leader` has handled a joiner's request, which suspends its policies.
    pub(crate) fn on_rejoin_request(&mut self, leader: MemberId, now: Time) {
        self.processes[&leader].hash_checks.on_repair();
        self.processes[&leader].policies.on_rejoin_request(now);
    }

    /// Returns whether `member` has a reason to compare hashes outside of the schedule.
    pub(crate) fn is_repairing(&self, member: MemberId) -> bool {
        self.processes[&member].hash_checks.is_repairing()
    }

    #[cfg(test)]
    pub(crate) fn on_damaged_checkpoint(&mut self, member: MemberId) {
        self.processes[&member].checkpoints.on_damage();
    }

    /// Records that `leader` has started an adaptive transfer, which suspends its policies.
    pub(crate) fn on_leader_move(&mut self, now_ns: u64, leader: MemberId) {
        self.health.on_disturbance(now_ns);
        self.processes[&leader].policies.on_transfer();
    }

    /// Returns the commit index at `at_ns`.
    pub(crate) fn committed_by(&self, at_ns: u64) -> u64 {
        self.committed_ns.partition_point(|it| *it <= at_ns) as u64
    }

    pub(super) fn on_exit(&mut self) {
        self.exits += 1;
    }

    /// Records an input that the member's node will handle within `delay_ns`, in its next step.
    pub(crate) fn on_input(&mut self, now_ns: u64, delay_ns: u64, member: MemberId, input: &Input) {
        self.health.on_delay(now_ns + delay_ns, delay_ns);
        if let Input::Request { request, .. } = input
            && matches!(
                request,
                Request::TransferLeader(_) | Request::ChangeMembers(_)
            )
        {
            self.health.on_disturbance(now_ns);
        }
        if let Some(timers) = self.processes.get_mut(&member) {
            timers.checkpoints.on_input(input);
            timers.retention.on_input(input);
            timers.hash_checks.on_input(input);
            timers.policies.on_input(input);
        }
    }

    /// Records a message or WAL operation that ends at `end_ns`.
    pub(crate) fn on_delay(&mut self, end_ns: u64, length_ns: u64) {
        self.health.on_delay(end_ns, length_ns);
        if length_ns > self.outlier_ns {
            self.delayed_until_ns = self.delayed_until_ns.max(end_ns);
        }
    }
}

impl Checkers {
    /// Starts the timers of a process that has just created its node.
    pub(crate) fn start_timers(&mut self, now_ns: u64, machine: &Machine, policies: Policies) {
        let (Process { member, node, .. }, options) = (machine.process(), &self.setup.options);
        let (now, applied) = (machine.clock.read(now_ns), node.applied().0);
        let (bytes_min, bytes) = (
            options.storage.checkpoint_bytes_min,
            node.view().size_bytes(),
        );
        let timers = ProcessTimers {
            stepped_at: now,
            position: Position {
                applied,
                ..Position::default()
            },
            poll_at: now,
            backlog_steps: 0,
            was_compacting: node.counts().is_compacting,
            publication: Some(Pending::default()),
            removed_at: None,
            checkpoints: CheckpointSchedule::new(bytes_min, applied, bytes),
            retention: Retention::new(machine.purge_delay().time),
            hash_checks: HashCheckSchedule::new(options.comparisons, now),
            policies: PolicyTimers::new(policies, options.tick, options.election()),
            streams: BTreeMap::new(),
            streams_checked_at: now,
        };
        self.timeliness.processes.insert(*member, timers);
        self.timeliness.health.on_disturbance(now_ns);
    }

    /// Checks the timing of a member's step. Call this after the Raft checkers have seen the step,
    /// and before its outputs are executed. `mishandled` is the number of messages so far that the
    /// network has not delivered exactly once and in order.
    pub(crate) fn check_step_timing(
        &mut self,
        (now_ns, mishandled): (u64, u64),
        machines: &Machines,
        member: MemberId,
        outputs: &[Output],
        decisions: &[Decision],
    ) -> Checked {
        let (machine, after) = (&machines[&member], self.raft.position(member));
        let now = machine.clock.read(now_ns);
        let timers = &mut self.timeliness.processes[&member];
        let step = &NodeStep {
            member,
            now_ns,
            now,
            previous: std::mem::replace(&mut timers.stepped_at, now),
            before: std::mem::replace(&mut timers.position, after),
            after,
            outputs,
            checkpoint: machine
                .process()
                .node
                .checkpoint_in_progress()
                .map(|it| it.0),
        };
        let is_poll_due = now >= timers.poll_at;
        if is_poll_due {
            timers.poll_at = now.after(self.setup.options.tick);
        }
        let incidents = mishandled + self.raft.history.changes() as u64 + self.timeliness.exits;
        let is_new = std::mem::replace(&mut self.timeliness.incidents, incidents) != incidents;
        let is_blocked = self.has_corrupt_alarm() || machine.process().awaits_values();
        self.coverage
            .exempts(is_blocked, exemptions::BLOCKED_BY_DAMAGE);
        if self.has_corrupt_alarm() {
            self.timeliness.corrupt_index = Some(self.ledger.last());
        }
        // A member that catches up can apply an alarm and its end in one step.
        let may_replay_alarm = Some(step.before.applied) <= self.timeliness.corrupt_index;
        if self.setup.auto_rejoin
            && self.corruption.any_altered()
            && (may_replay_alarm || !machine.process().node.status().alarms.is_empty())
        {
            self.timeliness.processes[&member].hash_checks.on_repair();
        }
        if is_new || !decisions.is_empty() || is_blocked {
            self.timeliness.health.on_disturbance(now_ns);
        }
        self.update_health(machines, step)?;
        self.check_commits(machine, step)?;
        self.check_tokens(machine.process(), step)?;
        self.check_timers(machine.process(), step, decisions)?;
        if is_poll_due && step.after.leads {
            self.check_lease_timers(machine.process(), step)?;
        }
        if is_poll_due && self.timeliness.health.since_ns().is_some() && !self.is_removed(member) {
            // An outage also delays the timers, but a client would notice its own request first.
            self.poll_timers(machines, step)
                .map_err(|it| self.stalled_request(now_ns, machines).unwrap_or(it))?;
        }
        Ok(())
    }

    /// Returns whether CORRUPT is raised. Even the revocation of an expired lease then fails.
    pub(crate) fn has_corrupt_alarm(&self) -> bool {
        self.ledger.model().has_alarm(pb::AlarmType::Corrupt)
    }

    /// Ends or begins a healthy period, and checks that the step does not unsettle the leadership.
    fn update_health(&mut self, machines: &Machines, step: &NodeStep<'_>) -> Checked {
        let NodeStep { member, now_ns, .. } = *step;
        if self.is_removed(member) && !step.before.leads {
            return Ok(()); // The members ignore a removed member, however often it campaigns.
        }
        let health = &mut self.timeliness.health;
        let has_stepped_down = step.before.leads && !step.after.leads;
        let mut change = has_stepped_down.then_some("stepped down as leader");
        for output in step.outputs {
            match output {
                Output::Send { message, .. } => match message.kind() {
                    Ok(MessageType::MsgPreVote | MessageType::MsgVote) => {
                        change = Some("started an election");
                    }
                    Ok(MessageType::MsgTimeoutNow) => health.on_disturbance(now_ns),
                    _ => {}
                },
                Output::SendSnapshot { .. } | Output::ReadEntries { .. } => {
                    health.on_disturbance(now_ns);
                }
                _ => {}
            }
        }
        if change.is_some() || step.after.leads {
            health.check_leadership(&mut self.facts, now_ns, member, change)?;
        }
        if (step.before.term, step.before.leads) != (step.after.term, step.after.leads) {
            health.on_disturbance(now_ns);
        }
        if step.after.leads {
            let (members, last) = (self.raft.history.last(), self.ledger.last());
            let runs = |id| machines.get(&id).is_some_and(|it| it.process.is_some());
            let mut ids = members.voters.iter().chain(&members.learners);
            let is_settled = |id: &MemberId| follows(&machines[id], step, last);
            health.begin_if(now_ns, || {
                members.have_quorum(runs) && ids.all(|id| !runs(*id) || is_settled(id))
            });
        }
        Ok(())
    }

    /// Checks the newly committed entries, and the oldest entry that the member had not applied.
    fn check_commits(&mut self, machine: &Machine, step: &NodeStep<'_>) -> Checked {
        let NodeStep { member, now_ns, .. } = *step;
        let (clock, is_removed) = (self.lease_clock(now_ns, machine), self.is_removed(member));
        let (facts, timely) = (&mut self.facts, &mut self.timeliness);
        let timers = &mut timely.processes[&member];
        if machine.process().node.has_apply_backlog() {
            timers.backlog_steps += 1;
            let length_ns = timers.backlog_steps * DELAY_NS_MIN;
            timely.health.on_delay(now_ns + DELAY_NS_MIN, length_ns);
        } else {
            timers.backlog_steps = 0;
        }
        while let Some(committed) = self.ledger.get(timely.committed_ns.len() as u64 + 1) {
            timely.committed_ns.push(now_ns);
            let leases = &mut timely.leases;
            leases.on_committed(facts, &timely.health, clock, committed)?;
        }
        match timely.committed_ns.get(step.before.applied as usize) {
            Some(committed_ns) if !is_removed => {
                let entry = (step.before.applied + 1, *committed_ns);
                timely.health.check_apply(facts, now_ns, member, entry)
            }
            _ => Ok(()),
        }
    }

    fn lease_clock(&self, now_ns: u64, leader: &Machine) -> LeaseClock {
        LeaseClock {
            now_ns,
            leader_rate: leader.clock.rate(),
            rate_max: self.leases.rate_max(),
        }
    }

    /// Checks that the step does nothing before its time.
    fn check_timers(
        &mut self,
        process: &Process,
        step: &NodeStep<'_>,
        decisions: &[Decision],
    ) -> Checked {
        let (node, applied) = (&process.node, step.after.applied);
        let (facts, ledger, history) = (&mut self.facts, &self.ledger, &self.raft.history);
        let timers = &mut self.timeliness.processes[&step.member];
        // The store still has the size that a new checkpoint saw, unless the step has changed it
        // since, by applying entries or by compacting.
        let compacted = |index| ledger.revisions_at(index).map(|(_, compacted)| compacted);
        let may_compact =
            timers.was_compacting || compacted(step.before.applied) != compacted(applied);
        timers.was_compacting =
            may_compact && node.counts().is_compacting || step.installed_snapshot().is_some();
        if step.installed_snapshot().is_some() {
            timers
                .streams
                .values_mut()
                .for_each(|it| it.retention.on_snapshot());
        }
        let store_bytes = |index| {
            let is_unchanged = index == applied && !may_compact && !node.has_apply_backlog();
            is_unchanged.then(|| node.view().size_bytes())
        };
        for damage in &process.damage_search.reported {
            timers.retention.on_damage(damage);
        }
        if !node.damage().is_empty() {
            timers.checkpoints.on_damage();
        }
        timers.checkpoints.is_short = process.pressure > Pressure::None;
        timers.retention.is_short = timers.checkpoints.is_short;
        timers
            .checkpoints
            .on_step(facts, ledger, step, store_bytes)?;
        timers.retention.on_step(facts, step)?;
        let hashes = || node.view().compaction_hashes();
        timers.hash_checks.on_step(facts, step, hashes)?;
        let is_alone = |it: &Members| it.voters.len() + it.learners.len() == 1;
        if applied != step.before.applied && is_alone(history.at(step.before.applied)) {
            timers.hash_checks.on_alone(step.now);
        }
        for decision in decisions {
            let members = history.at(step.before.applied);
            timers
                .policies
                .on_action(facts, step, members, decision.step)?;
        }
        if timers.policies.is_enabled() {
            timers.policies.moves = self.timeliness.moves;
            let term = ledger.get(step.after.committed).map(|it| it.entry.term);
            let is_active = step.after.leads && term == Some(step.after.term);
            timers
                .policies
                .on_step(facts, step, history.at(applied), is_active)?;
        }
        self.check_exit(step)
    }

    /// Checks that the leader will expire no lease early. A deposed or lagging leader is exempt,
    /// because it may not know of a grant or renewal.
    fn check_lease_timers(&mut self, leader: &Process, step: &NodeStep<'_>) -> Checked {
        if step.after.term < self.raft.newest_leader_term()
            || step.after.applied < self.ledger.last()
        {
            return Ok(());
        }
        leader
            .node
            .lease_expiries()
            .try_for_each(|(lease, expiry)| {
                let remaining = expiry.since(step.now);
                self.leases
                    .check_timer(&mut self.facts, step.now_ns, lease.0, remaining)
            })
    }

    /// Checks that a member exits `EXIT_DELAY` after it has applied its own removal.
    fn check_exit(&mut self, step: &NodeStep<'_>) -> Checked {
        if !self.is_removed(step.member) {
            return Ok(());
        }
        let is_removed_at = |index| {
            self.raft
                .history
                .at(index)
                .removed()
                .any(|it| it == step.member)
        };
        let timers = &mut self.timeliness.processes[&step.member];
        if !is_removed_at(step.before.applied)
            && is_removed_at(step.after.applied)
            && step.installed_snapshot().is_none()
        {
            timers.removed_at = Some(step.now);
        }
        let Some(waited) = timers.removed_at.map(|at| step.now.since(at)) else {
            return Ok(());
        };
        let exits = step.outputs.iter().any(|it| matches!(it, Output::Stop(_)));
        if exits {
            timers.removed_at = None;
        }
        self.facts.check("timely.lifecycle", exits == (waited >= EXIT_DELAY), || {
            let how = if exits { "exited early" } else { "is overdue to exit" };
            format!(
                "{} {how}: it applied its removal {waited:?} ago, and the delay is {EXIT_DELAY:?}",
                show::member(step.member)
            )
        })
    }

    /// Describes a request that has been pending for longer than a healthy cluster needs.
    fn stalled_request(&self, now_ns: u64, machines: &Machines) -> Option<DiagnosedViolation> {
        let processes = machines.values().filter_map(|it| it.process.as_ref());
        let pending =
            processes.flat_map(|it| it.pending.values().map(|request| (it.member, request)));
        let health = &self.timeliness.health;
        let is_write = |it: &PendingRequest| matches!(it.call, Call::Propose(_));
        let (member, request) = pending
            .filter(|(id, it)| {
                !self.is_removed(*id) && it.has_timeout() && health.covers(it.arrived_ns)
            })
            .filter(|(_, it)| now_ns - it.arrived_ns > health.latency_ns(it.arrived_ns))
            .min_by_key(|(_, it)| (!is_write(it), it.arrived_ns))?;
        let symptom = if is_write(request) {
            Symptom::WriteOutage
        } else {
            "timely.request".into()
        };
        let (member, time) = (show::member(member), show::time(request.arrived_ns));
        let detail = format!(
            "{member} has not responded in a healthy cluster to a request ({}) from {time}",
            request.call
        );
        Some(DiagnosedViolation::new(symptom, detail))
    }

    /// Checks that none of the member's timers is overdue. The cluster must be healthy.
    fn poll_timers(&mut self, machines: &Machines, step: &NodeStep<'_>) -> Checked {
        let NodeStep { member, now_ns, .. } = *step;
        let node = &machines.process(member).node;
        let clock = self.lease_clock(now_ns, &machines[&member]);
        let (facts, health) = (&mut self.facts, &self.timeliness.health);
        let timers = &mut self.timeliness.processes[&member];
        timers.checkpoints.poll(facts, health, step)?;
        timers.publication.take_if(|_| node.status().is_published);
        let publication = timers.publication.as_mut();
        let is_late = publication.is_some_and(|it| it.is_late(health, now_ns, Some(PUBLISH_RETRY)));
        facts.check(Symptom::LatePublication, !is_late, || {
            let member = show::member(member);
            format!("{member} is overdue to publish its name and client URLs in a healthy cluster")
        })?;
        if !step.after.leads {
            return Ok(());
        }
        let members = self.raft.history.last();
        if members.voters.len() + members.learners.len() > 1 {
            let hashes = || node.view().compaction_hashes();
            timers.hash_checks.poll(facts, health, step, hashes)?;
        }
        let is_up = |id| match machines.get(&id).and_then(|it| it.process.as_ref()) {
            Some(process) => process.node.status().is_published.then_some(true),
            None => Some(false),
        };
        timers.policies.poll(facts, health, step, members, is_up)?;
        self.coverage.mark("run with a healthy period");
        self.timeliness.leases.poll(facts, health, clock)
    }

    /// Checks the latency of a response, and the remaining TTL that it reports for a lease.
    pub(super) fn check_response_timing(
        &mut self,
        now_ns: u64,
        machine: &Machine,
        pending: &PendingRequest,
        result: &Reply,
    ) -> Checked {
        let process = machine.process();
        if self.is_removed(process.member) {
            return Ok(());
        }
        let clock = self.lease_clock(now_ns, machine);
        let (facts, Timeliness { health, leases, .. }) = (&mut self.facts, &mut self.timeliness);
        match (&pending.call, result) {
            (Call::Renew(lease), Ok(Response::LeaseRenewed { ttl })) if *ttl > 0 => {
                leases.on_renewed(now_ns, *lease);
            }
            // The checker's timers reflect the whole committed log, so the member's must too.
            (_, Ok(Response::LeaseTimeToLive(response)))
                if process.applied_before == self.ledger.last() =>
            {
                leases.check_remaining(facts, health, clock, response)?;
            }
            _ => {}
        }
        if !pending.has_timeout() {
            return Ok(());
        }
        let took = machine.clock.read(now_ns).since(pending.handled_at);
        let symptom = match pending.call {
            Call::Renew(_) => Symptom::LateRenewal,
            _ => "timely.request".into(),
        };
        health
            .check_request(
                facts,
                process.member,
                &pending.call,
                pending.arrived_ns,
                took,
            )
            .shows(symptom)
    }
}

/// Returns whether a running member keeps time, follows the leader that took `step`, and has
/// applied the log up to `last`.
fn follows(machine: &Machine, step: &NodeStep<'_>, last: u64) -> bool {
    let (node, clock) = (&machine.process().node, &machine.clock);
    node.applied().0 == last
        && node.term().0 == step.after.term
        && !machine.is_paused
        && clock.runs_within(CLOCK_RATES)
        && node.status().leader == Some(step.member)
}
