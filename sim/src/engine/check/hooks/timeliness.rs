//! Feeds each member's inputs and steps to the checkers in `crate::engine::check::timely`.
//!
//! [`Checkers::check_step_timing`] is the entry point for a step. Every step is checked for actions
//! that come too early. Once per tick, and only while the cluster is healthy, a member is also
//! *polled* for actions that are overdue.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::decisions::policy::{Decision, Policies};
use quorate_core::primitives::types::{MemberId, Time};
use quorate_core::protocol::interface::{Input, Output, Request, Response};
use quorate_core::store::watch::StreamId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::MessageType;

use super::Checkers;
use crate::engine::check::members::Members;
use crate::engine::check::outcome::Diagnose;
use crate::engine::check::raft::Position;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::timely::NodeStep;
use crate::engine::check::timely::checkpoints::CheckpointSchedule;
use crate::engine::check::timely::hash_checks::HashCheckSchedule;
use crate::engine::check::timely::health::{CLOCK_RATES, DELAY_NS_MIN, Health, Pending};
use crate::engine::check::timely::leases::{LeaseClock, LeaseTimers};
use crate::engine::check::timely::policies::{Liveness, PolicyTimers};
use crate::engine::check::timely::purges::Retention;
use crate::engine::check::timely::watches::OwedResponses;
use crate::engine::check::{Checked, Violation, exemptions, show};
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::members::volumes::Pressure;
use crate::engine::world::machine::{Machine, Machines, PendingRequest, Process};
use crate::engine::world::setup::{OUTLIER_DELAYS, Setup};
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
    /// The length above which a delay is unusual for this run.
    pub(crate) outlier_ns: u64,
    leases: LeaseTimers,
    /// The timers of each member's latest process.
    pub(super) processes: MemberMap<ProcessTimers>,
    /// The commit time of the entry with the index `i + 1` is at position `i`.
    committed_ns: Vec<u64>,
    /// The number of processes that have exited so far.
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

/// The checkers' state for one process. A restart resets it.
pub(super) struct ProcessTimers {
    /// The time of the last step, on the member's clock.
    pub(super) stepped_at: Time,
    /// The member's Raft state after the last step.
    position: Position,
    /// The checks for overdue actions run once per tick. This is the time of their next run.
    poll_at: Time,
    /// The number of consecutive steps that ended in the middle of applying a request.
    backlog_steps: u64,
    /// Whether a compaction may have been in progress after the last step.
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

    /// Returns whether `leader` has no snapshot to send until it retries a failed checkpoint.
    pub(crate) fn delays_snapshot(&self, leader: MemberId) -> bool {
        self.processes[&leader].checkpoints.delays_snapshot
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

    /// Returns when the entry at `index` was committed, or `None` if it is not committed yet.
    fn commit_time_ns(&self, index: u64) -> Option<u64> {
        self.committed_ns.get(index as usize - 1).copied()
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

impl ProcessTimers {
    /// Tells the checkers about the storage events that change their bounds: an installed snapshot,
    /// damaged files, and a shortage of disk space or memory.
    fn observe_storage(&mut self, process: &Process, step: &NodeStep<'_>) {
        if step.installed_snapshot().is_some() {
            for stream in self.streams.values_mut() {
                stream.retention.on_snapshot();
            }
        }
        for damage in &process.damage_search.reported {
            self.retention.on_damage(damage);
        }
        if !process.node.damage().is_empty() {
            self.checkpoints.on_damage();
        }
        let is_short = process.pressure > Pressure::None;
        self.checkpoints.is_short = is_short;
        self.retention.is_short = is_short;
    }
}

impl Checkers {
    /// Starts the timers of a process that has just created its node.
    pub(crate) fn start_timers(&mut self, now_ns: u64, machine: &Machine, policies: Policies) {
        let Process { member, node, .. } = machine.process();
        let options = &self.setup.options;
        let now = machine.clock.read(now_ns);
        let applied = node.applied().0;
        let bytes_min = options.storage.checkpoint_bytes_min;
        let store_bytes = node.view().size_bytes();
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
            checkpoints: CheckpointSchedule::new(bytes_min, applied, store_bytes),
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
        now_ns: u64,
        mishandled: u64,
        machines: &Machines,
        member: MemberId,
        outputs: &[Output],
        decisions: &[Decision],
    ) -> Checked {
        let machine = &machines[&member];
        let process = machine.process();
        let checkpoint = process.node.checkpoint_in_progress();
        let timers = &mut self.timeliness.processes[&member];
        let step = &NodeStep {
            member,
            now_ns,
            now: machine.clock.read(now_ns),
            previous: timers.stepped_at,
            before: timers.position,
            after: self.raft.position(member),
            outputs,
            checkpoint: checkpoint.map(|index| index.0),
        };
        timers.stepped_at = step.now;
        timers.position = step.after;
        let is_poll_due = step.now >= timers.poll_at;
        if is_poll_due {
            timers.poll_at = step.now.after(self.setup.options.tick);
        }

        // The checks below depend on whether the cluster is healthy, so that is updated first.
        self.observe_disturbances(process, step, mishandled, decisions);
        self.observe_corruption(process, step);
        self.update_health(machines, step)?;

        self.track_apply_backlog(process, step);
        self.record_commits(machine, now_ns)?;
        self.check_apply_latency(step)?;
        self.check_tokens(process, step)?;
        self.check_timers(process, step, decisions)?;
        if !is_poll_due {
            return Ok(());
        }

        if step.after.leads {
            self.check_lease_timers(process, step)?;
        }
        let is_healthy = self.timeliness.health.since_ns().is_some();
        if is_healthy && !self.is_removed(member) {
            // An outage also delays the timers, but a client would notice its own request first.
            self.poll_timers(machines, step)
                .map_err(|overdue| self.stalled_request(now_ns, machines).unwrap_or(overdue))?;
        }
        Ok(())
    }

    /// Returns whether CORRUPT is raised. Even the revocation of an expired lease then fails.
    pub(crate) fn has_corrupt_alarm(&self) -> bool {
        self.ledger.model().has_alarm(pb::AlarmType::Corrupt)
    }

    /// Ends the healthy period after a new incident or a policy decision, or while damaged data
    /// blocks the member.
    fn observe_disturbances(
        &mut self,
        process: &Process,
        step: &NodeStep<'_>,
        mishandled: u64,
        decisions: &[Decision],
    ) {
        let incidents = mishandled + self.raft.history.changes() as u64 + self.timeliness.exits;
        let has_new_incident = incidents != self.timeliness.incidents;
        self.timeliness.incidents = incidents;

        let is_blocked = self.has_corrupt_alarm() || process.awaits_values();
        if is_blocked {
            self.coverage.count(exemptions::BLOCKED_BY_DAMAGE);
        }
        if has_new_incident || !decisions.is_empty() || is_blocked {
            self.timeliness.health.on_disturbance(step.now_ns);
        }
    }

    /// Allows hash comparisons outside of the schedule if the member may be reacting to an alarm
    /// about altered data.
    fn observe_corruption(&mut self, process: &Process, step: &NodeStep<'_>) {
        if self.has_corrupt_alarm() {
            self.timeliness.corrupt_index = Some(self.ledger.last());
        }
        let may_repair = self.setup.auto_rejoin && self.corruption.any_altered();
        if !may_repair {
            return;
        }
        // A member that catches up can apply an alarm and its end in one step.
        let corrupt_index = self.timeliness.corrupt_index;
        let may_replay_alarm = corrupt_index.is_some_and(|index| step.before.applied <= index);
        if may_replay_alarm || !process.node.status().alarms.is_empty() {
            let timers = &mut self.timeliness.processes[&step.member];
            timers.hash_checks.on_repair();
        }
    }

    /// Ends or begins a healthy period, and checks that the step does not unsettle the leadership.
    fn update_health(&mut self, machines: &Machines, step: &NodeStep<'_>) -> Checked {
        let NodeStep { member, now_ns, .. } = *step;
        if self.is_removed(member) && !step.before.leads {
            return Ok(()); // The members ignore a removed member, however often it campaigns.
        }
        let health = &mut self.timeliness.health;
        if step.outputs.iter().any(is_disturbance) {
            health.on_disturbance(now_ns);
        }
        let change = leadership_change(step);
        if change.is_some() || step.after.leads {
            health.check_leadership(&mut self.facts, now_ns, member, change)?;
        }
        // This follows the check, which would not apply once the healthy period has ended.
        if step.before.term != step.after.term || step.before.leads != step.after.leads {
            health.on_disturbance(now_ns);
        }
        if step.after.leads {
            let members = self.raft.history.last();
            let last_index = self.ledger.last();
            health.begin_if(now_ns, || is_settled(machines, members, step, last_index));
        }
        Ok(())
    }

    /// Counts the consecutive steps that a member spends on applying requests as one growing delay.
    fn track_apply_backlog(&mut self, process: &Process, step: &NodeStep<'_>) {
        let timers = &mut self.timeliness.processes[&step.member];
        if process.node.has_apply_backlog() {
            timers.backlog_steps += 1;
            let length_ns = timers.backlog_steps * DELAY_NS_MIN;
            let end_ns = step.now_ns + DELAY_NS_MIN;
            self.timeliness.health.on_delay(end_ns, length_ns);
        } else {
            timers.backlog_steps = 0;
        }
    }

    /// Records the commit time of each newly committed entry, and passes it to the lease checker.
    fn record_commits(&mut self, machine: &Machine, now_ns: u64) -> Checked {
        let clock = self.lease_clock(now_ns, machine);
        let Timeliness {
            health,
            leases,
            committed_ns,
            ..
        } = &mut self.timeliness;
        loop {
            let next_index = committed_ns.len() as u64 + 1;
            let Some(committed) = self.ledger.get(next_index) else {
                return Ok(());
            };
            committed_ns.push(now_ns);
            leases.on_committed(&mut self.facts, health, clock, committed)?;
        }
    }

    /// Checks the wait of the oldest committed entry that the member had not applied before `step`.
    fn check_apply_latency(&mut self, step: &NodeStep<'_>) -> Checked {
        let NodeStep { member, now_ns, .. } = *step;
        if self.is_removed(member) {
            return Ok(());
        }
        let index = step.before.applied + 1;
        let Some(committed_ns) = self.timeliness.commit_time_ns(index) else {
            return Ok(());
        };
        let health = &self.timeliness.health;
        health.check_apply(&mut self.facts, now_ns, member, (index, committed_ns))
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
        self.timeliness.processes[&step.member].observe_storage(process, step);
        self.check_checkpoint_schedule(process, step)?;
        let retention = &mut self.timeliness.processes[&step.member].retention;
        retention.on_step(&mut self.facts, step)?;
        self.check_hash_schedule(process, step)?;
        self.check_policy_timers(step, decisions)?;
        self.check_exit(step)
    }

    fn check_checkpoint_schedule(&mut self, process: &Process, step: &NodeStep<'_>) -> Checked {
        let node = &process.node;
        let ledger = &self.ledger;
        let processes = &mut self.timeliness.processes;
        let is_any_short = processes.values().any(|it| it.checkpoints.is_short);
        let timers = &mut processes[&step.member];
        timers.checkpoints.is_wanted = node.is_checkpoint_wanted();
        if step.after.leads && is_any_short {
            timers.checkpoints.on_follower_shortage();
        }

        let compacted_at = |index| ledger.revisions_at(index).map(|(_, compacted)| compacted);
        let may_have_compacted = timers.was_compacting
            || compacted_at(step.before.applied) != compacted_at(step.after.applied);
        let is_still_compacting = may_have_compacted && node.counts().is_compacting;
        timers.was_compacting = is_still_compacting || step.installed_snapshot().is_some();

        // The store still has the size that a new checkpoint saw, unless the step has changed it
        // since, by applying entries or by compacting.
        let store_bytes_at = |index| {
            let has_applied_more = index != step.after.applied || node.has_apply_backlog();
            if has_applied_more || may_have_compacted {
                None
            } else {
                Some(node.view().size_bytes())
            }
        };
        timers
            .checkpoints
            .on_step(&mut self.facts, ledger, step, store_bytes_at)
    }

    fn check_hash_schedule(&mut self, process: &Process, step: &NodeStep<'_>) -> Checked {
        let schedule = &mut self.timeliness.processes[&step.member].hash_checks;
        let hashes = || process.node.view().compaction_hashes();
        schedule.on_step(&mut self.facts, step, hashes)?;
        let has_applied_entries = step.after.applied != step.before.applied;
        if has_applied_entries && member_count(self.raft.history.at(step.before.applied)) == 1 {
            schedule.on_alone(step.now);
        }
        Ok(())
    }

    fn check_policy_timers(&mut self, step: &NodeStep<'_>, decisions: &[Decision]) -> Checked {
        let policies = &mut self.timeliness.processes[&step.member].policies;
        for decision in decisions {
            let members_before = self.raft.history.at(step.before.applied);
            policies.on_action(&mut self.facts, step, members_before, decision.step)?;
        }
        if !policies.is_enabled() {
            return Ok(());
        }
        policies.moves = self.timeliness.moves;
        // A leader's policies become active once it has committed an entry of its own term.
        let last_committed = self.ledger.get(step.after.committed);
        let has_committed_own = last_committed.is_some_and(|it| it.entry.term == step.after.term);
        let is_active = step.after.leads && has_committed_own;
        let members_after = self.raft.history.at(step.after.applied);
        policies.on_step(&mut self.facts, step, members_after, is_active)
    }

    /// Checks that the leader will expire no lease early. A deposed or lagging leader is exempt,
    /// because it may not know of a grant or renewal.
    fn check_lease_timers(&mut self, leader: &Process, step: &NodeStep<'_>) -> Checked {
        let is_deposed = step.after.term < self.raft.newest_leader_term();
        let is_lagging = step.after.applied < self.ledger.last();
        if is_deposed || is_lagging {
            return Ok(());
        }
        for (lease, expiry) in leader.node.lease_expiries() {
            let remaining = expiry.since(step.now);
            self.leases
                .check_timer(&mut self.facts, step.now_ns, lease.0, remaining)?;
        }
        Ok(())
    }

    /// Checks that a member exits `EXIT_DELAY` after it has applied its own removal.
    fn check_exit(&mut self, step: &NodeStep<'_>) -> Checked {
        if !self.is_removed(step.member) {
            return Ok(());
        }
        let is_removed_at = |index| {
            let members = self.raft.history.at(index);
            members.removed().any(|it| it == step.member)
        };
        let is_newly_removed =
            !is_removed_at(step.before.applied) && is_removed_at(step.after.applied);
        let timers = &mut self.timeliness.processes[&step.member];
        // A member that learns of its removal from a snapshot has not applied that entry.
        if is_newly_removed && step.installed_snapshot().is_none() {
            timers.removed_at = Some(step.now);
        }
        let Some(removed_at) = timers.removed_at else {
            return Ok(());
        };
        let waited = step.now.since(removed_at);
        let is_due = waited >= EXIT_DELAY;
        let exits = step.outputs.iter().any(|it| matches!(it, Output::Stop(_)));
        if exits {
            timers.removed_at = None;
        }
        self.facts.check("timely.lifecycle", exits == is_due, || {
            let how = if exits {
                "exited early"
            } else {
                "is overdue to exit"
            };
            format!(
                "{} {how}: it applied its removal {waited:?} ago, and the delay is {EXIT_DELAY:?}",
                show::member(step.member)
            )
        })
    }

    /// Describes a request that has been pending for longer than a healthy cluster needs: the
    /// oldest such write, or else the oldest such request.
    fn stalled_request(&self, now_ns: u64, machines: &Machines) -> Option<Violation> {
        let health = &self.timeliness.health;
        let mut writes = Vec::new();
        let mut others = Vec::new();
        for process in machines.values().filter_map(|it| it.process.as_ref()) {
            if self.is_removed(process.member) {
                continue;
            }
            for request in process.pending.values() {
                let arrived_ns = request.arrived_ns;
                let has_bound = request.has_timeout() && health.covers(arrived_ns);
                if has_bound && now_ns - arrived_ns > health.latency_ns(arrived_ns) {
                    match request.call {
                        Call::Propose(_) => writes.push((process.member, request)),
                        _ => others.push((process.member, request)),
                    }
                }
            }
        }
        let (symptom, stalled) = if writes.is_empty() {
            ("timely.request".into(), others)
        } else {
            (Symptom::WriteOutage, writes)
        };
        let (member, request) = stalled.into_iter().min_by_key(|(_, it)| it.arrived_ns)?;
        let member = show::member(member);
        let time = show::time(request.arrived_ns);
        let detail = format!(
            "{member} has not responded in a healthy cluster to a request ({}) from {time}",
            request.call
        );
        Some(Violation::new(symptom, detail))
    }

    /// Checks that none of the member's timers is overdue. The cluster must be healthy.
    fn poll_timers(&mut self, machines: &Machines, step: &NodeStep<'_>) -> Checked {
        let NodeStep { member, now_ns, .. } = *step;
        let node = &machines.process(member).node;
        let clock = self.lease_clock(now_ns, &machines[&member]);
        let facts = &mut self.facts;
        let health = &self.timeliness.health;
        let timers = &mut self.timeliness.processes[&member];
        timers.checkpoints.poll(facts, health, step)?;

        if timers.publication.is_some() && node.status().is_published {
            timers.publication = None;
        }
        let is_late = match &mut timers.publication {
            Some(publication) => publication.is_late(health, now_ns, Some(PUBLISH_RETRY)),
            None => false,
        };
        facts.check(Symptom::LatePublication, !is_late, || {
            let member = show::member(member);
            format!("{member} is overdue to publish its name and client URLs in a healthy cluster")
        })?;

        // Only a leader runs the remaining timers.
        if !step.after.leads {
            return Ok(());
        }
        let members = self.raft.history.last();
        if member_count(members) > 1 {
            let hashes = || node.view().compaction_hashes();
            timers.hash_checks.poll(facts, health, step, hashes)?;
        }
        let liveness_of = |id| liveness(machines, id);
        timers
            .policies
            .poll(facts, health, step, members, liveness_of)?;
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
        let facts = &mut self.facts;
        let Timeliness { health, leases, .. } = &mut self.timeliness;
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

/// Returns whether `output` ends a healthy period: it starts a leadership transfer, or serves a
/// follower that has fallen behind the leader's log cache.
fn is_disturbance(output: &Output) -> bool {
    match output {
        Output::Send { message, .. } => message.kind() == Ok(MessageType::MsgTimeoutNow),
        Output::SendSnapshot { .. } | Output::ReadEntries { .. } => true,
        _ => false,
    }
}

fn is_vote_request(output: &Output) -> bool {
    let Output::Send { message, .. } = output else {
        return false;
    };
    matches!(
        message.kind(),
        Ok(MessageType::MsgPreVote | MessageType::MsgVote)
    )
}

/// Describes what the member did in `step` to challenge or give up the leadership, if anything.
fn leadership_change(step: &NodeStep<'_>) -> Option<&'static str> {
    if step.outputs.iter().any(is_vote_request) {
        Some("started an election")
    } else if step.before.leads && !step.after.leads {
        Some("stepped down as leader")
    } else {
        None
    }
}

/// Returns whether a quorum is running, and every running member follows the leader that took
/// `step`.
fn is_settled(
    machines: &Machines,
    members: &Members,
    step: &NodeStep<'_>,
    last_index: u64,
) -> bool {
    let is_running = |id| machines.get(&id).is_some_and(|it| it.process.is_some());
    if !members.have_quorum(is_running) {
        return false;
    }
    let ids = members.voters.iter().chain(&members.learners);
    ids.filter(|id| is_running(**id))
        .all(|id| follows(&machines[id], step, last_index))
}

/// Returns whether a running member keeps time, follows the leader that took `step`, and has
/// applied the log up to `last_index`.
fn follows(machine: &Machine, step: &NodeStep<'_>, last_index: u64) -> bool {
    let node = &machine.process().node;
    node.applied().0 == last_index
        && node.term().0 == step.after.term
        && !machine.is_paused
        && machine.clock.runs_within(CLOCK_RATES)
        && node.status().leader == Some(step.member)
}

fn liveness(machines: &Machines, member: MemberId) -> Liveness {
    let Some(process) = machines.get(&member).and_then(|it| it.process.as_ref()) else {
        return Liveness::Down;
    };
    if process.node.status().is_published {
        Liveness::Up
    } else {
        Liveness::Starting
    }
}

fn member_count(members: &Members) -> usize {
    members.voters.len() + members.learners.len()
}
