//! The lifecycle of a member's process: startup, recovery, crashes, power loss and pauses.

use quorate_core::node::LogContents;
use quorate_core::types::MemberId;

use super::World;
use super::event::Event;
use super::machine::ProcessState;
use crate::check::durability::RecoveredLog;
use crate::check::{Violation, show};
use crate::engine::machine::{Exit, StartupState};
use crate::runtime::initial_members::name;
use crate::runtime::record::{EventKind, EventLocation};
use crate::runtime::trace::line;

impl World {
    /// Opens the member's data directory and starts its process. Does nothing if the process has
    /// already started, or if the machine is off or destroyed.
    ///
    /// `incarnation` is the machine's count of process exits at the time when this start was
    /// scheduled. If the count has changed since then, the start is outdated and is skipped.
    pub(super) fn boot(&mut self, member: MemberId, incarnation: u64) -> Result<(), Violation> {
        let machine = &self.machines[&member];
        let has_begun =
            machine.process.is_some() || machine.startup.is_some() || machine.joiner.is_some();
        if has_begun || machine.incarnation != incarnation || machine.is_off || machine.is_lost {
            return Ok(());
        }
        if self.setup.auto_rejoin {
            return self.boot_or_rejoin(member);
        }
        let config = self.setup.node_config(member, machine, 0);
        let opened = self.machines[&member].open(config, &self.setup.initial_members);
        if self.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        let startup = match opened {
            Ok(startup) => startup,
            Err(error) if error.is_disk_error() => return self.exit_on_disk_error(member),
            Err(error) if self.machines[&member].disk.is_corrupted() => {
                self.count("damage refused");
                self.exit_on_corruption(member, &error.to_string());
                return Ok(());
            }
            Err(error) => {
                let member = show::member(member);
                let detail = format!("{member} cannot start from its data directory: {error}");
                return Err(Violation::new("durable.recovered", detail));
            }
        };
        self.on_opened(member, startup)
    }

    /// Checks the state that a member has loaded, and continues its startup.
    pub(super) fn on_opened(
        &mut self,
        member: MemberId,
        startup: StartupState,
    ) -> Result<(), Violation> {
        let empty = LogContents::default();
        let log = startup.wal_contents.as_ref().unwrap_or(&empty);
        let (facts, ledger) = (&mut self.checks.facts, &self.checks.ledger);
        self.checks
            .raft
            .on_restart(facts, ledger, member, &RecoveredLog::from(log))?;
        if startup.wal_contents.is_some() {
            if startup.was_torn {
                self.count("torn tail cut");
            }
            self.count("restart");
            let last = log.snapshot_index.0 + log.entries.len() as u64;
            self.recorder.member_event("restarts", member, last);
        } else {
            self.recorder.member_event("is founded", member, 0);
        }
        let has_initial_check =
            startup.wal_contents.is_some() && self.setup.options.comparisons.at_start;
        let view = startup.recovered.view();
        if has_initial_check && view.is_hash_comparable_at(view.revision()) {
            self.start_initial_corruption_check(member, Box::new(startup));
            return Ok(());
        }
        self.start(member, startup)
    }

    /// Starts the member's process. If the initial corruption check is enabled, the member must
    /// already have passed it.
    pub(super) fn start(
        &mut self,
        member: MemberId,
        startup: StartupState,
    ) -> Result<(), Violation> {
        self.start_process(member, startup);
        let machine = &self.machines[&member];
        self.checks
            .start_timers(self.now_ns, machine, self.setup.policies_of(machine));
        self.checks.on_start(&self.machines[&member])
    }

    fn start_process(&mut self, member: MemberId, startup: StartupState) {
        if self.setup.options.clocks.forget {
            self.count("wall clock began anew");
            self.machines[&member].clock.reset_wall(self.now_ns);
        }
        self.drive(member, |it, now_ns| {
            it.start(now_ns, startup, ProcessState::default())
        });
        let policies = self.setup.policies_of(&self.machines[&member]);
        let is_adaptive = self.setup.is_adaptive(&self.machines[&member]);
        let node = &mut self.machines.process_mut(member).node;
        if is_adaptive {
            node.enable_adaptive_availability();
        }
        node.set_policies(policies);
        if self.setup.auto_rejoin {
            node.stop_if_diverged();
            node.pre_vote_at_bootstrap();
        }
        if let Some(rows) = self.setup.rows_per_flush(member) {
            node.set_rows_per_flush(rows);
        }
        self.start_auto_compaction(member);
    }

    /// Kills the process, like `kill -9`. Unsynced writes stay in the page cache.
    pub(crate) fn crash(&mut self, member: MemberId) {
        self.recorder.member_event("crashes", member, 0);
        self.end_process(member, Exit::Crash);
    }

    /// Cuts the power of the member's machine, and schedules a restart. If the run has a crash
    /// point (a planned power loss) with `takes_all` set, all other machines lose power too.
    pub(super) fn lose_power(&mut self, member: MemberId) -> Result<(), Violation> {
        self.power_off(member);
        self.boot_later(member);
        let point = self.setup.options.crash_point.take();
        if point.is_some_and(|point| point.takes_all) {
            for other in self.machines.peers_of(member) {
                self.lose_power(other)?;
            }
        }
        Ok(())
    }

    /// Cuts the machine's power without scheduling a restart.
    pub(crate) fn power_off(&mut self, member: MemberId) {
        self.count("power lost");
        self.recorder.member_event("loses power", member, 0);
        self.end_process(member, Exit::PowerLoss);
    }

    /// Stops a member that has detected disk corruption, while running or at startup. The member
    /// stays down until the simulator repairs its disk, after a random delay.
    pub(super) fn exit_on_corruption(&mut self, member: MemberId, reason: &str) {
        self.recorder.trace(&[11, member.0], reason.as_bytes(), || {
            line(&name(member), "exits on corrupt data", reason)
        });
        let event = || EventKind::Happens("refuses its disk", 0);
        self.recorder.event(EventLocation::Member(member), event);
        self.end_process(member, Exit::Crash);
        let restart_ns = self.setup.options.restart_ns;
        let machine = &mut self.machines[&member];
        let after_ns = machine.restart_stream.with_tail(4 * restart_ns);
        let repair = Event::Repair(member, machine.incarnation);
        self.schedule_after(after_ns, repair);
    }

    /// Repairs the disk of a member that exited on corrupt data, and restarts the member. Does
    /// nothing if the member has been restarted since the repair was scheduled, or if its machine
    /// is switched off.
    pub(super) fn repair(&mut self, member: MemberId, incarnation: u64) {
        let machine = &self.machines[&member];
        if machine.incarnation != incarnation || machine.process.is_some() || machine.is_off {
            return;
        }
        self.machines[&member].repair_disk();
        self.count("disk repaired");
        self.recorder
            .member_event("has its disk repaired", member, 0);
        self.schedule_boot(0, member);
    }

    /// Stops a member after a disk error and schedules a restart.
    ///
    /// In half of the cases only the process restarts, not the machine. The new process then reads
    /// data from the page cache that may never have become durable.
    pub(super) fn exit_on_disk_error(&mut self, member: MemberId) -> Result<(), Violation> {
        self.count("stopped by its disk");
        self.recorder
            .member_event("stops: its disk has failed", member, 0);
        let machine = &mut self.machines[&member];
        machine.disk.set_capacity(None);
        if machine.restart_stream.chance(500_000) {
            self.count("started again on a page cache that its disk does not have");
            self.end_process(member, Exit::Crash);
        } else {
            self.end_process(member, Exit::PowerLoss);
        }
        self.boot_later(member);
        Ok(())
    }

    fn end_process(&mut self, member: MemberId, exit: Exit) {
        let process = self.machines[&member].end_process(exit);
        // A machine without power refuses no connection.
        if process.is_some() && exit == Exit::Crash {
            self.report_exit(member);
        }
        self.majority.end_episode();
        self.checks.on_exit(member);
        self.recorder.exit(member);
        self.reset_channels(member);
        let streams = process.map(|it| it.streams).unwrap_or_default();
        for watcher in streams.into_values() {
            self.on_watcher_disconnected(watcher);
        }
    }

    /// Stops a member's process during startup, before its Raft state machine is running. Schedules
    /// a restart after a random delay.
    pub(super) fn abort_startup(&mut self, member: MemberId) {
        self.end_process(member, Exit::Crash);
        self.boot_later(member);
    }

    /// Schedules a restart of the member after a random delay.
    pub(super) fn boot_later(&mut self, member: MemberId) {
        let restart_ns = self.setup.options.restart_ns;
        let machine = &mut self.machines[&member];
        let after_ns = machine.restart_stream.with_tail(restart_ns);
        self.schedule_boot(after_ns, member);
    }

    /// Pauses the member's process, like `SIGSTOP`.
    pub(crate) fn pause(&mut self, member: MemberId) {
        self.recorder.member_event("is paused", member, 0);
        self.machines[&member].is_paused = true;
    }

    /// Resumes a paused process and schedules all events that became due during the pause.
    pub(crate) fn resume(&mut self, member: MemberId) {
        for event in self.machines[&member].resume() {
            self.schedule_in_process(self.now_ns, member, event);
        }
    }
}
