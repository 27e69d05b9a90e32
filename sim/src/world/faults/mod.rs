//! Fault injection: starts and ends the faults in the run's plan.
//!
//! A fault is counted under its name only if it took effect. Its consequences, such as dropped
//! messages and failed syncs, are counted where they occur.

mod links;
mod triggers;

use quorate_core::types::MemberId;

use super::{Event, World};
use crate::check::Violation;
use crate::network::LinkFault;
use crate::plan::{Kind, RotTarget, Target, Trigger};
use crate::random::{Purpose, Stream};
use crate::trace::line;

/// The delay before data corruption is retried on a member that had no data to corrupt.
const CORRUPTION_RETRY_NS: u64 = 250_000_000;

/// The runtime state of one planned fault.
pub(super) struct FaultState {
    /// Randomness for choices that are made when the fault is injected.
    stream: Stream,
    /// The member that the fault was injected into.
    pub(super) target: Option<MemberId>,
    /// The target's incarnation after injection, so that ending the fault does not affect a later
    /// process.
    incarnation: u64,
    stage: FaultStage,
    /// The number of steps taken by a multi-step fault.
    steps: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultStage {
    Pending,
    Active,
    Ended,
}

impl FaultState {
    pub(super) fn new(seed: u64, number: usize) -> Self {
        Self {
            stream: Stream::new(seed, Purpose::Faults, number as u64 + 1),
            target: None,
            incarnation: 0,
            stage: FaultStage::Pending,
            steps: 0,
        }
    }
}

impl World {
    /// Returns whether the run is in its fault injection phase and at least one fault other than a
    /// membership change has started.
    pub(super) fn has_injected_failure(&self) -> bool {
        let mut faults = self.faults.iter().zip(&self.options.plan);
        self.is_injecting_faults()
            && faults.any(|(state, fault)| {
                state.stage != FaultStage::Pending && !fault.kind.spec().changes_members
            })
    }

    /// Returns the random stream of fault `number`, for choices that are made when it is injected.
    pub(super) fn fault_stream(&mut self, number: usize) -> &mut Stream {
        &mut self.faults[number].stream
    }

    /// Schedules the start of every fault in the plan.
    pub(super) fn schedule_plan(&mut self) {
        for number in 0..self.options.plan.len() {
            let from = &self.options.plan[number].from;
            let at_ns = from.latest_ns();
            if matches!(from, Trigger::When { .. }) {
                self.conditional_faults.push(number);
            }
            self.schedule(at_ns, Event::FaultBegins(number));
        }
    }

    fn choose_target(&mut self, number: usize) -> Option<MemberId> {
        let leader = self.leader();
        let members = self.members();
        let target = self.options.plan[number].target.clone();
        let earlier_target = match target {
            Target::SameAs(other) | Target::NotSameAs(other) => self.faults[other].target,
            _ => None,
        };
        let stream = &mut self.faults[number].stream;
        let mut others_than = |excluded: Option<MemberId>| {
            let others: Vec<_> = members
                .iter()
                .copied()
                .filter(|member| Some(*member) != excluded)
                .collect();
            (!others.is_empty()).then(|| *stream.pick(&others))
        };
        match target {
            Target::Any => others_than(None),
            Target::Leader => leader.or_else(|| others_than(None)),
            Target::Follower => others_than(leader),
            Target::Member(member_number) => {
                let mut machines = self.machines.iter();
                machines
                    .find(|(_, machine)| machine.number == member_number)
                    .map(|(member, _)| *member)
            }
            Target::SameAs(_) => earlier_target,
            Target::NotSameAs(_) => others_than(earlier_target),
        }
    }

    /// Chooses a target for fault `number` and injects the fault, unless it has already started or
    /// the fault injection phase is over.
    pub(super) fn begin_fault(&mut self, number: usize) -> Result<(), Violation> {
        if !self.is_injecting_faults() || self.faults[number].stage != FaultStage::Pending {
            return Ok(());
        }
        self.conditional_faults.retain(|waiting| *waiting != number);
        self.faults[number].stage = FaultStage::Ended;
        let Some(member) = self.choose_target(number) else {
            return Ok(());
        };
        let kind = self.options.plan[number].kind.clone();
        if self.machines[&member].process.is_none() && kind.spec().needs_process {
            return Ok(()); // The target is down, so skip the fault.
        }
        let state = &mut self.faults[number];
        state.target = Some(member);
        state.incarnation = self.machines[&member].incarnation;
        self.trace_member_event(kind.name(), member, number as u64);
        if !kind.is_momentary() {
            self.faults[number].stage = FaultStage::Active;
            let until = &self.options.plan[number].until;
            let at_ns = self.now_ns + until.latest_ns();
            if matches!(until, Trigger::When { .. }) {
                self.conditional_faults.push(number);
            }
            self.schedule(at_ns, Event::FaultEnds(number));
        }
        if self.inject(number, member, &kind)? {
            self.count(kind.name());
        } else if matches!(kind, Kind::Alter(_)) {
            // The member has no checkpoint with live keys yet, so retry later.
            self.faults[number].stage = FaultStage::Pending;
            self.schedule(
                self.now_ns + CORRUPTION_RETRY_NS,
                Event::FaultBegins(number),
            );
        }
        Ok(())
    }

    /// Injects a fault into `member`. Returns `false` if the fault had no effect.
    fn inject(&mut self, number: usize, member: MemberId, kind: &Kind) -> Result<bool, Violation> {
        match kind {
            Kind::Crash => {
                self.crash(member);
                self.faults[number].incarnation = self.machines[&member].incarnation;
            }
            Kind::PowerLoss => {
                self.power_off(member);
                self.faults[number].incarnation = self.machines[&member].incarnation;
            }
            Kind::PowerLossAll => self.lose_all_power()?,
            Kind::RollingRestart => self.step_fault(number)?,
            Kind::Pause => self.pause(member),
            Kind::Suspend => {
                self.pause(member);
                let now_ns = self.now_ns;
                let machine = self
                    .machines
                    .get_mut(&member)
                    .expect("the member has a machine");
                machine.clock.freeze(now_ns);
            }
            Kind::Transfer => self.transfer_leadership(member),
            Kind::LostDisk => return Ok(self.begin_replacement(member, true)),
            Kind::UpdateUrls => self.change_urls(member)?,
            Kind::Alter(alteration) => return self.corrupt_checkpoint(number, member, *alteration),
            Kind::LoseQuorum => return self.lose_quorum(number),
            Kind::ReplaceMember => return Ok(self.begin_replacement(member, false)),
            Kind::ClockRate(rate) => {
                let now_ns = self.now_ns;
                let machine = self
                    .machines
                    .get_mut(&member)
                    .expect("the member has a machine");
                machine.clock.set_rate(now_ns, *rate);
                // Inform the lease checker now: a paused process takes no node steps, but its
                // leases still age at the new rate.
                self.leases.on_rate(*rate);
                self.reschedule_timers(member);
            }
            Kind::WallJump(by_ms) => {
                let machine = self
                    .machines
                    .get_mut(&member)
                    .expect("the member has a machine");
                machine.clock.jump_wall(*by_ms);
            }
            Kind::Partition(shape, direction) => {
                return Ok(self.partition(number, member, *shape, *direction));
            }
            Kind::Flap(..) => self.step_fault(number)?,
            Kind::SlowLinks(factor) => {
                return Ok(self.degrade_links(number, member, LinkFault::Slow(*factor)));
            }
            Kind::LossyLinks(ppm) => {
                return Ok(self.degrade_links(number, member, LinkFault::Lossy(*ppm)));
            }
            Kind::NarrowLinks(bytes) => {
                return Ok(self.degrade_links(number, member, LinkFault::Narrow(*bytes)));
            }
            Kind::Reset => return Ok(self.reset_connections(number, member)),
            _ => return Ok(self.inject_disk_fault(number, member, kind)),
        }
        Ok(true)
    }

    /// Injects a disk fault. Returns `false` if the fault had no effect.
    fn inject_disk_fault(&mut self, number: usize, member: MemberId, kind: &Kind) -> bool {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let disk = &machine.disk;
        match kind {
            Kind::Fuse(operations) => disk.set_crash_point(*operations),
            Kind::FailedSync => disk.fail_next_sync(),
            Kind::FullDisk(free_bytes) => disk.set_capacity(Some(disk.bytes_used() + free_bytes)),
            Kind::SlowDisk(factor) => machine.disk_delay_factor = *factor,
            Kind::StalledDisk => {
                let length_ns = self.options.plan[number].until.latest_ns();
                machine.stalled_until_ns = self.now_ns + length_ns;
            }
            Kind::LostWrite => disk.lose_next_write(),
            Kind::MisdirectedWrite => disk.misdirect_next_write(),
            Kind::Rot(rot_target) => {
                let sector = disk.rot(|path| match rot_target {
                    RotTarget::Anywhere => true,
                    RotTarget::Log => path.starts_with("member/wal/"),
                    RotTarget::Image => path == quorate_core::checkpoint::DATABASE,
                });
                let Some(sector) = sector else { return false };
                self.trace.event(self.now_ns, &[10], sector.as_bytes(), || {
                    line(&super::name(member), "suffers bit rot in", &sector)
                });
                self.corrupt_file_backed_value(number, member, &sector);
            }
            other => unreachable!("{other:?} is not a disk fault"),
        }
        true
    }

    /// Advances a multi-step fault: restarts the next member of a rolling restart, or toggles a
    /// flapping partition.
    pub(super) fn step_fault(&mut self, number: usize) -> Result<(), Violation> {
        let state = &mut self.faults[number];
        if state.stage != FaultStage::Active {
            return Ok(());
        }
        let step = state.steps;
        state.steps += 1;
        match self.options.plan[number].kind {
            Kind::Flap(shape, direction, period_ns) => {
                let member = self.faults[number]
                    .target
                    .expect("an active fault has a target");
                if step.is_multiple_of(2) {
                    self.partition(number, member, shape, direction);
                } else {
                    self.heal_links(number);
                }
                self.schedule(self.now_ns + period_ns, Event::FaultSteps(number));
            }
            Kind::RollingRestart => {
                let count = self.members().len() as u64;
                let period_ns = self.options.plan[number].until.latest_ns() / count;
                let member = self.members()[(step % count) as usize];
                if self.machines[&member].process.is_some() {
                    self.crash(member);
                    let incarnation = self.machines[&member].incarnation;
                    let at_ns = self.now_ns + period_ns / 3;
                    self.schedule(
                        at_ns,
                        Event::Boot {
                            member,
                            incarnation,
                        },
                    );
                }
                if step + 1 < count {
                    self.schedule(self.now_ns + period_ns, Event::FaultSteps(number));
                }
            }
            _ => unreachable!("only flapping partitions and rolling restarts have steps"),
        }
        Ok(())
    }

    pub(super) fn lose_all_power(&mut self) -> Result<(), Violation> {
        let members = self.members();
        for member in members {
            self.lose_power(member)?;
        }
        Ok(())
    }

    /// Ends fault `number` and undoes its effect, if the fault is active.
    pub(super) fn end_fault(&mut self, number: usize) {
        if self.faults[number].stage != FaultStage::Active {
            return;
        }
        self.conditional_faults.retain(|waiting| *waiting != number);
        self.faults[number].stage = FaultStage::Ended;
        let member = self.faults[number]
            .target
            .expect("an active fault has a target");
        let kind = self.options.plan[number].kind.clone();
        self.trace_member_event("is rid of", member, number as u64);
        let now_ns = self.now_ns;
        let is_same_process = self.machines[&member].incarnation == self.faults[number].incarnation;
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        match kind {
            Kind::Crash | Kind::PowerLoss => {
                let incarnation = self.faults[number].incarnation;
                self.schedule(
                    now_ns,
                    Event::Boot {
                        member,
                        incarnation,
                    },
                );
            }
            Kind::Pause | Kind::Suspend => {
                machine.clock.thaw(now_ns);
                if is_same_process && machine.is_paused {
                    self.resume(member);
                }
            }
            Kind::ClockRate(_) => {
                machine.clock.set_rate(now_ns, 1_000_000);
                self.reschedule_timers(member);
            }
            Kind::SlowDisk(_) => machine.disk_delay_factor = 1,
            Kind::StalledDisk => machine.stalled_until_ns = now_ns,
            Kind::FullDisk(_) => machine.disk.set_capacity(None),
            Kind::Partition(..)
            | Kind::Flap(..)
            | Kind::SlowLinks(_)
            | Kind::LossyLinks(_)
            | Kind::NarrowLinks(_) => self.heal_links(number),
            _ => {}
        }
    }

    /// Ends all active faults and cancels those that have not started.
    pub(super) fn end_all_faults(&mut self) {
        for number in 0..self.faults.len() {
            self.end_fault(number);
            self.faults[number].stage = FaultStage::Ended;
        }
        self.conditional_faults.clear();
    }

    /// Schedules a node step after a clock rate change, so that timer deadlines are recomputed.
    fn reschedule_timers(&mut self, member: MemberId) {
        if self.machines[&member].process.is_some() {
            self.schedule_step(member, self.now_ns + 1_000);
        }
    }
}
