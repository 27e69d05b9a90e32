//! Routes events to the components, and executes their commands.
//!
//! Starting or ending a process affects clients, watchers and checkers alike, and a request passes
//! through all of them, so no component does either by itself.

use quorate_core::primitives::repair::Cause;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Input;

use super::World;
use super::event::Event;
use super::trace_event::{ClusterEvent, MemberEvent};
use crate::engine::backup;
use crate::engine::check::exemptions;
use crate::engine::check::liveness::contract;
use crate::engine::check::liveness::healing;
use crate::engine::check::liveness::healing::POLL_NS;
use crate::engine::check::outcome::Checked;
use crate::engine::clients::workload::call::Call;
use crate::engine::clients::workload::client::OPERATOR;
use crate::engine::faults::bit_rot::has_lost_value;
use crate::engine::machine::StartupState;
use crate::engine::members::hash_queries::HashQueryStep;
use crate::engine::members::lifecycle;
use crate::engine::members::rejoin;
use crate::engine::operator;
use crate::runtime::network::LinkFault;

/// The number under which the network knows a backup script's partition. No planned fault has it.
const SCRIPT_PARTITION: usize = 1 << 30;

/// A component's request to the event loop, which executes it within the same step.
pub(crate) enum Command {
    /// Submits a request to a running member, as the simulator itself.
    Probe(MemberId, Call),
    /// Checks the state that a member has loaded, and continues its startup.
    CheckAndStart(MemberId, Box<StartupState>),
    /// Starts the node of a member that has finished its initial corruption check.
    Start(MemberId, Box<StartupState>),
    /// Tells a member that has just started that its hash differs from that of `peer`.
    ReportMismatch {
        member: MemberId,
        peer: MemberId,
    },
    /// Ends a process that has no node, and schedules a restart.
    AbortStartup(MemberId),
    Crash(MemberId),
    /// Kills a process, and schedules a restart.
    Restart(MemberId),
    LosePower(MemberId),
    ExitOnDiskError(MemberId),
    /// Makes a member give up its data.
    Condemn(MemberId, Cause),
    /// Ends the process of a member that has given up its data, and schedules a restart.
    ExitCondemned(MemberId),
    /// Restarts the cluster with correct data on the members that a fault has altered.
    RestoreAlteredData,
    /// Stops a member that the operator has removed.
    SwitchOff(MemberId),
    /// Makes the operator add a voter with these peer URLs.
    AddAgain(Vec<String>),
    /// Connects a watcher that checks whether the member delivers events.
    StartProbeWatcher(MemberId),
    /// Schedules the next healing poll, behind the events of the preceding commands.
    PollHealing,
    /// Tells the other components that the machine of `old` now runs as `new`.
    FollowNewId {
        old: MemberId,
        new: MemberId,
    },
}

/// Commands in the order of their execution.
pub(crate) type Commands = Vec<Command>;

impl World {
    pub(crate) fn execute(&mut self, commands: impl IntoIterator<Item = Command>) -> Checked {
        for command in commands {
            match command {
                Command::Probe(member, call) => self.probe(member, call)?,
                Command::CheckAndStart(member, startup) => self.on_opened(member, *startup)?,
                Command::Start(member, startup) => {
                    lifecycle::start(&mut self.cx, member, *startup)?
                }
                Command::ReportMismatch { member, peer } => self.cx.drive(member, |it, now_ns| {
                    it.push_urgent_input(now_ns, Input::HashMismatch(peer))
                }),
                Command::AbortStartup(member) => self.abort_startup(member),
                Command::Crash(member) => self.crash(member),
                Command::Restart(member) => {
                    self.crash(member);
                    self.cx.boot_later(member);
                }
                Command::LosePower(member) => self.lose_power(member)?,
                Command::ExitOnDiskError(member) => self.exit_on_disk_error(member)?,
                Command::Condemn(member, cause) => {
                    let commands = rejoin::condemn(&mut self.cx, member, cause)?;
                    self.execute(commands)?;
                }
                Command::ExitCondemned(member) => {
                    self.abort_startup(member);
                    self.rejoins.on_condemned_exit(&self.cx, member);
                }
                Command::RestoreAlteredData => self.restore_altered_data()?,
                Command::SwitchOff(member) => self.switch_off(member),
                Command::AddAgain(peer_urls) => self.operator.add_again(&mut self.cx, peer_urls),
                Command::StartProbeWatcher(member) => {
                    let seed = self.cx.setup.seed;
                    let number = self.workload.start_probe_watcher(seed, member);
                    self.cx.schedule_after(0, Event::WatcherConnects(number));
                }
                Command::PollHealing => self.cx.schedule_after(POLL_NS, Event::CheckConvergence),
                Command::FollowNewId { old, new } => {
                    self.faults.retarget(old, new);
                    self.cx.place(new);
                    self.workload.unpin_probe_watcher(old);
                    self.operator.on_id_changed(&mut self.cx, old, new);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn step_hash_query(&mut self, step: HashQueryStep) -> Checked {
        let commands = self.hash_queries.advance(&mut self.cx, step)?;
        self.execute(commands)
    }

    /// Runs one step of the operator's membership changes. Each of its decisions depends on the
    /// effects of the previous one.
    pub(crate) fn reconfigure(&mut self) -> Checked {
        let (removed, leader) = (self.operator.begin_step(), self.cx.leader());
        if let Some(leader) = leader.filter(|it| !self.cx.checks.is_removed(*it)) {
            for member in removed {
                let (cx, rejoins) = (&mut self.cx, &mut self.rejoins);
                let commands = self.operator.retire(cx, rejoins, leader, member)?;
                self.execute(commands)?;
            }
        }
        for change in self.operator.next_changes(&mut self.cx) {
            let (cx, rejoins) = (&mut self.cx, &mut self.rejoins);
            let command = self.operator.request_change(cx, rejoins, change);
            self.execute(command)?;
        }
        self.operator.schedule_step(&mut self.cx);
        Ok(())
    }

    /// Submits the requests with which the operator responds to NOSPACE alarms.
    pub(crate) fn run_operator(&mut self) -> Checked {
        let healed = self.healing.healed();
        let Some((member, is_full)) = self.operator.poll_alarms(&mut self.cx, healed) else {
            return Ok(());
        };
        self.submit_as(OPERATOR, member, operator::list_alarms(is_full))?;
        let cx = &mut self.cx;
        let mut calls = self.operator.clear_alarms(cx, is_full).into_iter();
        calls.try_for_each(|call| self.submit_as(OPERATOR, member, call))
    }

    /// Runs the backups for one tick. Returns `false` when the run is over.
    pub(crate) fn tick_backups(&mut self) -> Checked<bool> {
        let Some(backups) = &mut self.backups else {
            return Ok(true);
        };
        let (is_over, commands) = backups.tick(&mut self.cx);
        // The backup writers have used the nodes and the disks.
        for member in Vec::from_iter(self.cx.machines.keys().copied()) {
            self.cx.drive(member, |_, _| {});
            let machine = &self.cx.machines[&member];
            if machine.is_up() && machine.disk.is_powered_off() {
                self.lose_power(member)?;
            }
        }
        for (member, command) in commands {
            self.execute_backup_command(member, command)?;
        }
        let cx = &mut self.cx;
        if is_over? {
            return Ok(self.backups.take().is_some_and(|it| it.finish(cx)));
        }
        cx.schedule_after(backup::TICK_NS, Event::BackupTick);
        Ok(true)
    }

    fn execute_backup_command(&mut self, member: MemberId, command: backup::Command) -> Checked {
        use backup::Command;
        let cx = &mut self.cx;
        match command {
            Command::Start => cx.schedule_boot(0, member),
            Command::SetIsolated(true) => {
                cx.recorder.member_event(
                    member,
                    MemberEvent::FaultBegins(SCRIPT_PARTITION, "partition"),
                );
                let peers = cx.machines.peers_of(member);
                cx.degrade_links(SCRIPT_PARTITION, member, &peers, LinkFault::Cut);
            }
            Command::SetIsolated(false) => {
                cx.recorder
                    .member_event(member, MemberEvent::FaultEnds(SCRIPT_PARTITION));
                cx.heal_links(SCRIPT_PARTITION);
            }
            _ if !cx.machines.is_running(member) => {}
            Command::Propose(request) => {
                return self.submit_as(OPERATOR, member, Call::Propose(request));
            }
            Command::LosePower => self.power_off(member),
            Command::SetPaused(true) => self.pause(member),
            Command::SetPaused(false) => self.resume(member),
            Command::TransferLeadership(to) => self.transfer_leadership(member, to),
        }
        self.cx.disturb();
        self.majority.drop_unhealthy_voters(&self.cx);
        Ok(())
    }

    /// Continues the workload and the active faults past `end_ns`, until the figures are complete or
    /// the overtime is over.
    pub(crate) fn extend_workload(&mut self, end_ns: u64) {
        let (now_ns, cx) = (self.cx.now_ns, &mut self.cx);
        // A fault that has waited for a condition may need a longer run than was planned.
        let observed_ns = self.faults.observed_until_ns;
        if observed_ns > end_ns {
            cx.setup.options.safety_ns = observed_ns;
            return cx.schedule(observed_ns, Event::Overtime(observed_ns));
        }
        self.faults.cancel_pending();
        let options = &mut cx.setup.options;
        let left_ns = end_ns + options.overtime_ns - now_ns;
        if !cx.recorder.availability.needs_overtime(end_ns) || left_ns == 0 {
            return cx.schedule(now_ns, Event::Heal);
        }
        // The checkers take this time as the end of the faults.
        options.safety_ns = now_ns + left_ns.min(POLL_NS);
        cx.schedule_after(left_ns.min(POLL_NS), Event::Overtime(end_ns));
    }

    /// Stops the workload and ends all faults. Then starts the first of the phases in which the
    /// cluster must recover.
    pub(crate) fn heal(&mut self) -> Checked {
        // A script ends the faults early.
        if !std::mem::take(&mut self.cx.is_injecting_faults) {
            return Ok(());
        }
        self.cx.recorder.end_workload(&self.cx.checks);
        self.backups.take_if(|it| it.is_scripted());
        self.backups.iter_mut().for_each(backup::BackupRun::heal);
        self.cx.recorder.cluster_event(ClusterEvent::FaultsStop);
        self.end_all_faults();
        self.cx.network.make_reliable();
        healing::heal_network(&mut self.cx);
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
        if let Some(healed) = self.healing.begin(&mut self.cx, &self.operator)? {
            for member in members {
                self.healing
                    .heal_member(&mut self.cx, member, healed.contains(&member));
                self.execute_healing()?;
            }
            self.healing.begin_partial_round(&mut self.cx, healed);
        }
        self.execute_healing()
    }

    /// Checks whether the cluster has recovered. Returns `false` when the run is over.
    pub(crate) fn poll_healing(&mut self) -> Checked<bool> {
        if self.healing.check_stranded(&mut self.cx) {
            return Ok(false);
        }
        contract::poll(&mut self.cx)?;
        self.healing.include_new_members(&self.cx);
        self.execute_healing()?;
        for member in self.cx.machines.members() {
            if has_lost_value(&self.cx, member) {
                self.cx.count(exemptions::MANUAL_REPAIR);
                self.crash(member);
                self.cx.machines[&member].repair_disk();
                self.cx.schedule_boot(0, member);
            }
        }
        if self.healing.is_repair_late(&self.cx) {
            let commands = self.rejoins.switch_off_dismissed_joiners(&mut self.cx);
            self.execute(commands)?;
        }
        let continues =
            self.healing
                .poll(&mut self.cx, &self.workload, &self.operator, &self.rejoins);
        self.execute_healing().and(continues)
    }

    fn execute_healing(&mut self) -> Checked {
        let commands = self.healing.take_commands();
        self.execute(commands)
    }
}
