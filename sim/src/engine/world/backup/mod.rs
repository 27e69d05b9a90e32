//! Automatic backups. Each member runs the production backup writer, and the cluster shares a faulty
//! object store with its clones. The production restore code reads that store throughout the run.
//!
//! ```text
//!   production, clones, drills ─► Writer ─► object store ─► Restore ─► compared with the model
//!    (crashes, pauses, skew)             (slow, failing, lossy)
//! ```
//!
//! The `audit` checks every write to the store. The `safety` properties are checked every few
//! seconds, and the `liveness` properties once the cluster has recovered from its faults. A run can
//! instead follow one of the `scripts`, which know the exact outcome to expect.

mod audit;
mod clones;
mod driver;
mod faults;
mod journal;
mod liveness;
mod promises;
mod restore;
mod safety;
mod scripts;
mod side_cluster;
mod site;
mod state;
mod store;
mod writes;

use std::pin::Pin;
use std::rc::Rc;

use quorate_core::boundary::Request;
use quorate_core::types::MemberId;

use self::driver::{MILLISECOND, poll_once};
use self::site::{Command, Schedule};
use self::state::{Backups, Slot, TICK_MS};
use super::World;
use super::event::Event;
use super::healing::state::Phase;
use super::workload::call::Call;
use super::workload::client::OPERATOR;
use crate::case::plan::Action;
use crate::check::outcome::Checked;
use crate::runtime::network::LinkFault;
use crate::runtime::random::Stream;
use crate::runtime::record::{EventKind, EventLocation};
use crate::runtime::trace::line;
pub(crate) use scripts::script_name;

const CHECK_INTERVAL_MS: u64 = 4_000;
/// The number under which the network knows a script's partition. No planned fault has it.
const SCRIPT_PARTITION: usize = 1 << 30;

/// The backups of a run.
pub(super) struct BackupRun {
    state: Rc<Slot>,
    /// A script or the liveness check. It takes one step per tick, and the backups end with it.
    procedure: Option<Pin<Box<dyn Future<Output = Checked>>>>,
    /// Whether the cluster has passed all other checks, so that the run ends with the backups.
    is_last_phase: bool,
}

impl BackupRun {
    fn with<T>(&self, work: impl FnOnce(&mut Backups) -> T) -> T {
        let mut backups = self.state.take().expect("no procedure is in a step");
        let result = work(&mut backups);
        self.state.set(Some(backups));
        result
    }

    fn start(&mut self, procedure: impl AsyncFnOnce(&mut Backups) -> Checked + 'static) {
        let state = Rc::clone(&self.state);
        self.procedure = Some(Box::pin(async move {
            let mut backups = state.take().expect("no other procedure is in a step");
            let result = procedure(&mut backups).await;
            state.set(Some(backups));
            result
        }));
    }
}

impl World {
    /// Starts the backups, if the run has any.
    pub(super) fn schedule_backups(&mut self) {
        let options = &self.setup.options;
        let configured = options.actions().find_map(|action| match action {
            Action::Backups {
                interval,
                retention,
            } => {
                let (snapshot_interval_ms, retention_ms) =
                    (interval / MILLISECOND, retention / MILLISECOND);
                Some((
                    Schedule {
                        snapshot_interval_ms,
                        retention_ms,
                    },
                    None,
                ))
            }
            Action::BackupScript { number } if options.suits_backup_scripts() => {
                Some((scripts::schedule(number), Some(number)))
            }
            _ => None,
        });
        let Some((schedule, script)) = configured else {
            return;
        };
        let state = Rc::new_cyclic(|slot| {
            Slot::new(Some(Backups::new(&self.setup, schedule, slot.clone())))
        });
        let run = self.backups.insert(BackupRun {
            state,
            procedure: None,
            is_last_phase: false,
        });
        if let Some(number) = script {
            run.start(async move |backups| scripts::run(backups, number).await);
        }
        self.schedule_after(TICK_MS * MILLISECOND, Event::BackupTick);
    }

    /// Runs the writers and the store for one tick. Returns `false` when the run is over.
    pub(super) fn tick_backups(&mut self) -> Checked<bool> {
        let Some(mut run) = self.backups.take() else {
            return Ok(true);
        };
        let is_done = self.step_backups(&mut run);
        run.with(|backups| self.flush_backups(backups))?;
        if !is_done? {
            self.backups = Some(run);
            self.schedule_after(TICK_MS * MILLISECOND, Event::BackupTick);
            return Ok(true);
        }
        if run.procedure.is_some() && self.healing.is_injecting_faults() {
            self.schedule_after(0, Event::Heal);
        }
        Ok(!run.is_last_phase)
    }

    /// Returns whether the backups are over.
    fn step_backups(&mut self, run: &mut BackupRun) -> Checked<bool> {
        if self
            .leader()
            .is_some_and(|it| self.checks.corruption.is_altered(it))
        {
            self.count("exempt: backup of a leader with altered data");
            return Ok(true);
        }
        let now_ms = self.now_ns / MILLISECOND;
        run.with(|backups| backups.tick(now_ms, &mut self.machines, &self.checks))?;
        if let Some(procedure) = &mut run.procedure {
            return Ok(poll_once(procedure.as_mut()).transpose()?.is_some());
        }
        if self.healing.is_injecting_faults() {
            run.with(Backups::write);
            if now_ms.is_multiple_of(CHECK_INTERVAL_MS) {
                run.with(safety::check)?;
            }
        }
        Ok(false)
    }

    /// Records the events of a tick, and carries out its effects on the cluster.
    fn flush_backups(&mut self, backups: &mut Backups) -> Checked {
        let journal = std::mem::take(&mut backups.journal);
        for (event, content) in journal.events {
            let bytes = [event.as_bytes(), &content].concat();
            self.recorder
                .trace(&[30], &bytes, || line("all", "backup", &event));
            self.recorder.event(EventLocation::Everywhere, || {
                EventKind::Remarks(format!("backup: {event}"))
            });
        }
        journal.counts.into_iter().for_each(|it| self.count(it));
        for property in journal.passed {
            self.checks.expect(property, true, String::new)?;
        }
        for member in Vec::from_iter(self.machines.keys().copied()) {
            self.drive(member, |_, _| {});
            if self.machines.is_running(member) && self.machines[&member].disk.is_powered_off() {
                self.lose_power(member)?;
            }
        }
        let mut due = backups.sites[0]
            .commands
            .extract_if(.., |it| it.0 <= backups.now_ms);
        due.try_for_each(|(_, member, command)| self.execute_backup_command(member, command))
    }

    fn execute_backup_command(&mut self, member: MemberId, command: Command) -> Checked {
        match command {
            Command::Start => self.schedule_boot(0, member),
            Command::SetIsolated(true) => {
                self.recorder
                    .member_event("partition", member, SCRIPT_PARTITION as u64);
                for peer in self.machines.peers_of(member) {
                    self.network
                        .add_fault(SCRIPT_PARTITION, member, peer, LinkFault::Cut);
                    self.network
                        .add_fault(SCRIPT_PARTITION, peer, member, LinkFault::Cut);
                }
            }
            Command::SetIsolated(false) => {
                self.recorder
                    .member_event("is rid of", member, SCRIPT_PARTITION as u64);
                let held = self.network.end_fault(self.now_ns, SCRIPT_PARTITION);
                self.schedule_deliveries(held);
            }
            _ if !self.machines.is_running(member) => {}
            Command::Propose(request) => {
                return self.submit_as(OPERATOR, member, Call::Propose(request));
            }
            Command::LosePower => self.power_off(member),
            Command::SetPaused(true) => self.pause(member),
            Command::SetPaused(false) => self.resume(member),
            Command::TransferLeadership(to) => {
                let (_, input) =
                    self.machines[&member].request_input(|_| Request::TransferLeader(to));
                self.push_input(member, input);
            }
        }
        self.checks.timeliness.health.on_disturbance(self.now_ns);
        self.drop_unhealthy_voters();
        Ok(())
    }

    /// Injects a fault into the backups. Returns `false` if it had no effect.
    pub(super) fn inject_backup_fault(
        &mut self,
        action: &Action,
        (member, length_ns): (MemberId, u64),
        mut stream: Stream,
    ) -> Checked<bool> {
        // A member must not exit after the faults have ended.
        let exit_ns = self.now_ns + faults::SHUTDOWN_TIMEOUT_MS * MILLISECOND;
        let is_late = *action == Action::FinalUpload && exit_ns >= self.setup.options.safety_ns;
        let until_ms = self.now_ns.saturating_add(length_ns) / MILLISECOND;
        match self.backups.as_ref().filter(|_| !is_late) {
            Some(run) => run.with(|it| it.inject(action, (member, until_ms), &mut stream)),
            None => Ok(false),
        }
    }

    /// Ends the backups' faults, or abandons a script that has not finished.
    pub(super) fn heal_backups(&mut self) {
        self.backups.take_if(|it| it.procedure.is_some());
        if let Some(run) = &self.backups {
            run.with(Backups::heal);
        }
    }

    /// Starts the liveness check after the cluster's own last phase. Returns whether it started.
    pub(super) fn begin_backup_liveness(&mut self) -> bool {
        let Some(run) = &mut self.backups else {
            return false;
        };
        if !matches!(self.healing.phase, Phase::ExpiringLeases) {
            self.count("exempt: backup liveness without a working cluster");
            return false;
        }
        // A restart since the end of the faults may have reset a wall clock.
        run.with(Backups::heal);
        self.setup.options.clocks.forget = false;
        run.is_last_phase = true;
        run.start(liveness::check);
        true
    }
}
