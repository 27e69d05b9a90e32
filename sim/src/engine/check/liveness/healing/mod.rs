//! The liveness and convergence checks that end a run, after the workload and the faults stop.
//!
//! To *heal* a member is to end the faults that affect it. The run goes through these phases:
//!
//! 1. Some runs first heal only a quorum, which must converge while the others stay faulty.
//!    If too many disks are corrupted for a quorum to work, this requirement is dropped.
//! 2. All members are healed and must converge. They must then hold equal state.
//! 3. All members write a checkpoint (`db` file), and the files must be byte-identical. Each member
//!    must then release its resources; see `release.rs`.
//! 4. Some runs then cut power on all machines and repeat phases 2 and 3.
//! 5. The idle cluster must serve a few requests promptly; see `quiet.rs`.
//! 6. The remaining leases must expire on time.
//!
//! A run with injected data corruption or with `--auto-rejoin` replaces phase 1; see
//! `corruption.rs` and `repair.rs`.
//!
//! The healed members have *converged* when:
//!
//! - Each member is running, has applied the whole Raft log and has no pending request.
//! - Each member has served a new write, a new linearizable read and a watch event.
//! - The cluster has granted a lease that the simulator requested. In phase 1, that lease must also
//!   have expired.
//! - The leader is stable, and every watch has received all of its events.

mod corruption;
mod quiet;
mod release;
mod repair;
pub(crate) mod state;
mod stranded;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_core::primitives::types::MemberId;

use crate::engine::check::outcome::Checked;
use crate::engine::check::state::everything;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{convergence, exemptions, show};
use crate::engine::clients::workload::Workload;
use crate::engine::clients::workload::call::{Call, grant_lease, probe_put};
use crate::engine::members::rejoin::Rejoins;
use crate::engine::operator::Operator;
use crate::engine::world::trace_event::ClusterEvent;
use crate::engine::world::{Command, Context};
use crate::runtime::network::LinkFault;
use crate::runtime::record::notes::Note;
use state::{Healing, Phase, Round};

/// A placeholder fault index, which no scheduled fault has. When fault injection stops, some runs
/// first heal only a quorum of members and keep the links of the others faulty. Those link faults
/// are registered with the network under this index.
const UNHEALED_FAULT: usize = usize::MAX;
/// Some runs first heal only a quorum, and keep the links of another member slow. This is the
/// approximate maximum latency of those links. A linearizable read on the slow member needs four
/// messages in sequence, each with a long-tailed delay. With this value, the read takes longer than
/// the member's retry interval, but finishes before the client's timeout.
const SLOW_NS_MAX: u64 = 100_000_000;
/// A full corruption check can wait for two compaction checks. While a member is unreachable, each
/// of those times out once for each of its ten hashes.
const HASH_TIMEOUTS_MAX: u64 = 20;
/// The interval between convergence checks.
pub(crate) const POLL_NS: u64 = 100_000_000;

impl Healing {
    /// Starts the first phase. Returns the members to heal first, if the run heals only a quorum.
    /// The caller must then call [`Self::heal_member`] and [`Self::begin_partial_round`].
    pub(crate) fn begin(
        &mut self,
        cx: &mut Context,
        operator: &Operator,
    ) -> Checked<Option<BTreeSet<MemberId>>> {
        let members = cx.machines.members().len();
        if cx.setup.auto_rejoin {
            self.begin_self_repair(cx);
        } else if cx.checks.corruption.any_altered() {
            self.begin_corruption_detection(cx);
        } else if cx.setup.options.core_first && members > 2 && has_fixed_membership(cx, operator) {
            return self.choose_quorum(cx, members / 2 + 1);
        } else {
            self.heal_all(cx);
        }
        Ok(None)
    }

    /// Chooses a random quorum that must make progress while the other members stay faulty. Heals
    /// all members instead if there is no such quorum.
    fn choose_quorum(
        &mut self,
        cx: &mut Context,
        quorum: usize,
    ) -> Checked<Option<BTreeSet<MemberId>>> {
        let mut candidates = cx.machines.intact();
        if candidates.len() < quorum {
            return self.waive_liveness(cx).map(|()| None);
        }
        let mut healed = BTreeSet::new();
        let stream = &mut self.stream;
        let size = stream.between(quorum as u64, candidates.len() as u64) as usize;
        while healed.len() < size || !cx.checks.has_quorum(&cx.machines, &healed) {
            if candidates.is_empty() {
                cx.count("quorum-only phase skipped: no healthy quorum");
                self.heal_all(cx);
                return Ok(None);
            }
            let position = self.stream.below(candidates.len() as u64) as usize;
            healed.insert(candidates.swap_remove(position));
        }
        Ok(Some(healed))
    }

    /// Starts waiting for the quorum `healed` to converge.
    pub(crate) fn begin_partial_round(&mut self, cx: &mut Context, healed: BTreeSet<MemberId>) {
        cx.count("only a quorum healed");
        self.begin_convergence(cx, healed, true, false);
    }

    /// Handles a run in which too many disks are corrupted to form a quorum. Such a run must skip
    /// the check that a quorum makes progress while the other members are still faulty.
    ///
    /// Verifies that at most half of the members have intact disks. Then repairs all disks and ends
    /// all faults.
    fn waive_liveness(&mut self, cx: &mut Context) -> Checked {
        let (intact, members) = (cx.machines.intact().len(), cx.machines.members().len());
        convergence::check_stall_is_justified(&mut cx.checks.facts, intact, members)?;
        cx.count("liveness check skipped: too many damaged disks");
        cx.count(exemptions::NO_INTACT_QUORUM);
        self.heal_all(cx);
        Ok(())
    }

    /// Heals `member` if it `is_chosen` for the quorum. Otherwise injects a lasting fault: a crash,
    /// a full or one-way partition, or slow links.
    pub(crate) fn heal_member(&mut self, cx: &mut Context, member: MemberId, is_chosen: bool) {
        if is_chosen {
            return power_on(cx, member);
        }
        let mut fault = self.stream.below(5);
        if !cx.setup.options.pre_vote {
            fault = fault.min(1); // Allow only a crash (0) or a full partition (1). Without pre-vote, a partly connected member would depose every leader.
        }
        if cx.machines[&member].disk.is_corrupted() {
            fault = 0; // Keep this member down, because its disk is corrupted. As leader, it might have no intact snapshot to send to a lagging follower.
        }
        let delay_factor = (SLOW_NS_MAX / cx.setup.options.network.delay_ns).clamp(1, 20);
        cx.recorder.note(Note::StaysFaulty, member, fault);
        if fault == 0 {
            cx.machines[&member].is_off = true;
            return self.commands.push(Command::Crash(member));
        }
        power_on(cx, member);
        for other in cx.machines.peers_of(member) {
            let (out, back) = match fault {
                1 => (LinkFault::Cut, LinkFault::Cut),
                2 => (LinkFault::Slow(1), LinkFault::Cut),
                3 => (LinkFault::Cut, LinkFault::Slow(1)),
                _ => (LinkFault::Slow(delay_factor), LinkFault::Slow(delay_factor)),
            };
            cx.network.add_fault(UNHEALED_FAULT, member, other, out);
            cx.network.add_fault(UNHEALED_FAULT, other, member, back);
        }
    }

    /// Heals all members and starts waiting for them to converge.
    fn heal_all(&mut self, cx: &mut Context) {
        let members = heal_network_and_disks(cx);
        self.begin_convergence(cx, members, false, !cx.setup.options.final_power_loss);
    }

    /// Restarts the timeout for the current phase of the cluster's recovery from the injected
    /// faults.
    fn reset_deadline(&mut self, cx: &Context) {
        self.deadline_ns = cx.now_ns + cx.setup.convergence_timeout_ns();
    }

    /// Grants the cluster more time to converge after a membership change. The strict
    /// reconfiguration check can delay each change by 5 s.
    pub(crate) fn extend_convergence_deadline(&mut self, cx: &Context) {
        let deadline_ns = cx.now_ns + cx.setup.convergence_timeout_ns();
        self.deadline_ns = self.deadline_ns.max(deadline_ns);
    }

    /// Fails the run if the deadline of the current phase has passed. `missing` describes what the
    /// cluster has not done yet.
    fn check_deadline(&mut self, cx: &mut Context, symptom: Symptom, missing: String) -> Checked {
        let in_time = cx.now_ns <= self.deadline_ns;
        cx.checks.expect(symptom, in_time, || missing)
    }

    fn schedule_poll(&mut self) {
        self.commands.push(Command::PollHealing);
    }

    fn begin_convergence(
        &mut self,
        cx: &Context,
        healed: BTreeSet<MemberId>,
        is_partial: bool,
        is_final: bool,
    ) {
        self.commands
            .extend(healed.iter().copied().map(Command::StartProbeWatcher));
        let has_full_check = !cx.setup.options.comparisons.everything.is_zero();
        self.awaits_corruption_check = has_full_check && cx.machines.members().len() > 1;
        self.begin_round(healed, is_partial, is_final);
        self.leader = (None, cx.now_ns);
        self.reset_deadline(cx);
        if is_partial && has_full_check {
            self.deadline_ns += HASH_TIMEOUTS_MAX * cx.setup.request_timeout_ns();
        }
        self.schedule_poll();
    }

    /// Checks whether the run's current phase is complete, and if so advances to the next phase.
    /// For example, one phase is complete when the members have converged after the faults ended.
    /// This method is called periodically, and returns `false` when the run is over.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context,
        workload: &Workload,
        operator: &Operator,
        rejoins: &Rejoins,
    ) -> Checked<bool> {
        self.disarm_after_repair(cx);
        match &self.phase {
            Phase::FaultInjection => Ok(true),
            Phase::Repairing { possible_ns } => self
                .poll_self_repair(cx, operator, rejoins, *possible_ns)
                .map(|()| true),
            Phase::Converging(round) => self
                .poll_convergence(cx, workload, operator, &round.clone())
                .map(|()| true),
            Phase::DetectingCorruption(detection) => {
                if self.poll_corruption_detection(cx, detection.steps, detection.compacted)? {
                    self.schedule_poll();
                } else {
                    self.commands.push(Command::RestoreAlteredData);
                    self.heal_all(cx);
                }
                Ok(true)
            }
            Phase::Checkpointing { is_final } => self.compare_final_checkpoints(cx, *is_final),
            Phase::Releasing { is_final, held } => {
                self.await_release(cx, *is_final, Some(held.clone()))
            }
            Phase::Quiet(quiet) => self.poll_quiet_phase(cx, *quiet),
            Phase::ExpiringLeases => self.await_lease_expiry(cx),
        }
    }

    /// Requires new members to converge too. A member is new if it joined the cluster after the
    /// injected faults ended.
    pub(crate) fn include_new_members(&mut self, cx: &Context) {
        if let Phase::Converging(round) = &mut self.phase
            && !round.is_partial
        {
            let members: BTreeSet<_> = cx.machines.members().into_iter().collect();
            let new = &members - &round.healed;
            // A leader that has lost its last peer has nobody to compare hashes with.
            self.awaits_corruption_check &= members.len() > 1;
            round.healed = members;
            self.commands
                .extend(new.into_iter().map(Command::StartProbeWatcher));
        }
    }

    fn poll_convergence(
        &mut self,
        cx: &mut Context,
        workload: &Workload,
        operator: &Operator,
        round: &Round,
    ) -> Checked {
        let missing = unfinished_work(cx, operator, round);
        if let Some((symptom, missing)) =
            missing.or_else(|| self.unmet_condition(cx, workload, round))
        {
            if round.is_partial && healed_quorum_is_corrupted(cx, round) {
                return self.waive_liveness(cx);
            }
            let missing = format!("{missing}, long after the faults ended");
            self.check_deadline(cx, symptom, missing)?;
            self.schedule_poll();
            self.send_probes(cx, workload, round);
            return Ok(());
        }
        let facts = &mut cx.checks.facts;
        facts.check("converge.live", true, String::new)?;
        if round.is_partial {
            cx.count("quorum made progress while the rest stayed faulty");
            self.heal_all(cx);
            return Ok(());
        }
        for watcher in &workload.watchers {
            let missing = watcher.unmet_condition(&cx.checks.ledger);
            let is_live = missing.is_none();
            facts.check("watch.live", is_live, || missing.unwrap_or_default())?;
        }
        cx.checks
            .compare_final_states(&cx.machines, &mut cx.recorder)?;
        self.reset_deadline(cx);
        self.request_final_checkpoints(cx, round.is_final);
        Ok(())
    }

    /// Sends test requests to check that the cluster makes progress after the faults have ended.
    ///
    /// Sends a write, a read and a request to list leases to each member in `round.healed`. Skips
    /// the members that have already served a write, served a read and delivered a watch event. If
    /// the lease `round.lease` has not been granted yet, also sends its grant request to a member
    /// that has no probe pending.
    fn send_probes(&mut self, cx: &Context, workload: &Workload, round: &Round) {
        let mut idle = None;
        for &member in round
            .healed
            .iter()
            .filter(|it| cx.machines.can_be_probed(**it))
        {
            let (writes, reads) = round.served.get(&member).copied().unwrap_or_default();
            if writes > 0 && reads > 0 && workload.has_delivered_watch_event(member) {
                idle = idle.or(Some(member));
                continue;
            }
            for call in [probe_put(cx.now_ns), Call::Read(everything()), Call::Leases] {
                self.send_probe(member, call);
            }
        }
        if let Some(member) = idle.filter(|_| cx.checks.leases.has_ended(round.lease).is_none()) {
            // Request a TTL of 1 second, which the cluster raises to its minimum lease TTL.
            self.send_probe(member, grant_lease(round.lease, 1));
        }
    }

    fn request_final_checkpoints(&mut self, cx: &Context, is_final: bool) {
        for member in cx.machines.members() {
            self.send_probe(member, Call::Checkpoint);
        }
        self.phase = Phase::Checkpointing { is_final };
        self.schedule_poll();
    }

    /// Checks that the members' checkpoint files are byte-identical. If the members have not all
    /// written a checkpoint at the same index yet, schedules another attempt instead. Returns
    /// `true` if the simulation must continue, and `false` if it is over.
    fn compare_final_checkpoints(&mut self, cx: &mut Context, is_final: bool) -> Checked<bool> {
        let members = cx.machines.members();
        if let Some(member) = members.iter().find(|it| !cx.machines.can_be_probed(**it)) {
            let member = show::member(*member);
            let missing = format!("{member} did not write the final checkpoint");
            self.check_deadline(cx, Symptom::StalledCheckpoint, missing)?;
            self.schedule_poll();
            return Ok(true);
        }
        let has_stale_snapshot =
            |it: &&MemberId| checkpoint::has_no_pending_snapshot(&cx.machines[it].disk) != Ok(true);
        let stale = members.iter().find(has_stale_snapshot);
        let in_time = stale.is_none() || cx.now_ns <= self.deadline_ns;
        cx.checks.expect("snapshot.discarded", in_time, || {
            let member = stale.map(|it| show::member(*it)).unwrap_or_default();
            format!("{member} still has a snapshot file that it never installed")
        })?;
        if stale.is_some() {
            self.schedule_poll();
            return Ok(true);
        }
        // All members must have written their checkpoints at the same Raft index. They can differ
        // if an entry was committed after one member wrote its checkpoint and before another did,
        // for example because a lease expired. Request new checkpoints in that case.
        let checkpoint_index = |member: &MemberId| cx.checks.checkpoints.index_of(*member);
        let indexes: BTreeSet<_> = members.iter().map(checkpoint_index).collect();
        if indexes.len() > 1 {
            let indexes = show::list(indexes);
            let missing = format!("checkpoint indexes never converged: {indexes}");
            self.check_deadline(cx, "converge.live".into(), missing)?;
            self.request_final_checkpoints(cx, is_final);
            return Ok(true);
        }
        let checkpoints = members.iter().map(|member| {
            let bytes = cx.machines[member].disk.read_file(DATABASE);
            (*member, bytes.unwrap_or_default())
        });
        let checkpoints: BTreeMap<_, _> = checkpoints.collect();
        cx.count("checkpoints compared between members");
        convergence::compare_checkpoints(&mut cx.checks.facts, &checkpoints)?;
        if let Some((member, bytes)) = checkpoints.into_iter().next() {
            let index = cx.checks.checkpoints.index_of(member);
            cx.checks.check_snapshot_contents(member, index, bytes)?;
        }
        self.reset_deadline(cx);
        self.await_release(cx, is_final, None)
    }

    /// Starts the quiet phase after the final round, and otherwise cuts the power of all machines.
    fn finish_round(&mut self, cx: &mut Context, is_final: bool) {
        if is_final {
            return self.begin_quiet_phase(cx);
        }
        let members = cx.machines.members();
        self.commands
            .extend(members.iter().copied().map(Command::LosePower));
        self.begin_convergence(cx, members.into_iter().collect(), false, true);
    }

    fn begin_lease_expiry(&mut self, cx: &mut Context) -> Checked<bool> {
        self.phase = Phase::ExpiringLeases;
        self.leader = (cx.leader(), cx.now_ns);
        self.reset_deadline(cx);
        self.deadline_ns += 2 * cx.checks.leases.longest_ns();
        self.await_lease_expiry(cx)
    }

    /// Checks that all leases expire on time, now that no client renews them. Returns whether to
    /// keep waiting: `true` while any lease remains, and `false` once all have expired.
    fn await_lease_expiry(&mut self, cx: &mut Context) -> Checked<bool> {
        let (since_ns, election_ns) = (self.leader.1, cx.setup.election_ns());
        let (facts, leases) = (&mut cx.checks.facts, &cx.checks.leases);
        let all_ended = leases.check_all_expire(facts, cx.now_ns, since_ns, election_ns)?;
        let in_time = all_ended || cx.now_ns <= self.deadline_ns;
        let missing = || "leases never expired because the leader kept changing".to_owned();
        facts.check(Symptom::NoStableLeader, in_time, missing)?;
        if !all_ended {
            self.schedule_poll();
        }
        Ok(!all_ended)
    }
}

/// Returns whether neither the operator nor a leader's policies will change the membership.
fn has_fixed_membership(cx: &Context, operator: &Operator) -> bool {
    let policies = cx.setup.policies;
    let has_learners = !cx.checks.raft.history.last().learners.is_empty();
    operator.is_idle()
        && policies.replace_members_after.is_zero()
        && (policies.promote_learners_after.is_zero() || !has_learners)
}

/// Allows the machine to run again. If its process is down, repairs its disk and restarts it.
fn power_on(cx: &mut Context, member: MemberId) {
    let machine = &mut cx.machines[&member];
    machine.is_off = false;
    if machine.process.is_none() {
        machine.repair_disk();
        cx.schedule_boot(0, member);
    }
}

pub(crate) fn heal_network(cx: &mut Context) {
    let held = cx.network.heal(cx.now_ns);
    cx.schedule_deliveries(held);
}

/// Heals the network, repairs all disks and starts all stopped members. Returns the members.
fn heal_network_and_disks(cx: &mut Context) -> BTreeSet<MemberId> {
    cx.recorder.cluster_event(ClusterEvent::AllHeal);
    heal_network(cx);
    let members: BTreeSet<_> = cx.machines.members().into_iter().collect();
    for &member in &members {
        // Repair running members too: a leader with a corrupted checkpoint cannot send a
        // snapshot to a lagging follower.
        cx.machines[&member].repair_disk();
        power_on(cx, member);
    }
    members
}

fn unfinished_work(cx: &Context, operator: &Operator, round: &Round) -> Option<(Symptom, String)> {
    if !operator.is_idle() {
        let missing = "a membership change has not finished".to_owned();
        return Some((Symptom::StalledMembershipChange, missing));
    }
    for member in &round.healed {
        let process = cx.machines[member].process.as_ref();
        if process.is_some_and(|it| it.has_damaged_value()) {
            let missing = format!("{} has not repaired a value", show::member(*member));
            return Some(("converge.live".into(), missing));
        }
        if let Some(damage) = process.and_then(|it| it.node.damage().first()) {
            let missing = format!(
                "{} has not repaired a file: {damage}",
                show::member(*member)
            );
            return Some((Symptom::UnrepairedFile, missing));
        }
    }
    None
}

/// Returns whether disk corruption prevents recovery. That is the case if both conditions hold:
///
/// - A member that must recover (a member in `round.healed`) is down and has a corrupted disk.
/// - The members with intact disks are too few to form a quorum.
fn healed_quorum_is_corrupted(cx: &Context, round: &Round) -> bool {
    let machines = &cx.machines;
    let is_lost = |it: &MemberId| !machines.is_running(*it) && machines[it].disk.is_corrupted();
    round.healed.iter().any(is_lost) && 2 * machines.intact().len() <= machines.members().len()
}
