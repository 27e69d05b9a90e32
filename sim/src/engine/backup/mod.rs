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

use quorate_core::primitives::types::MemberId;

use self::driver::{MILLISECOND, poll_once};
use self::site::Schedule;
use self::state::{Backups, Slot, TICK_MS};
use crate::case::plan::Action;
use crate::engine::check::exemptions;
use crate::engine::check::outcome::Checked;
use crate::engine::world::Context;
use crate::engine::world::event::Event;
use crate::runtime::random::Stream;
pub(crate) use scripts::script_name;
pub(super) use site::Command;

const CHECK_INTERVAL_MS: u64 = 4_000;
pub(super) const TICK_NS: u64 = TICK_MS * MILLISECOND;

/// The backups of a run.
pub(super) struct BackupRun {
    state: Rc<Slot>,
    /// A script or the liveness check. It takes one step per tick, and the backups end with it.
    procedure: Option<Pin<Box<dyn Future<Output = Checked>>>>,
    /// Whether the cluster has passed all other checks, so that the run ends with the backups.
    is_last_phase: bool,
}

impl BackupRun {
    /// Starts the backups, if the run has any.
    pub(super) fn new(cx: &mut Context) -> Option<Self> {
        let options = &cx.setup.options;
        let (schedule, script) = options.actions().find_map(|action| match action {
            Action::Backups {
                interval,
                retention,
            } => {
                let schedule = Schedule {
                    snapshot_interval_ms: interval / MILLISECOND,
                    retention_ms: retention / MILLISECOND,
                };
                Some((schedule, None))
            }
            Action::BackupScript { number } if options.suits_backup_scripts() => {
                Some((scripts::schedule(number), Some(number)))
            }
            _ => None,
        })?;
        let state =
            Rc::new_cyclic(|slot| Slot::new(Some(Backups::new(&cx.setup, schedule, slot.clone()))));
        let mut run = Self {
            state,
            procedure: None,
            is_last_phase: false,
        };
        if let Some(number) = script {
            run.start(async move |backups| scripts::run(backups, number).await);
        }
        cx.schedule_after(TICK_NS, Event::BackupTick);
        Some(run)
    }

    /// Runs the writers and the store for one tick. Returns whether the backups are over, and the
    /// commands for the run's cluster that are due. Those apply even if a check has failed.
    pub(super) fn tick(&mut self, cx: &mut Context) -> (Checked<bool>, Vec<(MemberId, Command)>) {
        let is_over = self.step(cx);
        self.with(|backups| {
            std::mem::take(&mut backups.journal).record(cx);
            let commands = &mut backups.sites[0].commands;
            let due = commands.extract_if(.., |it| it.0 <= backups.now_ms);
            (is_over, due.map(|(_, id, command)| (id, command)).collect())
        })
    }

    /// Ends the backups once they are over. Returns whether the run continues.
    pub(super) fn finish(self, cx: &mut Context) -> bool {
        if self.is_scripted() && cx.is_injecting_faults {
            cx.schedule_after(0, Event::Heal);
        }
        !self.is_last_phase
    }

    /// Returns whether a script or the liveness check controls the backups.
    pub(super) fn is_scripted(&self) -> bool {
        self.procedure.is_some()
    }

    /// Injects a fault into the backups. Returns `false` if it had no effect.
    pub(super) fn inject(
        &mut self,
        cx: &Context,
        action: &Action,
        (member, length_ns): (MemberId, u64),
        mut stream: Stream,
    ) -> Checked<bool> {
        // A member must not exit after the faults have ended.
        let exit_ns = cx.now_ns + faults::SHUTDOWN_TIMEOUT_MS * MILLISECOND;
        if *action == Action::FinalUpload && exit_ns >= cx.setup.options.safety_ns {
            return Ok(false);
        }
        let until_ms = cx.now_ns.saturating_add(length_ns) / MILLISECOND;
        self.with(|it| it.inject(action, (member, until_ms), &mut stream))
    }

    /// Ends the faults of the backups.
    pub(super) fn heal(&mut self) {
        self.with(Backups::heal);
    }

    /// Starts the liveness check after the cluster's own last phase. Returns whether it started.
    pub(super) fn begin_liveness(&mut self, cx: &mut Context, has_converged: bool) -> bool {
        if !has_converged {
            return false;
        }
        // A restart since the end of the faults may have reset a wall clock.
        self.heal();
        cx.setup.options.clocks.forget = false;
        self.is_last_phase = true;
        self.start(liveness::check);
        true
    }

    /// Returns whether the backups are over.
    fn step(&mut self, cx: &mut Context) -> Checked<bool> {
        let corruption = &cx.checks.corruption;
        if cx.leader().is_some_and(|it| corruption.is_altered(it)) {
            cx.count(exemptions::DAMAGED_DATA);
            return Ok(true);
        }
        let now_ms = cx.now_ns / MILLISECOND;
        self.with(|backups| backups.tick(now_ms, &mut cx.machines, &cx.checks))?;
        if let Some(procedure) = &mut self.procedure {
            return Ok(poll_once(procedure.as_mut()).transpose()?.is_some());
        }
        if cx.is_injecting_faults {
            self.with(Backups::write);
            if now_ms.is_multiple_of(CHECK_INTERVAL_MS) {
                self.with(safety::check)?;
            }
        }
        Ok(false)
    }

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
