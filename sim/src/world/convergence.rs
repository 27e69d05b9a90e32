//! The liveness and convergence checks that end a run, after the workload and the faults stop.
//!
//! ```text
//!   FaultInjection ─► Converging ─► Converging ─► Checkpointing ─► ExpiringLeases ─► done
//!                     (a quorum,    (all members)       │
//!                      optional)        ▲               │ optional power loss on all machines
//!                                       └───────────────┘
//! ```
//!
//! Some runs first heal only a quorum, which must make progress while the other members stay
//! faulty. A run with injected data corruption ends differently; see `data_corruption.rs`.
//!
//! The healed members have *converged* when:
//!
//! - Each member is running, has applied the whole log and has no pending request.
//! - Each member has served a new write, a new linearizable read and a watch event.
//! - A probe lease was granted and, if only a quorum is healed, has expired.
//! - The leader is stable, and every watch has received all of its events.
//!
//! Finally, all members must hold equal state and write byte-identical checkpoints, and the
//! remaining leases must expire on time. The quorum check is waived only if too many disks are
//! corrupted for a quorum to work.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::checkpoint::{self, DATABASE};
use quorate_core::mvcc::View;
use quorate_core::types::{MemberId, Revision};

use super::clients::PROBE;
use super::data_corruption::ProbeResults;
use super::machine::PendingRequest;
use super::workload::{Call, probe_grant};
use super::{Event, World};
use crate::check::convergence::{self, FinalState};
use crate::check::{Violation, show};
use crate::network::LinkFault;
use crate::record::{EventKind, EventLocation};
use crate::trace::line;

/// The fault index under which the network tracks the link faults of members outside the healed
/// quorum.
const UNHEALED_FAULT: usize = usize::MAX;
/// The approximate latency cap for the links of a member that stays slow. A read crosses four such
/// links, each with a long tail, so it outlasts the member's retry interval but not the client's
/// timeout.
const SLOW_NS_MAX: u64 = 100_000_000;
/// The base for the IDs of probe leases, above any ID that clients use.
const PROBE_LEASES: i64 = 1 << 40;
/// The interval between convergence checks.
pub(super) const POLL_NS: u64 = 100_000_000;

/// The current phase of a run.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// The workload runs while faults are injected.
    FaultInjection,
    /// The faults have healed, and the healed members must converge.
    Converging {
        /// The members that must converge: all members, or a quorum.
        healed: BTreeSet<MemberId>,
        /// Whether only a quorum is healed, while the other members stay faulty.
        is_partial: bool,
        /// The time by which the members must have converged.
        deadline_ns: u64,
        /// The current leader, and the time at which it was first observed.
        leader: (Option<MemberId>, u64),
        /// The number of (writes, reads) that each member has served in this phase.
        served: BTreeMap<MemberId, (u64, u64)>,
        /// The ID of the probe lease. It must be granted and, if `is_partial` is set, also expire.
        lease: i64,
        /// Whether this is the last round, which no power loss follows.
        is_final: bool,
    },
    /// A member's data was silently corrupted, and the cluster must detect it.
    DetectingCorruption {
        /// The time by which the corruption must be detected.
        deadline_ns: u64,
        /// The number of detection steps taken so far.
        steps: u64,
        probes: ProbeResults,
    },
    /// All members write a checkpoint, so that the files can be compared.
    Checkpointing {
        /// The time by which all checkpoints must be written.
        deadline_ns: u64,
        /// Whether this is the last round, which no power loss follows.
        is_final: bool,
    },
    /// The run waits for the remaining leases to expire.
    ExpiringLeases {
        /// The current leader, and the time at which it was first observed. A new leader restarts
        /// the lease timers.
        leader: (Option<MemberId>, u64),
        /// The time by which all leases must have expired, regardless of leader changes.
        deadline_ns: u64,
    },
}

impl World {
    pub(super) fn is_injecting_faults(&self) -> bool {
        matches!(self.phase, Phase::FaultInjection)
    }

    /// Stops the workload and all faults, and starts the first recovery phase.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.trace.event(self.now_ns, &[9], &[], || {
            line("all", "workload and faults stop", "")
        });
        self.record_event(EventLocation::Everywhere, || {
            EventKind::Happens("load and faults end", 0)
        });
        self.end_all_faults();
        self.network.make_reliable();
        self.heal_network();
        let members = self.members();
        for &member in &members {
            let machine = self
                .machines
                .get_mut(&member)
                .expect("the member has a machine");
            machine.disk_delay_factor = 1;
            machine.disk.heal();
            if machine.is_paused {
                self.resume(member);
            }
        }
        self.options.disk.stall_ppm = 0;
        if self.corruption.any_altered() {
            self.begin_corruption_detection();
            return Ok(());
        }
        if self.options.core_first && members.len() > 2 && self.replacements_done() {
            return self.heal_quorum(&members);
        }
        self.heal_all();
        Ok(())
    }

    /// Heals a random quorum and keeps the other members faulty. The quorum must make progress on
    /// its own.
    fn heal_quorum(&mut self, members: &[MemberId]) -> Result<(), Violation> {
        let quorum = members.len() / 2 + 1;
        let mut candidates: Vec<_> = self.intact_members(members).collect();
        if candidates.len() < quorum {
            self.waive_liveness()?;
            return Ok(());
        }
        let mut healed = BTreeSet::new();
        let size = self
            .heal_stream
            .between(quorum as u64, candidates.len() as u64) as usize;
        while healed.len() < size || !self.has_quorum(&healed) {
            if candidates.is_empty() {
                self.count("no core could work alone");
                self.heal_all();
                return Ok(());
            }
            let position = self.heal_stream.below(candidates.len() as u64) as usize;
            healed.insert(candidates.swap_remove(position));
        }
        for member in members {
            if healed.contains(member) {
                self.power_on(*member);
            } else {
                self.keep_faulty(*member);
            }
        }
        self.count("core healed alone");
        self.begin_convergence(healed, true, false);
        Ok(())
    }

    /// Returns whether `healed` is a quorum in every configuration that one of its members may be
    /// using.
    ///
    /// A membership change takes effect on a member only when it is applied. A lagging member still
    /// holds elections under the old configuration, in which a newly promoted voter does not count.
    pub(super) fn has_quorum(&self, healed: &BTreeSet<MemberId>) -> bool {
        let oldest = healed.iter().map(|member| {
            let machine = &self.machines[member];
            // A restarting member begins with the configuration in its checkpoint.
            match &machine.process {
                Some(process) => process.node.applied().0,
                None => machine.checkpoint_index,
            }
        });
        let mut configurations = self.raft.history.since(oldest.min().unwrap_or(0));
        configurations.all(|members| members.have_quorum(|it| healed.contains(&it)))
    }

    /// Returns the members whose disks have no corrupted sectors.
    fn intact_members(&self, members: &[MemberId]) -> impl Iterator<Item = MemberId> {
        let is_intact = |member: &&MemberId| !self.machines[member].disk.is_corrupted();
        members.iter().filter(is_intact).copied()
    }

    /// Skips the quorum liveness check because too many disks are corrupted. Verifies that claim,
    /// then repairs all disks and heals all members.
    fn waive_liveness(&mut self) -> Result<(), Violation> {
        let members = self.members();
        let intact = self.intact_members(&members).count();
        convergence::check_stall_is_justified(&mut self.facts, intact, members.len())?;
        self.count("liveness excused by damage");
        self.heal_all();
        Ok(())
    }

    /// Gives a member outside the healed quorum a lasting fault: a crash, a full or one-way
    /// partition, or slow links.
    fn keep_faulty(&mut self, member: MemberId) {
        let others = self.members();
        let mut fault = self.heal_stream.below(5);
        if !self.options.pre_vote {
            fault = fault.min(1); // Without pre-vote, a half-connected member deposes every leader.
        }
        if self.machines[&member].disk.is_corrupted() {
            fault = 0; // As leader, it could have no intact snapshot for a lagging follower.
        }
        let delay_factor = (SLOW_NS_MAX / self.options.network.delay_ns).clamp(1, 20);
        self.trace_member_event("stays outside of the core", member, fault);
        if fault == 0 {
            self.crash(member);
            self.machines
                .get_mut(&member)
                .expect("the member has a machine")
                .is_off = true;
            return;
        }
        self.power_on(member);
        for other in others.into_iter().filter(|other| *other != member) {
            let (out, back) = match fault {
                1 => (LinkFault::Cut, LinkFault::Cut),
                2 => (LinkFault::Slow(1), LinkFault::Cut),
                3 => (LinkFault::Cut, LinkFault::Slow(1)),
                _ => (LinkFault::Slow(delay_factor), LinkFault::Slow(delay_factor)),
            };
            self.network.add_fault(UNHEALED_FAULT, member, other, out);
            self.network.add_fault(UNHEALED_FAULT, other, member, back);
        }
    }

    /// Allows the machine to run again. If its process is down, repairs its disk and restarts it.
    fn power_on(&mut self, member: MemberId) {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        machine.is_off = false;
        if machine.process.is_none() {
            machine.repair_disk();
            let incarnation = machine.incarnation;
            self.schedule(
                self.now_ns,
                Event::Boot {
                    member,
                    incarnation,
                },
            );
        }
    }

    /// Heals all members and starts waiting for them to converge.
    fn heal_all(&mut self) {
        let members = self.heal_network_and_disks();
        self.begin_convergence(members, false, !self.options.final_power_loss);
    }

    /// Heals the network, repairs all disks and starts all stopped members. Returns the members.
    pub(super) fn heal_network_and_disks(&mut self) -> BTreeSet<MemberId> {
        self.trace.event(self.now_ns, &[12], &[], || {
            line("all", "all faults heal", "")
        });
        self.record_event(EventLocation::Everywhere, || {
            EventKind::Happens("everything heals", 0)
        });
        self.heal_network();
        let members: BTreeSet<_> = self.members().into_iter().collect();
        for &member in &members {
            // Repair running members too: a leader with a corrupted checkpoint cannot send a
            // snapshot to a lagging follower.
            let machine = self
                .machines
                .get_mut(&member)
                .expect("the member has a machine");
            machine.repair_disk();
            self.power_on(member);
        }
        members
    }

    pub(super) fn convergence_deadline_ns(&self) -> u64 {
        let election_ns = self.options.election().as_nanos() as u64;
        let timeout_ns = self.options.request_timeout.as_nanos() as u64;
        self.now_ns + 30_000_000_000 + 30 * election_ns + 4 * timeout_ns
    }

    fn begin_convergence(&mut self, healed: BTreeSet<MemberId>, is_partial: bool, is_final: bool) {
        self.start_probe_watchers(&healed);
        self.convergence_rounds += 1;
        let has_full_check = !self.options.comparisons.everything.is_zero();
        self.awaits_corruption_check = has_full_check && self.members().len() > 1;
        self.phase = Phase::Converging {
            healed,
            is_partial,
            deadline_ns: self.convergence_deadline_ns(),
            leader: (None, self.now_ns),
            served: BTreeMap::new(),
            lease: PROBE_LEASES + self.convergence_rounds,
            is_final,
        };
        self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
    }

    /// Counts a write or read that `member` served during the convergence phase.
    pub(super) fn count_served(&mut self, member: MemberId, is_write: bool) {
        if let Phase::Converging { served, .. } = &mut self.phase {
            let (writes, reads) = served.entry(member).or_default();
            *(if is_write { writes } else { reads }) += 1;
        }
    }

    /// Runs the periodic check for the current recovery phase, and advances to the next phase when
    /// it passes. Returns `false` when the run is over.
    pub(super) fn poll_convergence(&mut self) -> Result<bool, Violation> {
        self.track_leader();
        self.include_new_members();
        let (is_partial, deadline_ns, is_final) = match &self.phase {
            Phase::FaultInjection => return Ok(true),
            Phase::DetectingCorruption {
                deadline_ns, steps, ..
            } => return self.poll_corruption_detection(*deadline_ns, *steps),
            Phase::Checkpointing {
                deadline_ns,
                is_final,
            } => {
                return self.compare_final_checkpoints(*deadline_ns, *is_final);
            }
            Phase::ExpiringLeases {
                leader,
                deadline_ns,
            } => return self.await_lease_expiry(leader.1, *deadline_ns),
            Phase::Converging {
                is_partial,
                deadline_ns,
                is_final,
                ..
            } => (*is_partial, *deadline_ns, *is_final),
        };
        if let Some(missing) = self.unmet_condition() {
            if is_partial && self.healed_quorum_is_corrupted() {
                self.waive_liveness()?;
                return Ok(true);
            }
            let in_time = self.now_ns <= deadline_ns;
            let detail = || format!("{missing}, long after the faults ended");
            self.facts.expect("converge.live", in_time, detail)?;
            self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
            self.send_probes();
            return Ok(true);
        }
        self.facts.expect("converge.live", true, String::new)?;
        if is_partial {
            self.count("core worked alone");
            self.heal_all();
            return Ok(true);
        }
        for watcher in &self.watchers {
            let missing = watcher.unmet_condition(&self.ledger);
            self.facts.expect("watch.live", missing.is_none(), || {
                missing.clone().unwrap_or_default()
            })?;
        }
        self.compare_final_states()?;
        self.request_final_checkpoints(self.convergence_deadline_ns(), is_final)
    }

    /// Requires members that joined after the faults healed to converge as well.
    fn include_new_members(&mut self) {
        let members: BTreeSet<_> = self.members().into_iter().collect();
        if let Phase::Converging {
            healed, is_partial, ..
        } = &mut self.phase
            && !*is_partial
            && *healed != members
        {
            let new = members.difference(healed).copied().collect();
            *healed = members;
            self.start_probe_watchers(&new);
        }
    }

    fn request_final_checkpoints(
        &mut self,
        deadline_ns: u64,
        is_final: bool,
    ) -> Result<bool, Violation> {
        let members = self.members();
        for member in members {
            self.submit(member, PROBE, self.now_ns, Call::Checkpoint)?;
        }
        self.phase = Phase::Checkpointing {
            deadline_ns,
            is_final,
        };
        self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
        Ok(true)
    }

    /// Returns whether a member of the healed quorum is down with a corrupted disk, and too few
    /// intact disks remain to form a quorum.
    fn healed_quorum_is_corrupted(&self) -> bool {
        let Phase::Converging { healed, .. } = &self.phase else {
            return false;
        };
        let members = self.members();
        let is_lost = |member: &MemberId| {
            let machine = &self.machines[member];
            machine.process.is_none() && machine.disk.is_corrupted()
        };
        healed.iter().any(is_lost) && 2 * self.intact_members(&members).count() <= members.len()
    }

    fn track_leader(&mut self) {
        let now_ns = self.now_ns;
        // The leader may be outside the healed quorum, as long as the quorum serves requests.
        let current = self.leader();
        if let Phase::Converging { leader, .. } | Phase::ExpiringLeases { leader, .. } =
            &mut self.phase
            && leader.0 != current
        {
            *leader = (current, now_ns);
        }
    }

    /// Waits until all members have written a checkpoint at the same index, then checks that the
    /// files are byte-identical. Returns `false` when the run is over.
    fn compare_final_checkpoints(
        &mut self,
        deadline_ns: u64,
        is_final: bool,
    ) -> Result<bool, Violation> {
        let is_probe = |open: &PendingRequest| open.client == PROBE;
        let members = self.members();
        let pending = members.iter().find(|member| {
            let process = self.machines[member].process.as_ref();
            process.is_none_or(|process| process.pending.values().any(is_probe))
        });
        if let Some(member) = pending {
            let missing = format!(
                "{} did not write the final checkpoint",
                show::member(*member)
            );
            let in_time = self.now_ns <= deadline_ns;
            self.facts.expect("converge.live", in_time, || missing)?;
            self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
            return Ok(true);
        }
        let has_stale_snapshot = |it: &&MemberId| {
            checkpoint::has_no_pending_snapshot(&self.machines[it].disk) != Ok(true)
        };
        let stale = members.iter().find(has_stale_snapshot);
        let in_time = stale.is_none() || self.now_ns <= deadline_ns;
        self.facts.expect("snapshot.discarded", in_time, || {
            let member = stale.map(|it| show::member(*it)).unwrap_or_default();
            format!("{member} still has a snapshot file that it never installed")
        })?;
        if stale.is_some() {
            self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
            return Ok(true);
        }
        // The log can advance between two members' checkpoints, for example when a lease expires.
        // In that case, request new checkpoints.
        let index_of = |member| self.machines[member].checkpoint_index;
        let indexes: BTreeSet<_> = members.iter().map(index_of).collect();
        if indexes.len() > 1 {
            let missing = format!(
                "checkpoint indexes never converged: {}",
                show::list(indexes)
            );
            let in_time = self.now_ns <= deadline_ns;
            self.facts.expect("converge.live", in_time, || missing)?;
            return self.request_final_checkpoints(deadline_ns, is_final);
        }
        let checkpoints = members.iter().map(|member| {
            let bytes = self.machines[member].disk.read_file(DATABASE);
            (*member, bytes.unwrap_or_default())
        });
        let checkpoints: BTreeMap<_, _> = checkpoints.collect();
        self.count("images compared");
        convergence::check_checkpoints(&mut self.facts, &checkpoints)?;
        if let Some((member, bytes)) = checkpoints.into_iter().next() {
            self.check_snapshot_contents(member, self.machines[&member].checkpoint_index, bytes)?;
        }
        if is_final {
            let leader = (self.leader(), self.now_ns);
            let deadline_ns = self.convergence_deadline_ns() + 2 * self.leases.longest_ns();
            self.phase = Phase::ExpiringLeases {
                leader,
                deadline_ns,
            };
            return self.await_lease_expiry(self.now_ns, deadline_ns);
        }
        self.lose_all_power()?;
        let members = self.members().into_iter().collect();
        self.begin_convergence(members, false, true);
        Ok(true)
    }

    /// Checks that all leases expire on time now that no client renews them. Returns `false` once
    /// all have expired.
    fn await_lease_expiry(&mut self, since_ns: u64, deadline_ns: u64) -> Result<bool, Violation> {
        let election_ns = self.options.election().as_nanos() as u64;
        let all_ended =
            self.leases
                .check_all_expire(&mut self.facts, self.now_ns, since_ns, election_ns)?;
        let in_time = all_ended || self.now_ns <= deadline_ns;
        let missing = || "leases never expired because the leader kept changing".to_owned();
        self.facts.expect("converge.live", in_time, missing)?;
        if !all_ended {
            self.schedule(self.now_ns + POLL_NS, Event::CheckConvergence);
        }
        Ok(!all_ended)
    }

    /// Sends a write and a read to each healed member that has not yet served both and delivered a
    /// watch event. Also requests the probe lease until it is granted.
    fn send_probes(&mut self) {
        let Phase::Converging {
            healed,
            served,
            lease,
            ..
        } = &self.phase
        else {
            return;
        };
        let (healed, served, lease) = (healed.clone(), served.clone(), *lease);
        for &member in &healed {
            let has_served = served.get(&member);
            let has_served = has_served.is_some_and(|&(writes, reads)| writes > 0 && reads > 0);
            if has_served && self.has_delivered_watch_event(member) {
                continue;
            }
            if self.can_be_probed(member) {
                self.probe_member(member);
            }
        }
        if self.leases.has_ended(lease).is_none()
            && let Some(member) = healed.into_iter().find(|it| self.can_be_probed(*it))
        {
            let submitted = self.submit(member, PROBE, self.now_ns, probe_grant(lease));
            submitted.expect("submitting a probe cannot violate a property");
        }
    }

    /// Returns whether `member` is running and has no pending probe request.
    pub(super) fn can_be_probed(&self, member: MemberId) -> bool {
        let process = self.machines[&member].process.as_ref();
        let is_probe = |open: &PendingRequest| open.client == PROBE;
        process.is_some_and(|process| !process.pending.values().any(is_probe))
    }

    /// Returns a revision halfway between the compact revision and the current revision, with its
    /// hash. Returns `None` if no rows remain at that revision, because the hash then depends on
    /// timing (core/src/mvcc/hash.rs).
    fn earlier_hash(&self, view: &View) -> Option<(i64, u32)> {
        let (now, compacted) = (view.revision().0, view.compact_revision().0);
        let at = (now + compacted.max(1)) / 2;
        let has_stable_hash = at > compacted && !self.ledger.model().is_empty_at(at);
        let hash = view
            .hash_kv(Revision(at))
            .ok()
            .filter(|_| has_stable_hash)?;
        Some((at, hash.hash))
    }

    fn compare_final_states(&mut self) -> Result<(), Violation> {
        let members = self.members();
        let mut endings = BTreeMap::new();
        for member in members {
            self.audit_content(member)?;
            self.audit_durable_wal(member)?;
            let machine = &self.machines[&member];
            let process = machine.process.as_ref().expect("the member is running");
            let view = process.node.view();
            let hash = view
                .hash_kv(Revision(0))
                .expect("the current revision can be hashed");
            let ending = FinalState {
                applied: self.raft.position(member).applied,
                revision: view.revision().0,
                compacted: view.compact_revision().0,
                hash: hash.hash,
                earlier: self.earlier_hash(&view),
                alarms: process.node.status().alarms.to_vec(),
            };
            endings.insert(member, ending);
        }
        convergence::check(&mut self.facts, &endings)
    }
}
