//! The liveness and convergence checks that end a run, after the workload and the faults stop.
//!
//! To *heal* a member is to end the faults that affect it. The run goes through these phases:
//!
//! 1. Some runs first heal only a quorum, which must converge while the others stay faulty.
//!    If too many disks are corrupted for a quorum to work, this requirement is dropped.
//! 2. All members are healed and must converge. They must then hold equal state.
//! 3. All members write a checkpoint (`db` file), and the files must be byte-identical.
//! 4. Some runs then cut power on all machines and repeat phases 2 and 3.
//! 5. The idle cluster must serve a few requests promptly; see `quiet.rs`.
//! 6. The remaining leases must expire on time.
//!
//! A run with injected data corruption ends differently; see `corruption.rs`. A run with
//! `--auto-rejoin` replaces phase 1; see `repair.rs`.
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
mod repair;
pub(super) mod state;
mod stranded;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::checkpoint::{self, DATABASE};
use quorate_core::types::MemberId;

use super::World;
use super::backup::BackupRun;
use super::event::Event;
use super::requests::PROBES_PASS;
use super::workload::call::{Call, grant_lease, probe_put};
use crate::check::outcome::Checked;
use crate::check::state::everything;
use crate::check::{convergence, show};
use crate::runtime::network::LinkFault;
use state::{Phase, Round};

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
const POLL_NS: u64 = 100_000_000;

impl World {
    /// Stops the workload and ends all faults. Then starts the first of the phases in which the
    /// cluster must recover.
    pub(super) fn heal(&mut self) -> Checked {
        // A script ends the faults early.
        if !std::mem::take(&mut self.cx.is_injecting_faults) {
            return Ok(());
        }
        self.backups.take_if(|it| it.is_scripted());
        self.backups.iter_mut().for_each(BackupRun::heal);
        self.cx
            .recorder
            .cluster_event(9, "workload and faults stop", "load and faults end");
        self.end_all_faults();
        self.cx.network.make_reliable();
        self.heal_network();
        let members = self.cx.machines.members();
        for &member in &members {
            let machine = &mut self.cx.machines[&member];
            machine.disk_delay_factor = 1;
            machine.settings.disk.stall_ppm = 0;
            machine.disk.heal();
            if machine.is_paused {
                self.resume(member);
            }
        }
        // This applies to machines that are added later.
        self.cx.setup.options.disk.stall_ppm = 0;
        if self.cx.setup.auto_rejoin {
            self.begin_self_repair();
            return Ok(());
        }
        if self.cx.checks.corruption.any_altered() {
            self.cx
                .count("exempt: convergence, with altered data and no --auto-rejoin");
            self.begin_corruption_detection();
            return Ok(());
        }
        if self.cx.setup.options.core_first && members.len() > 2 && self.has_fixed_membership() {
            return self.heal_quorum(&members);
        }
        self.heal_all();
        Ok(())
    }

    /// Returns whether neither the operator nor a leader's policies will change the membership.
    fn has_fixed_membership(&self) -> bool {
        let policies = self.cx.setup.policies;
        let has_learners = !self.cx.checks.raft.history.last().learners.is_empty();
        self.operator.is_idle()
            && policies.replace_members_after.is_zero()
            && (policies.promote_learners_after.is_zero() || !has_learners)
    }

    /// Ends the faults on a randomly chosen quorum of members, and keeps the other members faulty.
    /// The quorum must make progress without the other members.
    fn heal_quorum(&mut self, members: &[MemberId]) -> Checked {
        let quorum = members.len() / 2 + 1;
        let mut candidates = self.cx.machines.intact();
        if candidates.len() < quorum {
            return self.waive_liveness();
        }
        let mut healed = BTreeSet::new();
        let stream = &mut self.healing.stream;
        let size = stream.between(quorum as u64, candidates.len() as u64) as usize;
        while healed.len() < size || !self.cx.checks.has_quorum(&self.cx.machines, &healed) {
            if candidates.is_empty() {
                self.cx.count("no core could work alone");
                self.heal_all();
                return Ok(());
            }
            let position = self.healing.stream.below(candidates.len() as u64) as usize;
            healed.insert(candidates.swap_remove(position));
        }
        for member in members {
            if healed.contains(member) {
                self.power_on(*member);
            } else {
                self.keep_faulty(*member);
            }
        }
        self.cx.count("core healed alone");
        self.begin_convergence(healed, true, false);
        Ok(())
    }

    /// Handles a run in which too many disks are corrupted to form a quorum. Such a run must skip
    /// the check that a quorum makes progress while the other members are still faulty.
    ///
    /// Verifies that at most half of the members have intact disks. Then repairs all disks and ends
    /// all faults.
    fn waive_liveness(&mut self) -> Checked {
        let (intact, members) = (
            self.cx.machines.intact().len(),
            self.cx.machines.members().len(),
        );
        convergence::check_stall_is_justified(&mut self.cx.checks.facts, intact, members)?;
        self.cx.count("liveness excused by damage");
        self.cx
            .count("exempt: progress of a quorum alone, while most disks are damaged");
        self.heal_all();
        Ok(())
    }

    /// Injects a lasting fault into `member`: a crash, a full or one-way partition, or slow links.
    /// At the end of some runs, only a quorum of the members is repaired at first. This method is
    /// called for each of the other members.
    fn keep_faulty(&mut self, member: MemberId) {
        let mut fault = self.healing.stream.below(5);
        if !self.cx.setup.options.pre_vote {
            fault = fault.min(1); // Allow only a crash (0) or a full partition (1). Without pre-vote, a partly connected member would depose every leader.
        }
        if self.cx.machines[&member].disk.is_corrupted() {
            fault = 0; // Keep this member down, because its disk is corrupted. As leader, it might have no intact snapshot to send to a lagging follower.
        }
        let delay_factor = (SLOW_NS_MAX / self.cx.setup.options.network.delay_ns).clamp(1, 20);
        self.cx
            .recorder
            .member_event("stays outside of the core", member, fault);
        if fault == 0 {
            self.crash(member);
            self.cx.machines[&member].is_off = true;
            return;
        }
        self.power_on(member);
        for other in self.cx.machines.peers_of(member) {
            let (out, back) = match fault {
                1 => (LinkFault::Cut, LinkFault::Cut),
                2 => (LinkFault::Slow(1), LinkFault::Cut),
                3 => (LinkFault::Cut, LinkFault::Slow(1)),
                _ => (LinkFault::Slow(delay_factor), LinkFault::Slow(delay_factor)),
            };
            self.cx
                .network
                .add_fault(UNHEALED_FAULT, member, other, out);
            self.cx
                .network
                .add_fault(UNHEALED_FAULT, other, member, back);
        }
    }

    /// Allows the machine to run again. If its process is down, repairs its disk and restarts it.
    fn power_on(&mut self, member: MemberId) {
        let machine = &mut self.cx.machines[&member];
        machine.is_off = false;
        if machine.process.is_none() {
            machine.repair_disk();
            self.cx.schedule_boot(0, member);
        }
    }

    /// Heals all members and starts waiting for them to converge.
    fn heal_all(&mut self) {
        let members = self.heal_network_and_disks();
        self.begin_convergence(members, false, !self.cx.setup.options.final_power_loss);
    }

    fn heal_network(&mut self) {
        let held = self.cx.network.heal(self.cx.now_ns);
        self.cx.schedule_deliveries(held);
    }

    /// Heals the network, repairs all disks and starts all stopped members. Returns the members.
    fn heal_network_and_disks(&mut self) -> BTreeSet<MemberId> {
        self.cx
            .recorder
            .cluster_event(12, "all faults heal", "everything heals");
        self.heal_network();
        let members: BTreeSet<_> = self.cx.machines.members().into_iter().collect();
        for &member in &members {
            // Repair running members too: a leader with a corrupted checkpoint cannot send a
            // snapshot to a lagging follower.
            self.cx.machines[&member].repair_disk();
            self.power_on(member);
        }
        members
    }

    /// Restarts the timeout for the current phase of the cluster's recovery from the injected
    /// faults.
    fn reset_deadline(&mut self) {
        self.healing.deadline_ns = self.cx.now_ns + self.cx.setup.convergence_timeout_ns();
    }

    /// Grants the cluster more time to converge after a membership change. The strict
    /// reconfiguration check can delay each change by 5 s.
    pub(super) fn extend_convergence_deadline(&mut self) {
        let deadline_ns = self.cx.now_ns + self.cx.setup.convergence_timeout_ns();
        self.healing.deadline_ns = self.healing.deadline_ns.max(deadline_ns);
    }

    /// Fails the run if the deadline of the current phase has passed. `missing` describes what the
    /// cluster has not done yet.
    fn check_deadline(&mut self, missing: String) -> Checked {
        let in_time = self.cx.now_ns <= self.healing.deadline_ns;
        self.cx.checks.expect("converge.live", in_time, || missing)
    }

    fn schedule_poll(&mut self) {
        self.cx.schedule_after(POLL_NS, Event::CheckConvergence);
    }

    fn begin_convergence(&mut self, healed: BTreeSet<MemberId>, is_partial: bool, is_final: bool) {
        self.start_probe_watchers(&healed);
        let has_full_check = !self.cx.setup.options.comparisons.everything.is_zero();
        self.healing.awaits_corruption_check =
            has_full_check && self.cx.machines.members().len() > 1;
        self.healing.begin_round(healed, is_partial, is_final);
        self.healing.leader = (None, self.cx.now_ns);
        self.reset_deadline();
        if is_partial && has_full_check {
            self.healing.deadline_ns += HASH_TIMEOUTS_MAX * self.cx.setup.request_timeout_ns();
        }
        self.schedule_poll();
    }

    fn start_probe_watchers(&mut self, members: &BTreeSet<MemberId>) {
        for &member in members {
            let number = self
                .workload
                .start_probe_watcher(self.cx.setup.seed, member);
            self.cx
                .schedule(self.cx.now_ns, Event::WatcherConnects(number));
        }
    }

    /// Checks whether the run's current phase is complete, and if so advances to the next phase.
    /// For example, one phase is complete when the members have converged after the faults ended.
    /// This method is called periodically, and returns `false` when the run is over.
    pub(super) fn poll_healing(&mut self) -> Checked<bool> {
        // Record when the leader last changed. The leader does not have to be healthy: some runs
        // first undo the faults on only a quorum of members, and a member that is still faulty may
        // lead as long as that quorum serves requests.
        let leader = self.cx.leader();
        if self.healing.leader.0 != leader {
            self.healing.leader = (leader, self.cx.now_ns);
        }
        if self.is_stranded() {
            self.cx.count("cluster stranded by a removal");
            self.cx
                .count("exempt: convergence, after a leader exited before its removal was known");
            return Ok(false);
        }
        self.include_new_members();
        self.restore_lost_values();
        match &self.healing.phase {
            Phase::FaultInjection => Ok(true),
            Phase::Repairing { possible_ns } => self.poll_self_repair(*possible_ns).map(|()| true),
            Phase::Converging(round) => self.poll_convergence(&round.clone()).map(|()| true),
            Phase::DetectingCorruption(detection) => {
                self.poll_corruption_detection(detection.steps, detection.compacted)
            }
            Phase::Checkpointing { is_final } => self.compare_final_checkpoints(*is_final),
            Phase::Quiet(quiet) => self.poll_quiet_phase(*quiet),
            Phase::ExpiringLeases => self.await_lease_expiry(),
        }
    }

    /// Requires new members to converge too. A member is new if it joined the cluster after the
    /// injected faults ended.
    fn include_new_members(&mut self) {
        if let Phase::Converging(round) = &mut self.healing.phase
            && !round.is_partial
        {
            let members: BTreeSet<_> = self.cx.machines.members().into_iter().collect();
            let new = &members - &round.healed;
            // A leader that has lost its last peer has nobody to compare hashes with.
            self.healing.awaits_corruption_check &= members.len() > 1;
            round.healed = members;
            self.start_probe_watchers(&new);
        }
    }

    fn poll_convergence(&mut self, round: &Round) -> Checked {
        if let Some(missing) = self.unmet_condition(round) {
            if round.is_partial && self.healed_quorum_is_corrupted(round) {
                return self.waive_liveness();
            }
            self.check_deadline(format!("{missing}, long after the faults ended"))?;
            self.schedule_poll();
            self.send_probes(round);
            return Ok(());
        }
        let facts = &mut self.cx.checks.facts;
        facts.expect("converge.live", true, String::new)?;
        if round.is_partial {
            self.cx.count("core worked alone");
            self.heal_all();
            return Ok(());
        }
        for watcher in &self.workload.watchers {
            let missing = watcher.unmet_condition(&self.cx.checks.ledger);
            let is_live = missing.is_none();
            facts.expect("watch.live", is_live, || missing.unwrap_or_default())?;
        }
        self.cx
            .checks
            .compare_final_states(&self.cx.machines, &mut self.cx.recorder)?;
        self.reset_deadline();
        self.request_final_checkpoints(round.is_final)
    }

    fn unmet_condition(&self, round: &Round) -> Option<String> {
        if !self.operator.is_idle() {
            return Some("a membership change has not finished".to_owned());
        }
        for member in &round.healed {
            let process = self.cx.machines[member].process.as_ref();
            if process.is_some_and(|it| it.has_damaged_value()) {
                return Some(format!(
                    "{} has not repaired a value",
                    show::member(*member)
                ));
            }
            if let Some(damage) = process.and_then(|it| it.node.damage().first()) {
                let member = show::member(*member);
                return Some(format!("{member} has not repaired a file: {damage}"));
            }
        }
        let healing = &self.healing;
        let unmet =
            healing.unmet_condition(round, &self.cx.machines, &self.cx.checks, &self.workload);
        unmet.or_else(|| healing.unstable_leader(self.cx.now_ns, self.cx.setup.election_ns()))
    }

    /// Returns whether disk corruption prevents recovery. That is the case if both conditions hold:
    ///
    /// - A member that must recover (a member in `round.healed`) is down and has a corrupted disk.
    /// - The members with intact disks are too few to form a quorum.
    fn healed_quorum_is_corrupted(&self, round: &Round) -> bool {
        let machines = &self.cx.machines;
        let is_lost = |it: &MemberId| !machines.is_running(*it) && machines[it].disk.is_corrupted();
        round.healed.iter().any(is_lost) && 2 * machines.intact().len() <= machines.members().len()
    }

    /// Sends test requests to check that the cluster makes progress after the faults have ended.
    ///
    /// Sends a write, a read and a request to list leases to each member in `round.healed`. Skips
    /// the members that have already served a write, served a read and delivered a watch event. If
    /// the lease `round.lease` has not been granted yet, also sends its grant request to one
    /// member.
    fn send_probes(&mut self, round: &Round) {
        for &member in &round.healed {
            let (writes, reads) = round.served.get(&member).copied().unwrap_or_default();
            let is_done =
                writes > 0 && reads > 0 && self.workload.has_delivered_watch_event(member);
            if !is_done && self.cx.machines.can_be_probed(member) {
                let read = Call::Read(everything());
                for call in [probe_put(self.cx.now_ns), read, Call::Leases] {
                    self.probe(member, call).expect(PROBES_PASS);
                }
            }
        }
        let mut healed = round.healed.iter().copied();
        if self.cx.checks.leases.has_ended(round.lease).is_none()
            && let Some(member) = healed.find(|it| self.cx.machines.can_be_probed(*it))
        {
            // Request a TTL of 1 second, which the cluster raises to its minimum lease TTL.
            let grant = grant_lease(round.lease, 1);
            self.probe(member, grant).expect(PROBES_PASS);
        }
    }

    fn request_final_checkpoints(&mut self, is_final: bool) -> Checked {
        for member in self.cx.machines.members() {
            self.probe(member, Call::Checkpoint)?;
        }
        self.healing.phase = Phase::Checkpointing { is_final };
        self.schedule_poll();
        Ok(())
    }

    /// Checks that the members' checkpoint files are byte-identical. If the members have not all
    /// written a checkpoint at the same index yet, schedules another attempt instead. Returns
    /// `true` if the simulation must continue, and `false` if it is over.
    fn compare_final_checkpoints(&mut self, is_final: bool) -> Checked<bool> {
        let members = self.cx.machines.members();
        if let Some(member) = members
            .iter()
            .find(|it| !self.cx.machines.can_be_probed(**it))
        {
            let member = show::member(*member);
            self.check_deadline(format!("{member} did not write the final checkpoint"))?;
            self.schedule_poll();
            return Ok(true);
        }
        let has_stale_snapshot = |it: &&MemberId| {
            checkpoint::has_no_pending_snapshot(&self.cx.machines[it].disk) != Ok(true)
        };
        let stale = members.iter().find(has_stale_snapshot);
        let in_time = stale.is_none() || self.cx.now_ns <= self.healing.deadline_ns;
        self.cx.checks.expect("snapshot.discarded", in_time, || {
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
        let checkpoint_index = |member| self.cx.machines[member].checkpoint_index;
        let indexes: BTreeSet<_> = members.iter().map(checkpoint_index).collect();
        if indexes.len() > 1 {
            let indexes = show::list(indexes);
            self.check_deadline(format!("checkpoint indexes never converged: {indexes}"))?;
            return self.request_final_checkpoints(is_final).map(|()| true);
        }
        let checkpoints = members.iter().map(|member| {
            let bytes = self.cx.machines[member].disk.read_file(DATABASE);
            (*member, bytes.unwrap_or_default())
        });
        let checkpoints: BTreeMap<_, _> = checkpoints.collect();
        self.cx.count("images compared");
        convergence::check_checkpoints(&mut self.cx.checks.facts, &checkpoints)?;
        if let Some((member, bytes)) = checkpoints.into_iter().next() {
            let index = self.cx.machines[&member].checkpoint_index;
            self.cx
                .checks
                .check_snapshot_contents(member, index, bytes)?;
        }
        if is_final {
            self.begin_quiet_phase();
            return Ok(true);
        }
        self.lose_all_power()?;
        let members = self.cx.machines.members().into_iter().collect();
        self.begin_convergence(members, false, true);
        Ok(true)
    }

    fn begin_lease_expiry(&mut self) -> Checked<bool> {
        self.healing.phase = Phase::ExpiringLeases;
        self.healing.leader = (self.cx.leader(), self.cx.now_ns);
        self.reset_deadline();
        self.healing.deadline_ns += 2 * self.cx.checks.leases.longest_ns();
        self.await_lease_expiry()
    }

    /// Checks that all leases expire on time, now that no client renews them. Returns whether to
    /// keep waiting: `true` while any lease remains, and `false` once all have expired.
    fn await_lease_expiry(&mut self) -> Checked<bool> {
        let (since_ns, election_ns) = (self.healing.leader.1, self.cx.setup.election_ns());
        let (facts, leases) = (&mut self.cx.checks.facts, &self.cx.checks.leases);
        let all_ended = leases.check_all_expire(facts, self.cx.now_ns, since_ns, election_ns)?;
        let in_time = all_ended || self.cx.now_ns <= self.healing.deadline_ns;
        let missing = || "leases never expired because the leader kept changing".to_owned();
        facts.expect("converge.live", in_time, missing)?;
        if !all_ended {
            self.schedule_poll();
        }
        Ok(!all_ended)
    }
}
