//! The lifecycle of a member's process: startup, recovery, crashes, power loss and pauses.

use quorate_core::machine::node::LogContents;
use quorate_core::machine::replica::OpenError;
use quorate_core::primitives::types::MemberId;
use quorate_core::state::apply::RecoverError;

use super::volumes::lacked_space;
use super::{auto_compaction, availability};
use crate::engine::check::client::{Condition, Scope};
use crate::engine::check::durability::RecoveredLog;
use crate::engine::check::outcome::{Checked, Diagnose, violation};
use crate::engine::check::show;
use crate::engine::check::source_hints::Hint;
use crate::engine::check::source_hints::modules::{CHECKPOINT, MVCC, REPLICA, WAL};
use crate::engine::check::symptoms::Symptom;
use crate::engine::machine::{Exit, StartupState};
use crate::engine::world::event::Event;
use crate::engine::world::machine::ProcessState;
use crate::engine::world::trace_event::MemberEvent;
use crate::engine::world::{Context, World};
use crate::runtime::network::Host;
use crate::runtime::record::notes::Note;

/// The hint for a checkpoint that a member cannot use, although its disk is intact.
pub(crate) const CHECKPOINT_RECOVERY: Hint = Hint::new("recovery", &[CHECKPOINT, REPLICA, MVCC]);

impl World {
    /// Opens the member's data directory and starts its process. Does nothing if the process has
    /// already started, or if the machine is off or destroyed.
    ///
    /// `incarnation` is the machine's count of process exits at the time when this start was
    /// scheduled. If the count has changed since then, the start is outdated and is skipped.
    pub(crate) fn boot(&mut self, member: MemberId, incarnation: u64) -> Checked {
        let machine = &self.cx.machines[&member];
        let has_begun =
            machine.process.is_some() || machine.startup.is_some() || machine.joiner.is_some();
        if has_begun || machine.incarnation != incarnation || machine.is_off || machine.is_lost {
            return Ok(());
        }
        if self.cx.setup.auto_rejoin {
            return self.boot_or_rejoin(member);
        }
        let config = self.cx.setup.node_config(member, machine, 0);
        let refusals = machine.disk.counts().full;
        let opened = self.cx.machines[&member].open(config, &self.cx.setup.initial_members);
        if self.cx.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        let startup = match opened {
            Ok(startup) => startup,
            Err(error) if lacked_space(&self.cx.machines[&member].disk, refusals) => {
                let detail = format!(
                    "{} cannot start on its volume: {error}",
                    show::member(member)
                );
                return violation("space.exit", detail);
            }
            Err(error) if error.is_disk_error() => return self.exit_on_disk_error(member),
            Err(error) if self.cx.machines[&member].disk.is_corrupted() => {
                self.cx.count("start refused: damaged disk");
                self.exit_on_corruption(member, &error.to_string());
                return Ok(());
            }
            Err(error) => {
                let member = show::member(member);
                let detail = format!("{member} cannot start from its data directory: {error}");
                return violation(Symptom::CannotStart, detail).hinted(startup_hint(&error));
            }
        };
        self.on_opened(member, startup)
    }

    /// Starts the process of a member that runs with `--auto-rejoin`.
    pub(crate) fn boot_or_rejoin(&mut self, member: MemberId) -> Checked {
        let commands = self.rejoins.boot(&mut self.cx, member)?;
        self.execute(commands)
    }

    /// Checks the state that a member has loaded, and continues its startup.
    pub(crate) fn on_opened(&mut self, member: MemberId, startup: StartupState) -> Checked {
        let empty = LogContents::default();
        let log = startup.wal_contents.as_ref().unwrap_or(&empty);
        let (facts, ledger) = (&mut self.cx.checks.facts, &self.cx.checks.ledger);
        self.cx
            .checks
            .raft
            .check_restart(facts, ledger, member, &RecoveredLog::from(log))?;
        if startup.wal_contents.is_some() {
            if startup.was_torn {
                self.cx.count("torn WAL tail truncated");
            }
            self.cx.count("restart");
            let last = log.snapshot_index.0 + log.entries.len() as u64;
            self.cx.recorder.note(Note::Restarts, member, last);
        } else {
            self.cx.recorder.note(Note::Founded, member, 0);
        }
        let has_initial_check =
            startup.wal_contents.is_some() && self.cx.setup.options.comparisons.at_start;
        let view = startup.recovered.view();
        if has_initial_check && view.is_hash_comparable_at(view.revision()) {
            self.hash_queries
                .start_initial_check(&mut self.cx, member, Box::new(startup));
            return Ok(());
        }
        start(&mut self.cx, member, startup)
    }

    /// Kills the process, like `kill -9`. Unsynced writes stay in the page cache.
    pub(crate) fn crash(&mut self, member: MemberId) {
        self.cx.recorder.note(Note::Crashes, member, 0);
        self.end_process(member, Exit::Crash);
    }

    /// Cuts the power of the member's machine, and schedules a restart. If the run has a crash
    /// point (a planned power loss) with `takes_all` set, all other machines lose power too.
    pub(crate) fn lose_power(&mut self, member: MemberId) -> Checked {
        self.power_off(member);
        self.cx.boot_later(member);
        let point = self.cx.setup.options.crash_point.take();
        if point.is_some_and(|point| point.takes_all) {
            for other in self.cx.machines.peers_of(member) {
                self.lose_power(other)?;
            }
        }
        Ok(())
    }

    /// Cuts the machine's power without scheduling a restart.
    pub(crate) fn power_off(&mut self, member: MemberId) {
        self.cx.count("power lost");
        self.cx.recorder.note(Note::LosesPower, member, 0);
        self.end_process(member, Exit::PowerLoss);
    }

    /// Stops a member that has detected disk corruption, while running or at startup. The member
    /// stays down until the simulator repairs its disk, after a random delay.
    pub(crate) fn exit_on_corruption(&mut self, member: MemberId, reason: &str) {
        let cx = &mut self.cx;
        cx.recorder
            .member_event(member, MemberEvent::ExitsOnCorruption(reason));
        self.end_process(member, Exit::Crash);
        let restart_ns = self.cx.setup.options.restart_ns;
        let machine = &mut self.cx.machines[&member];
        let after_ns = machine.restart_stream.with_tail(4 * restart_ns);
        let repair = Event::Repair(member, machine.incarnation);
        self.cx.schedule_after(after_ns, repair);
    }

    /// Repairs the disk of a member that exited on corrupt data, and restarts the member. Does
    /// nothing if the member has been restarted since the repair was scheduled, or if its machine
    /// is switched off.
    pub(crate) fn repair(&mut self, member: MemberId, incarnation: u64) {
        let cx = &mut self.cx;
        let machine = &cx.machines[&member];
        if machine.incarnation != incarnation || machine.process.is_some() || machine.is_off {
            return;
        }
        cx.machines[&member].repair_disk();
        cx.count("disk repaired");
        cx.recorder.note(Note::DiskRepaired, member, 0);
        cx.schedule_boot(0, member);
    }

    /// Stops a member after a disk error and schedules a restart.
    ///
    /// In half of the cases only the process restarts, not the machine. The new process then reads
    /// data from the page cache that may never have become durable.
    pub(crate) fn exit_on_disk_error(&mut self, member: MemberId) -> Checked {
        self.cx.count("member exited: disk error");
        self.cx.recorder.note(Note::DiskFails, member, 0);
        let machine = &mut self.cx.machines[&member];
        machine.disk.set_capacity(None);
        if machine.restart_stream.chance(500_000) {
            self.cx
                .count("restart with unsynced data in the page cache");
            self.end_process(member, Exit::Crash);
        } else {
            self.end_process(member, Exit::PowerLoss);
        }
        self.cx.boot_later(member);
        Ok(())
    }

    pub(crate) fn end_process(&mut self, member: MemberId, exit: Exit) {
        self.traffic.on_exit(&mut self.cx, member, exit);
        let node = self.cx.machines.node(member);
        let was_leader = node.is_some_and(|it| it.is_leader());
        let process = self.cx.machines[&member].end_process(exit);
        match exit {
            Exit::PowerLoss => self.cx.network.set_host(member, Host::Off),
            Exit::Crash if process.is_some() => self.cx.network.set_host(member, Host::Exited),
            Exit::Crash => {}
        }
        // A machine without power refuses no connection.
        if process.is_some() && exit == Exit::Crash {
            if !was_leader {
                self.on_former_leader_exit(member);
            }
            availability::report_exit(&mut self.cx, member);
        }
        self.cx.hold(Condition::Down, Scope::Member(member.0));
        self.majority.end_episode();
        self.cx.checks.on_exit(member);
        self.cx.recorder.exit(member);
        self.reset_channels(member);
        let streams = process.map(|it| it.streams).unwrap_or_default();
        for watcher in streams.into_values() {
            self.workload.watchers[watcher].on_disconnected();
            self.on_watcher_disconnected(watcher);
        }
    }

    /// Stops a member's process during startup, before its Raft state machine is running. Schedules
    /// a restart after a random delay.
    pub(crate) fn abort_startup(&mut self, member: MemberId) {
        self.end_process(member, Exit::Crash);
        self.cx.boot_later(member);
    }

    /// Pauses the member's process, like `SIGSTOP`.
    pub(crate) fn pause(&mut self, member: MemberId) {
        self.cx.recorder.note(Note::Paused, member, 0);
        self.cx.machines[&member].is_paused = true;
        self.cx.machines[&member].set_throttled(false);
        self.cx.network.set_host(member, Host::Paused);
    }

    /// Resumes a paused process and schedules all events that became due during the pause.
    pub(crate) fn resume(&mut self, member: MemberId) {
        self.cx.hold(Condition::Paused, Scope::Member(member.0));
        if self.cx.network.host(member) == Host::Paused {
            self.cx.network.set_host(member, Host::Running);
        }
        for event in self.cx.machines[&member].resume() {
            self.cx.schedule_in_process(self.cx.now_ns, member, event);
        }
    }

    /// Stops a removed member, which the operator may restart.
    pub(crate) fn switch_off(&mut self, member: MemberId) {
        self.crash(member);
        if self.operator.on_switched_off(&mut self.cx, member) {
            self.workload.unpin_probe_watcher(member);
        }
    }
}

/// Starts the member's process. If the initial corruption check is enabled, the member must
/// already have passed it.
pub(crate) fn start(cx: &mut Context, member: MemberId, startup: StartupState) -> Checked {
    cx.hold(Condition::Down, Scope::Member(member.0));
    cx.network.set_host(member, Host::Running);
    start_process(cx, member, startup);
    let machine = &cx.machines[&member];
    cx.checks
        .start_timers(cx.now_ns, machine, cx.setup.policies_of(machine));
    cx.checks.on_start(&cx.machines[&member])
}

fn start_process(cx: &mut Context, member: MemberId, mut startup: StartupState) {
    if cx.setup.options.clocks.forget {
        cx.count("wall clock reset at process start");
        cx.machines[&member].clock.reset_wall(cx.now_ns);
    }
    startup.config = cx
        .setup
        .with_member_features(startup.config, member, &cx.machines[&member]);
    cx.drive(member, |it, now_ns| {
        it.start(now_ns, startup, ProcessState::default())
    });
    auto_compaction::start(cx, member);
}

/// Returns the code that can leave a data directory in the state that `error` reports.
fn startup_hint(error: &OpenError) -> Option<Hint> {
    match error {
        // Each file is valid, but several modules decide the order in which they are written.
        OpenError::Recover(RecoverError::MissingEntries(_) | RecoverError::Mismatch(_)) => None,
        OpenError::Log(_) => Some(Hint::new("recovery", &[WAL, REPLICA])),
        _ => Some(CHECKPOINT_RECOVERY),
    }
}
