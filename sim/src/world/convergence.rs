//! The end of a run: a part heals and must work, then everything heals and must be the same everywhere.
//!
//! ```text
//!   Safety ──► (Liveness of a core, the rest as bad as it can be) ──► Settling ──► Imaging ──► Expiring ──► over
//!                                                                         ▲           │
//!                                                                         └───────────┘ power loss of all, if the run has that
//! ```
//!
//! A run in which a member's data were altered ends otherwise (`altering.rs`).
//!
//! Settled means: all members (of the core) run and have applied everything, each of them has answered a new write and a
//! new linearizable read and told a watch of a change, a lease was granted (and has ended, of a core), one of them leads and has done so for a while, no request is without an answer, every watch
//! has heard everything. In the end all states are equal, and so are the checkpoints that all members write, byte by byte;
//! and the leases that are left, which are not renewed any more, end in time.
//!
//! The core may be excused only if the disks prove that it cannot work: too many of them hold something that is not what
//! was written there.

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

/// The network's name for what makes those outside of the core ill.
const UNHEALED_FAULT: usize = usize::MAX;
/// The links of a slow member take about this long at most. A read then needs longer than a member waits before it asks
/// anew, and less than a client waits: it takes four such ways, each with its tail.
const SLOW_NS_MAX: u64 = 100_000_000;
/// Leases from this number on are asked for by settling.
const PROBE_LEASES: i64 = 1 << 40;
/// How often it is looked at.
pub(super) const POLL_NS: u64 = 100_000_000;

/// Where a run stands.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// Load and faults together.
    FaultInjection,
    /// Healed, and judged.
    Converging {
        /// The members that must work: all, or the core.
        healed: BTreeSet<MemberId>,
        /// Whether it is a core.
        is_partial: bool,
        /// It must have settled by then.
        deadline_ns: u64,
        /// The leader, and since when.
        leader: (Option<MemberId>, u64),
        /// What each member has answered since: (writes, reads).
        served: BTreeMap<MemberId, (u64, u64)>,
        /// A lease that must be granted, and by a core alone be ended.
        lease: i64,
        /// Whether the power loss at the end is over, or there is none.
        is_final: bool,
    },
    /// A member's data were altered: it must be found.
    DetectingCorruption {
        /// By then.
        deadline_ns: u64,
        /// What was done to bring it to light.
        steps: u64,
        /// What the members have answered.
        probes: ProbeResults,
    },
    /// All members write a checkpoint.
    Checkpointing {
        /// They must have done so by then.
        deadline_ns: u64,
        /// As in `Settling`.
        is_final: bool,
    },
    /// The leases that are left end.
    ExpiringLeases {
        /// The leader, and since when; a new one begins their time anew.
        leader: (Option<MemberId>, u64),
        /// They must have ended by then, whoever leads.
        deadline_ns: u64,
    },
}

impl World {
    pub(super) fn is_injecting_faults(&self) -> bool {
        matches!(self.phase, Phase::FaultInjection)
    }

    /// Load and faults end.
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
            let machine = self.machines.get_mut(&member).expect("a member");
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

    /// A core that has a quorum must work, whatever becomes of the rest.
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

    /// Whether these have a quorum by whatever configuration any of them goes by. A change of members binds those that
    /// have applied it: one that has not elects by the members before, and a voter that was just promoted counts for
    /// nothing there.
    pub(super) fn has_quorum(&self, healed: &BTreeSet<MemberId>) -> bool {
        let oldest = healed.iter().map(|member| {
            let machine = &self.machines[member];
            // One that begins anew goes by its checkpoint first.
            match &machine.process {
                Some(process) => process.node.applied().0,
                None => machine.checkpoint_index,
            }
        });
        let mut configurations = self.raft.history.since(oldest.min().unwrap_or(0));
        configurations.all(|members| members.have_quorum(|it| healed.contains(&it)))
    }

    /// Those whose disks are as they should be.
    fn intact_members(&self, members: &[MemberId]) -> impl Iterator<Item = MemberId> {
        let is_intact = |member: &&MemberId| !self.machines[member].disk.is_corrupted();
        members.iter().filter(is_intact).copied()
    }

    /// The cluster cannot be asked to work, since too many disks hold what was never written there. The proof is
    /// looked at; then everything is repaired.
    fn waive_liveness(&mut self) -> Result<(), Violation> {
        let members = self.members();
        let intact = self.intact_members(&members).count();
        convergence::check_stall_is_justified(&mut self.facts, intact, members.len())?;
        self.count("liveness excused by damage");
        self.heal_all();
        Ok(())
    }

    /// A member outside of the core goes off, or is heard or hears no more, or only slowly.
    fn keep_faulty(&mut self, member: MemberId) {
        let others = self.members();
        let mut fault = self.heal_stream.below(5);
        if !self.options.pre_vote {
            fault = fault.min(1); // One that hears badly, and campaigns without asking, deposes leader after leader.
        }
        if self.machines[&member].disk.is_corrupted() {
            fault = 0; // It might lead, and have nothing whole to send to a member of the core that is far behind.
        }
        let delay_factor = (SLOW_NS_MAX / self.options.network.delay_ns).clamp(1, 20);
        self.trace_member_event("stays outside of the core", member, fault);
        if fault == 0 {
            self.crash(member);
            self.machines.get_mut(&member).expect("a member").is_off = true;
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

    /// A machine that is off is turned on, its disk repaired.
    fn power_on(&mut self, member: MemberId) {
        let machine = self.machines.get_mut(&member).expect("a member");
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

    /// Everything heals.
    fn heal_all(&mut self) {
        let members = self.heal_network_and_disks();
        self.begin_convergence(members, false, !self.options.final_power_loss);
    }

    /// Network and disks are as they should be, and all members are on.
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
            // A leader whose image is damaged has nothing to send to a follower that is far behind.
            let machine = self.machines.get_mut(&member).expect("a member");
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

    /// Something was answered at a member.
    pub(super) fn count_served(&mut self, member: MemberId, is_write: bool) {
        if let Phase::Converging { served, .. } = &mut self.phase {
            let (writes, reads) = served.entry(member).or_default();
            *(if is_write { writes } else { reads }) += 1;
        }
    }

    /// Looks whether it has settled. `false` when the run is over.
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

    /// Members that have joined since everything healed must work, too.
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

    /// Whether a member of the core refuses what its disk holds.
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
        // A leader may well be outside of the core, as long as the core is served.
        let current = self.leader();
        if let Phase::Converging { leader, .. } | Phase::ExpiringLeases { leader, .. } =
            &mut self.phase
            && leader.0 != current
        {
            *leader = (current, now_ns);
        }
    }

    /// All members have written a checkpoint at the same index: the files are the same.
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
        // The log may have gone on between two checkpoints (a lease has ended): then they are written again.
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

    /// No client renews any more, so that all leases end.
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

    /// Asks each member that has not answered yet, or has not told of a change, for a write and a read; and one of them
    /// for a lease.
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
            submitted.expect("nothing is answered at once");
        }
    }

    /// Whether a member runs and has answered everything that settling has asked it.
    pub(super) fn can_be_probed(&self, member: MemberId) -> bool {
        let process = self.machines[&member].process.as_ref();
        let is_probe = |open: &PendingRequest| open.client == PROBE;
        process.is_some_and(|process| !process.pending.values().any(is_probe))
    }

    /// The hash at a revision between the compact revision and the present; where nothing is left there, it says nothing
    /// (core/src/mvcc/hash.rs).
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
            let process = machine.process.as_ref().expect("a running member");
            let view = process.node.view();
            let hash = view
                .hash_kv(Revision(0))
                .expect("the present can be hashed");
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
