//! Fault injection: starts and ends the faults that were planned for the run.
//!
//! A fault is counted in the run's statistics only if it took effect. Its consequences, such as
//! dropped messages and failed syncs, are counted where they occur.

pub(super) mod alteration;
pub(super) mod bit_rot;
mod conflicts;
mod data_loss;
mod events;
mod partitions;
pub(super) mod state;
mod stop;
mod timing;
mod transfers;
mod triggers;
mod unplanned;

use quorate_core::files::checkpoint::{self, DATABASE, Loaded};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Input, MemoryPressure};

use crate::case::plan::{Action, Alteration, Direction, Extent, RotTarget, Shape};
use crate::engine::check::outcome::Checked;
use crate::engine::members::availability;
use crate::engine::operator;
use crate::engine::recovery::recover::Recovery;
use crate::engine::world::event::Event;
use crate::engine::world::trace_event::MemberEvent;
use crate::engine::world::{Command, Context, World};
use crate::runtime::network::LinkFault;
use crate::scenario::coverage::ArmedFault;
use alteration::{alter_rows, replace_checkpoint};
use state::{FaultStage, Faults};

/// The share of failed fsyncs that hit a directory, in parts per million.
const DIRECTORY_SYNC_PPM: u32 = 250_000;

/// The delay before the simulator retries a fault that corrupts a checkpoint. The fault is retried
/// if the member does not have a checkpoint with live keys yet.
const CORRUPTION_RETRY_NS: u64 = 250_000_000;

impl World {
    /// Chooses a target for the planned fault at index `number` and injects the fault. Does nothing
    /// if the fault has already started or the run has stopped injecting faults.
    pub(super) fn begin_fault(&mut self, number: usize) -> Checked {
        let cx = &mut self.cx;
        if !cx.is_injecting_faults || !self.faults.leave_stage(number, FaultStage::Pending) {
            return Ok(());
        }
        let has_traffic = !cx.setup.options.deployment.traffic.is_empty();
        if has_traffic && cx.recorder.is_bootstrapping && self.faults.has_injected_failure() {
            cx.recorder
                .availability
                .early_fault_ns
                .get_or_insert(cx.now_ns);
        }
        let Some(member) = self.faults.choose_target(number, cx) else {
            return Ok(());
        };
        if self.faults.states[number].plan.extent != Extent::Target {
            self.begin_on_group(number, member)?;
        }
        self.begin_on(number, member)
    }

    /// Injects a copy of a fault into each other member of the group around `target`. Each copy
    /// then ends as the original does.
    fn begin_on_group(&mut self, number: usize, target: MemberId) -> Checked {
        let (machines, plan) = (&self.cx.machines, self.faults.states[number].plan.clone());
        let members = Vec::from_iter(machines.members().iter().map(|it| machines[it].number));
        let deployment = &self.cx.setup.options.deployment;
        let numbers = plan.group(machines[&target].number, &members, deployment);
        let group = Vec::from_iter(numbers.iter().filter_map(|it| machines.by_number(*it)));
        for &member in group.iter().filter(|it| **it != target) {
            let copy = plan.copy_for(self.cx.machines[&member].number);
            let copy = self.faults.add(self.cx.setup.seed, copy);
            self.faults.leave_stage(copy, FaultStage::Pending);
            self.faults.states[copy].group.clone_from(&group);
            self.begin_on(copy, member)?;
        }
        self.faults.states[number].group = group;
        Ok(())
    }

    fn begin_on(&mut self, number: usize, member: MemberId) -> Checked {
        let cx = &mut self.cx;
        self.faults.check_conflicts(cx, number, member);
        let fault = &mut self.faults.states[number];
        let (action, spec) = (fault.plan.action.clone(), fault.plan.action.spec());
        let hits_joiner = cx.machines[&member].joiner.is_some()
            && matches!(
                action,
                Action::Crash
                    | Action::PowerLoss
                    | Action::Fuse(_)
                    | Action::FailedSync
                    | Action::FullDisk(_)
            );
        if !cx.machines.is_running(member) && spec.needs_process && !hits_joiner {
            return Ok(()); // The target is down, so skip the fault.
        }
        fault.target = Some(member);
        fault.incarnation = cx.machines[&member].incarnation;
        cx.recorder
            .member_event(member, MemberEvent::FaultBegins(number, spec.name));
        if cx.setup.options.is_measured() {
            let (plan, deployment) = (&fault.plan, &cx.setup.options.deployment);
            let label = plan.label(cx.machines[&member].number, deployment);
            cx.recorder
                .availability
                .on_fault_start(cx.now_ns, number, label);
            if action.is_momentary() {
                cx.recorder.availability.on_fault_end(cx.now_ns, number);
            }
            let until_ns = &mut self.faults.observed_until_ns;
            *until_ns = (*until_ns).max(cx.now_ns + plan.observed_ns());
        }
        if !action.is_momentary() {
            let duration_ns = self.faults.activate(number);
            cx.schedule_after(duration_ns, Event::FaultEnds(number));
        }
        let steady_leader = self.majority.steady_leader(cx);
        let has_effect = self.inject(number, member, &action)?;
        let is_single =
            self.faults.active().count() == 1 && self.faults.states[number].group.len() <= 1;
        let steady_leader = steady_leader.filter(|_| is_single);
        self.majority
            .observe_fault(&mut self.cx, (number, &action), member, steady_leader);
        // A transfer counts only once the leadership has moved.
        let has_effect = has_effect && action != Action::Transfer;
        // An idle connection is reset too, although the statistics count only the resets that drop
        // a message.
        if has_effect || action == Action::Reset {
            self.faults.injected.push(number);
        }
        if has_effect {
            self.cx.count(spec.name);
        } else if matches!(action, Action::Alter(_)) {
            // `Action::Alter` corrupts a live (undeleted) key in the member's checkpoint. The
            // member has no checkpoint with such a key yet, so retry the fault later.
            self.faults.states[number].stage = FaultStage::Pending;
            self.cx
                .schedule_after(CORRUPTION_RETRY_NS, Event::FaultBegins(number));
        }
        Ok(())
    }

    /// Injects a fault into `member`. Returns `false` if the fault had no effect.
    fn inject(&mut self, number: usize, member: MemberId, action: &Action) -> Checked<bool> {
        let (cx, faults) = (&mut self.cx, &mut self.faults);
        let (fault, machine) = (&mut faults.states[number], &mut cx.machines[&member]);
        match *action {
            Action::Crash | Action::PowerLoss => {
                // A message that has not left the machine yet is lost with the process.
                for peer in cx.machines.peers_of(member) {
                    if fault.stream.chance(400_000) {
                        cx.network.reset(member, peer);
                    }
                }
                match action {
                    Action::Crash => self.crash(member),
                    _ => self.power_off(member),
                }
                self.faults.states[number].incarnation = self.cx.machines[&member].incarnation;
            }
            Action::Stop => self.begin_stop(number)?,
            Action::PowerLossAll => {
                let members = cx.machines.members().into_iter();
                self.execute(members.map(Command::LosePower))?
            }
            Action::RollingRestart | Action::Flap(..) => self.step_fault(number),
            Action::Pause => self.pause(member),
            Action::Suspend => {
                machine.clock.freeze(cx.now_ns);
                self.pause(member);
            }
            Action::Transfer => {
                self.begin_transfer(number, member)?;
                return Ok(self.cx.checks.voter_count() > 1);
            }
            Action::LostDisk | Action::ReplaceMember => {
                if !self.operator.may_replace(cx, member) {
                    return Ok(false);
                }
                let is_disk_lost = *action == Action::LostDisk;
                if is_disk_lost {
                    self.retire_machine(member);
                }
                self.operator
                    .begin_replacement(&mut self.cx, member, is_disk_lost);
            }
            // Joiners find their peers by URL, and this fault moves no machine.
            Action::UpdateUrls if cx.setup.auto_rejoin => return Ok(false),
            Action::UpdateUrls => {
                let commands = operator::change_urls(cx, member);
                self.execute(commands)?
            }
            Action::Alter(alteration) => {
                return self.corrupt_checkpoint(number, member, alteration);
            }
            Action::LoseQuorum => {
                let stream = fault.stream.clone();
                return Recovery::new(cx, stream).run(member);
            }
            Action::ClockRate(rate) => {
                machine.clock.set_rate(cx.now_ns, rate);
                // Report the new clock rate to the lease checker immediately. The member may be
                // paused, and then runs no code, but its leases still age at the new rate.
                cx.checks.leases.on_rate(rate);
                cx.wake(member); // Waking the member reschedules its timers for the new clock rate.
            }
            Action::WallJump(by_ms) => machine.clock.jump_wall(by_ms),
            Action::Partition(shape, direction) => {
                return Ok(faults.partition(cx, number, shape, direction));
            }
            Action::SlowLinks(factor) => {
                return Ok(faults.degrade(cx, number, LinkFault::Slow(factor)));
            }
            Action::LossyLinks(ppm) => {
                return Ok(faults.degrade(cx, number, LinkFault::Lossy(ppm)));
            }
            Action::NarrowLinks(bytes) => {
                return Ok(faults.degrade(cx, number, LinkFault::Narrow(bytes)));
            }
            Action::Reset => {
                let had_clients = self.traffic.reset_connections(cx, member);
                return Ok(faults.reset_connections(cx, number, member) || had_clients);
            }
            Action::Fuse(_)
            | Action::FailedSync
            | Action::FullDisk(_)
            | Action::SlowDisk(_)
            | Action::StalledDisk
            | Action::LostWrite
            | Action::MisdirectedWrite
            | Action::Rot(_) => {
                return Ok(faults.inject_disk_fault(cx, number, member, action));
            }
            Action::FlakyStore
            | Action::StoreOutage
            | Action::StalledUploads
            | Action::StalledListings
            | Action::LostObject
            | Action::DamagedObject
            | Action::EmptiedStore
            | Action::BackupGap
            | Action::FinalUpload
            | Action::RestoreBackup { .. }
            | Action::CopyCluster { .. }
            | Action::CloneFault => {
                let target = (member, fault.plan.until.latest_ns());
                let stream = fault.stream.clone();
                let backups = self.backups.as_mut();
                return backups.map_or(Ok(false), |it| it.inject(cx, action, target, stream));
            }
            Action::Backups { .. } | Action::BackupScript { .. } | Action::SmallBatches => {}
            Action::LowMemory { level } => {
                use MemoryPressure::{Critical, Exhausted, Releasable};
                let pressure = [Releasable, Critical, Exhausted][level as usize - 1];
                cx.drive(member, |it, now_ns| {
                    it.set_memory_pressure(now_ns, pressure)
                });
            }
            Action::CpuThrottle { .. } => faults.throttles.push(number),
            Action::RetryStorm { requests } => self.start_retry_storm(member, requests)?,
            Action::Stabilize => self.stabilize(),
            Action::Reseed { skip } => self.reseed(skip),
            Action::CutLink => return Ok(faults.cut_link(cx, number, member)),
            Action::FalseSuspicion => {
                return Ok(availability::report_false_exit(cx, member));
            }
            // `delay_proposal` acts while the fault is active.
            Action::LateProposals => {}
            Action::Resize { voters } => self.operator.begin_resize(cx, voters, member),
            Action::OtherFlags => self.set_other_flags(member, true),
            Action::WipeDisk
            | Action::DeleteFile
            | Action::TruncateFile
            | Action::OldDisk
            | Action::Unmount
            | Action::PartialRestore
            | Action::SecondProcess
            | Action::OldVersion
            | Action::Retire => return self.inject_data_loss(number, member, action),
            Action::AutoRejoin
            | Action::Offload
            | Action::FiniteDisks { .. }
            | Action::SmallDisks { .. }
            | Action::NotAdaptive { .. }
            | Action::Scrub { .. } => {
                unreachable!("a setting is never injected")
            }
        }
        Ok(true)
    }

    fn set_other_flags(&mut self, member: MemberId, has_other_flags: bool) {
        if std::mem::replace(
            &mut self.cx.machines[&member].has_other_flags,
            has_other_flags,
        ) != has_other_flags
        {
            self.crash(member);
            self.cx.schedule_boot(0, member);
        }
    }

    /// Silently corrupts one key in the member's checkpoint and restarts the member. Returns
    /// `false` if there is no usable checkpoint yet or the rewrite fails.
    fn corrupt_checkpoint(
        &mut self,
        number: usize,
        member: MemberId,
        alteration: Alteration,
    ) -> Checked<bool> {
        let machine = &self.cx.machines[&member];
        let checkpoint_bytes = machine.disk.read_file(DATABASE);
        let checkpoint_bytes =
            checkpoint_bytes.filter(|_| !machine.disk.is_corrupted() && !machine.has_lost_files);
        let Some(Ok(Loaded { contents, rows })) = checkpoint_bytes.map(checkpoint::load) else {
            return Ok(false);
        };
        let rows: Result<Vec<_>, _> = rows.collect();
        let rows = rows.expect("the rows of an intact checkpoint are readable");
        let stream = &mut self.faults.states[number].stream;
        let Some(rows) = alter_rows(rows, alteration, stream) else {
            return Ok(false);
        };
        self.crash(member);
        self.cx.checks.corruption.alter(member);
        let mut disk = self.cx.machines[&member].disk.clone();
        let replaced = replace_checkpoint(&mut disk, &contents, rows);
        if disk.is_powered_off() {
            self.lose_power(member)?;
            return Ok(false);
        }
        self.cx.boot_later(member);
        Ok(replaced.is_ok())
    }

    /// Advances a multi-step fault: restarts the next member of a rolling restart, toggles a
    /// flapping partition, continues a graceful stop, or resumes a throttled process.
    pub(super) fn step_fault(&mut self, number: usize) {
        let fault = &mut self.faults.states[number];
        if fault.stage != FaultStage::Active {
            return;
        }
        let step = fault.steps;
        fault.steps += 1;
        match fault.plan.action {
            Action::Flap(shape, direction, period_ns) => {
                if step.is_multiple_of(2) {
                    self.faults
                        .partition(&mut self.cx, number, shape, direction);
                    self.majority.drop_unhealthy_voters(&self.cx);
                } else {
                    self.cx.heal_links(number);
                }
                self.cx.schedule_after(period_ns, Event::FaultSteps(number));
            }
            Action::RollingRestart => {
                let mut members = self.cx.machines.members();
                if self.cx.setup.options.is_measured() {
                    members.sort_by_key(|it| self.cx.machines[it].number);
                }
                let count = members.len() as u64;
                let period_ns = fault.plan.until.latest_ns() / count;
                let member = members[(step % count) as usize];
                if self.cx.machines.is_running(member) {
                    self.crash(member);
                    self.cx.schedule_boot(period_ns / 3, member);
                }
                if step + 1 < count {
                    self.cx.schedule_after(period_ns, Event::FaultSteps(number));
                }
            }
            Action::Stop => self.continue_stop(number),
            Action::CpuThrottle { .. } => {
                let member = fault.member();
                self.end_throttled_pause(member);
            }
            _ => unreachable!("no other fault has steps"),
        }
    }

    /// Ends fault `number` and undoes its effect, if the fault is active.
    pub(super) fn end_fault(&mut self, number: usize) {
        if !self.faults.leave_stage(number, FaultStage::Active) {
            return;
        }
        self.majority.observe_fault_end(number);
        self.finish_stop(number);
        let fault = &self.faults.states[number];
        let (member, incarnation) = (fault.member(), fault.incarnation);
        let cx = &mut self.cx;
        cx.recorder
            .member_event(member, MemberEvent::FaultEnds(number));
        let now_ns = cx.now_ns;
        if cx.is_injecting_faults {
            cx.recorder.availability.on_fault_end(now_ns, number);
        }
        let machine = &mut cx.machines[&member];
        match fault.plan.action {
            Action::OldDisk | Action::PartialRestore | Action::Unmount => {
                self.restore_disk(number, member)
            }
            Action::OtherFlags => self.set_other_flags(member, false),
            Action::OldVersion if cx.setup.auto_rejoin => {
                self.rejoins.set_lacks_protocol(&self.cx, member, false)
            }
            Action::Crash | Action::Stop | Action::PowerLoss => {
                self.cx.schedule(now_ns, Event::Boot(member, incarnation))
            }
            Action::Pause | Action::Suspend => {
                machine.clock.thaw(now_ns);
                if machine.incarnation == incarnation && machine.is_paused {
                    self.resume(member);
                }
            }
            Action::ClockRate(_) => {
                machine.clock.set_rate(now_ns, 1_000_000);
                self.cx.wake(member);
            }
            Action::LowMemory { .. } => {
                cx.drive(member, |it, now_ns| {
                    it.set_memory_pressure(now_ns, MemoryPressure::None)
                });
            }
            Action::CpuThrottle { .. } => {
                self.faults.throttles.retain(|it| *it != number);
                self.end_throttled_pause(member);
            }
            Action::SlowDisk(_) => machine.disk_delay_factor = 1,
            Action::StalledDisk => machine.stalled_until_ns = now_ns,
            Action::FullDisk(_) => machine.disk.set_capacity(None),
            Action::Partition(..)
            | Action::Flap(..)
            | Action::SlowLinks(_)
            | Action::LossyLinks(_)
            | Action::NarrowLinks(_)
            | Action::CutLink => self.cx.heal_links(number),
            _ => {}
        }
    }

    /// Returns the plan indexes of the faults that have taken effect.
    pub(crate) fn injected_faults(&self) -> Vec<usize> {
        let has_fired = |number: &usize| !self.faults.armed.iter().any(|it| it.is_unfired(*number));
        self.faults
            .injected
            .iter()
            .copied()
            .filter(has_fired)
            .collect()
    }

    /// Ends all active faults and cancels those that have not started.
    pub(super) fn end_all_faults(&mut self) {
        self.majority.end_episode();
        for number in 0..self.faults.states.len() {
            self.end_fault(number);
            self.faults.leave_stage(number, FaultStage::Pending);
        }
    }
}

impl Faults {
    /// Injects a disk fault. Returns `false` if the fault had no effect.
    fn inject_disk_fault(
        &mut self,
        cx: &mut Context,
        number: usize,
        member: MemberId,
        action: &Action,
    ) -> bool {
        let machine = &mut cx.machines[&member];
        let disk = &machine.disk;
        self.armed.extend(ArmedFault::new(number, action, disk));
        match action {
            Action::Fuse(operations) => disk.set_crash_point(*operations),
            Action::FailedSync => match machine.choices.chance(DIRECTORY_SYNC_PPM) {
                true => disk.fail_next_directory_sync(),
                false => disk.fail_next_sync(),
            },
            Action::FullDisk(free_bytes) => disk.fill(*free_bytes),
            Action::SlowDisk(factor) => machine.disk_delay_factor = *factor,
            Action::StalledDisk => {
                let length_ns = self.states[number].plan.until.latest_ns();
                machine.stalled_until_ns = cx.now_ns + length_ns;
            }
            Action::LostWrite => disk.lose_next_write(),
            Action::MisdirectedWrite => disk.misdirect_next_write(),
            Action::Rot(rot_target) => {
                let sector = disk.rot(|path| match rot_target {
                    RotTarget::Anywhere => true,
                    RotTarget::Log => path.starts_with("member/wal/"),
                    RotTarget::Checkpoint => path == DATABASE,
                });
                let Some(sector) = sector else { return false };
                cx.recorder
                    .member_event(member, MemberEvent::BitRot(&sector));
                self.corrupt_file_backed_value(cx, number, &sector);
            }
            other => unreachable!("{other:?} is not a disk fault"),
        }
        true
    }

    /// Cuts the links of a partition on behalf of fault `number`. Returns `false` if no link was
    /// cut.
    fn partition(
        &mut self,
        cx: &mut Context,
        number: usize,
        shape: Shape,
        direction: Direction,
    ) -> bool {
        if self.degrade_routes(cx, number, LinkFault::Cut) {
            return true;
        }
        let members = cx.machines.members();
        let links = self.states[number].links_to_cut(&members, shape, direction);
        for &(from, to) in &links {
            cx.network.add_fault(number, from, to, LinkFault::Cut);
        }
        if links.is_empty() {
            return self.states[number].plan.hits_clients;
        }
        cx.count(match shape {
            Shape::Isolate => "partition: one member isolated",
            Shape::Split(_) => "partition: a group of members isolated",
            Shape::Halves => "partition: two halves",
            Shape::Bridge => "partition: two halves with a bridge member",
            Shape::Shatter => "partition: all members isolated",
        });
        if direction != Direction::Both {
            cx.count("partition: one-way");
        }
        true
    }

    /// Cuts the link between `member` and the leader, or else a random peer. Returns `false` if the
    /// member has no peers.
    fn cut_link(&mut self, cx: &mut Context, number: usize, member: MemberId) -> bool {
        let (peers, leader) = (cx.machines.peers_of(member), cx.leader());
        let peer = match leader.filter(|it| *it != member) {
            Some(leader) => leader,
            None if peers.is_empty() => return false,
            None => *self.states[number].stream.pick(&peers),
        };
        cx.degrade_links(number, member, &[peer], LinkFault::Cut);
        true
    }

    /// Applies `link_fault` in both directions to all links of the member that fault `number`
    /// targets. Returns `false` if that member has no peers.
    fn degrade(&mut self, cx: &mut Context, number: usize, link_fault: LinkFault) -> bool {
        if self.degrade_routes(cx, number, link_fault) {
            return true;
        }
        let member = self.states[number].member();
        let peers = cx.machines.peers_of(member);
        cx.degrade_links(number, member, &peers, link_fault);
        !peers.is_empty() || self.states[number].plan.hits_clients
    }

    /// Resets the member's connections to all peers, or in a run that is not measured perhaps to
    /// one. Returns `false` if no message was in flight.
    fn reset_connections(&mut self, cx: &mut Context, number: usize, member: MemberId) -> bool {
        let mut others = cx.machines.peers_of(member);
        let stream = &mut self.states[number].stream;
        if others.len() > 1 && !cx.setup.options.is_measured() && stream.chance(500_000) {
            others = vec![*stream.pick(&others)];
        }
        let mut lost = 0;
        for other in others {
            lost += cx.network.reset(member, other);
            for (from, to) in [(member, other), (other, member)] {
                cx.push_input(from, Input::Unreachable(to));
            }
        }
        lost > 0
    }

    /// Starts or ends each fault whose trigger condition now holds.
    pub(super) fn poll_triggers(&mut self, cx: &mut Context) {
        if cx.is_injecting_faults {
            for event in self.take_triggered(&cx.machines, &cx.checks) {
                cx.count("fault trigger condition met");
                cx.schedule(cx.now_ns, event);
            }
        }
    }
}
