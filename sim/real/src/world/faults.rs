//! Translates a scenario's faults into those of the cluster, and starts and ends them on schedule.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorate_sim::case::plan::{Action, Target, engine_only};
use quorate_sim::engine::check::Violation;
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim::runtime::record::notes::Note;
use quorate_sim_clients::plan::{ClusterView, FaultSchedule};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::journal::{Journal, JournalEvent};
use super::links::Aim;
use super::replacement::replace_member;
use super::run::RunConfig;
use super::status_poller::{PolledView, StatusPoller};
use super::supported::{SupportedScenario, check_fault};
use crate::cluster::{Cluster, State};
use crate::fault::{Fault, MemberFault};
use crate::network::{Host, LinkQuality};
use crate::operator::move_leader;

/// The timeout for a leadership transfer request.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay of an fsync on a stalled disk. It completes when the fault ends.
const STALL: Duration = Duration::from_secs(24 * 3600);

/// The interval between checks for exited processes, and for faults that should start or end.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The fault schedule of a run and the state of its active faults.
pub(super) struct FaultInjector {
    cluster: Rc<RefCell<Cluster>>,
    journal: Rc<Journal>,
    poller: Rc<StatusPoller>,
    scenario: SupportedScenario,
    /// How long one round of the plan lasts.
    duration: Duration,
    /// The limit on `duration`, which grows in a measured run when a fault starts late.
    duration_max: Duration,
    /// The start of the current round. `None` before the first round and after the faults heal.
    round_start: Option<Instant>,
    plan: FaultSchedule,
    rng: Stream,
    scheduled: Vec<(Duration, ScheduledAction)>,
    /// The faults that the cluster must undo, by plan index. Stopped members are not listed,
    /// because [`Self::start`] restarts them.
    active: BTreeMap<usize, Vec<Fault>>,
    flaps: Vec<Flap>,
    /// The members that have received SIGTERM, and have not been restarted.
    stopping: BTreeSet<usize>,
    replacement: Option<Replacement>,
    /// The transfers in progress, by plan index. Each yields whether the leadership has moved.
    transfers: BTreeMap<usize, JoinHandle<bool>>,
    /// The number of member replacements started so far.
    replacements: usize,
    /// The indexes of the machines that have had a full-disk fault. The servers on these machines
    /// are allowed to exit. An exit on any other machine fails the run.
    was_full: BTreeSet<usize>,
    /// The number of injected faults, by kind.
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// The plan indexes of the injected faults.
    pub(super) injected: Vec<usize>,
}

#[derive(Clone, Copy, Debug)]
enum ScheduledAction {
    Kill(usize),
    Restart(usize),
}

/// A flapping partition, which alternates between blocked and healed every `period`.
#[derive(Clone)]
struct Flap {
    number: usize,
    cut: Vec<Fault>,
    period: Duration,
    started_at: Duration,
}

/// A member replacement that is in progress.
struct Replacement {
    index: usize,
    task: JoinHandle<Result<(), Violation>>,
}

impl FaultInjector {
    pub(super) fn new(
        config: &RunConfig,
        cluster: Rc<RefCell<Cluster>>,
        journal: Rc<Journal>,
        poller: Rc<StatusPoller>,
    ) -> Self {
        let duration_max = config.safety_max.unwrap_or(Duration::MAX);
        Self {
            cluster,
            journal,
            poller,
            scenario: config.scenario.clone(),
            duration: Duration::from_nanos(config.scenario.options.safety_ns).min(duration_max),
            duration_max,
            round_start: None,
            plan: FaultSchedule::default(),
            rng: Stream::new(config.seed, Purpose::Faults, 0),
            scheduled: Vec::new(),
            active: BTreeMap::new(),
            flaps: Vec::new(),
            stopping: BTreeSet::new(),
            replacement: None,
            transfers: BTreeMap::new(),
            replacements: 0,
            was_full: BTreeSet::new(),
            counts: BTreeMap::new(),
            injected: Vec::new(),
        }
    }

    pub(super) fn duration(&self) -> Duration {
        self.duration
    }

    /// Runs one round of the plan. Call [`Self::heal`] afterward.
    pub(super) async fn inject_once(&mut self) -> Result<(), Violation> {
        self.run_round(std::future::pending()).await.map(drop)
    }

    /// Keeps the active faults past the end of the round, while `is_needed` holds and for at most
    /// the scenario's overtime.
    pub(super) async fn extend(&mut self, is_needed: impl Fn() -> bool) -> Result<(), Violation> {
        let start = self.round_start.expect("a round has run");
        let end = self.duration + Duration::from_nanos(self.scenario.options.overtime_ns);
        while start.elapsed() < end && is_needed() {
            self.step(start.elapsed()).await?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Awaits `work` while the plan runs. The faults might block `work` forever, so they heal when
    /// the round ends. The next call then starts another round of the same plan.
    pub(super) async fn inject_during(
        &mut self,
        work: impl Future<Output = Result<(), Violation>>,
    ) -> Result<(), Violation> {
        let mut work = pin!(work);
        if self.run_round(&mut work).await? {
            return Ok(());
        }
        // A replacement may need the member that `work` is restarting, so `work` finishes first.
        self.end_round()?;
        self.supervise(work).await?;
        self.finish_replacement().await
    }

    /// Continues the current round, or starts one, until the round ends or `work` finishes. Returns
    /// whether `work` finished.
    async fn run_round(
        &mut self,
        mut work: impl Future<Output = Result<(), Violation>> + Unpin,
    ) -> Result<bool, Violation> {
        let start = *self.round_start.get_or_insert_with(|| {
            self.plan = FaultSchedule::new(self.scenario.options.plan.clone());
            let quality = self.scenario.quality();
            self.cluster.borrow_mut().set_base_quality(quality);
            Instant::now()
        });
        while start.elapsed() < self.duration {
            self.step(start.elapsed()).await?;
            if let Ok(result) = timeout(POLL_INTERVAL, &mut work).await {
                return result.map(|()| true);
            }
        }
        Ok(false)
    }

    /// Checks that no server has exited unexpectedly, performs the kills and restarts that are due,
    /// and ends or starts the faults that are due.
    async fn step(&mut self, now: Duration) -> Result<(), Violation> {
        self.check_processes(now)?;
        self.reap_replacement().await?;
        self.reap_transfers().await;
        for action in self.take_due_actions(now) {
            match action {
                ScheduledAction::Kill(index) => self.kill(index),
                ScheduledAction::Restart(index) => self.start(index)?,
            }
        }
        self.update_flaps(now)?;
        while let Some(number) = self.find(|plan, view| plan.next_to_end(now, view)) {
            self.plan.end(number);
            self.end(number)?;
        }
        while now < self.duration
            && let Some(number) = self.find(|plan, view| plan.next_to_start(now, view))
        {
            self.begin(number, now)?;
        }
        Ok(())
    }

    fn find(
        &self,
        find: impl FnOnce(&FaultSchedule, &dyn ClusterView) -> Option<usize>,
    ) -> Option<usize> {
        let cluster_view = PolledView {
            poller: &self.poller,
            cluster: &self.cluster.borrow(),
        };
        find(&self.plan, &cluster_view)
    }

    fn take_due_actions(&mut self, now: Duration) -> Vec<ScheduledAction> {
        let (due, pending): (Vec<_>, Vec<_>) = std::mem::take(&mut self.scheduled)
            .into_iter()
            .partition(|(at, _)| *at <= now);
        self.scheduled = pending;
        due.into_iter().map(|(_, pending)| pending).collect()
    }

    /// Returns a violation if a server process exited unexpectedly. An exit is expected if the
    /// member is being replaced, or if a fault has filled its disk. A member that exits after its
    /// disk was filled is scheduled for a restart.
    fn check_processes(&mut self, now: Duration) -> Result<(), Violation> {
        let size = self.cluster.borrow().len();
        for index in 0..size {
            if self.is_being_replaced(index) {
                continue;
            }
            let Some(reason) = self.cluster.borrow_mut().poll_exit(index) else {
                continue;
            };
            if !self.was_full.contains(&index) {
                return Err(Violation::new("converge.live", reason));
            }
            self.record_event(index, Note::DiskFails);
            let restart_at = now + Duration::from_nanos(self.scenario.options.restart_ns);
            self.scheduled
                .push((restart_at, ScheduledAction::Restart(index)));
        }
        Ok(())
    }

    fn is_being_replaced(&self, index: usize) -> bool {
        self.replacement
            .as_ref()
            .is_some_and(|it| it.index == index)
    }

    async fn reap_replacement(&mut self) -> Result<(), Violation> {
        let is_ready = |it: &mut Replacement| it.task.is_finished();
        let Some(replacement) = self.replacement.take_if(is_ready) else {
            return Ok(());
        };
        match replacement.task.await {
            Ok(result) => result,
            Err(error) => Err(Violation::new("converge.live", error.to_string())),
        }
    }

    async fn reap_transfers(&mut self) {
        let finished = self.transfers.extract_if(.., |_, task| task.is_finished());
        for (number, task) in Vec::from_iter(finished) {
            if task.await.is_ok_and(|has_moved| has_moved) {
                self.count(number);
            }
        }
    }

    fn count(&mut self, number: usize) {
        let kind = self.plan.planned(number).action.name();
        *self.counts.entry(kind).or_default() += 1;
        self.injected.push(number);
    }

    fn record_event(&self, index: usize, note: Note) {
        let name = self.cluster.borrow()[index].name.clone();
        self.journal
            .record(Some(&name), JournalEvent::Lifecycle(note));
    }

    fn kill(&mut self, index: usize) {
        if !self.is_being_replaced(index) {
            self.cluster.borrow_mut().kill_member(index);
            self.record_event(index, Note::Crashes);
        }
    }

    fn power_off(&mut self, index: usize) {
        if !self.is_being_replaced(index) {
            self.cluster.borrow_mut().power_off(index);
            self.record_event(index, Note::LosesPower);
        }
    }

    fn start(&mut self, index: usize) -> Result<(), Violation> {
        // A process that has not finished its graceful stop by now is killed.
        if self.stopping.remove(&index) {
            self.cluster.borrow_mut().kill_member(index);
        }
        if self.is_being_replaced(index) || self.cluster.borrow().state(index) != State::Down {
            return Ok(());
        }
        let started = self.cluster.borrow_mut().restart(index);
        started.map_err(|error| Violation::new("converge.live", error))?;
        self.record_event(index, Note::Restarts);
        Ok(())
    }

    fn update_flaps(&mut self, now: Duration) -> Result<(), Violation> {
        for flap in self.flaps.clone() {
            let periods = (now - flap.started_at).as_nanos() / flap.period.as_nanos().max(1);
            match periods.is_multiple_of(2) {
                true => self.apply(flap.number, flap.cut)?,
                false => self.undo(flap.number)?,
            }
        }
        Ok(())
    }

    /// Injects `faults` as the effect of the planned fault `number`, unless that is active already.
    fn apply(&mut self, number: usize, faults: Vec<Fault>) -> Result<(), Violation> {
        if !self.active.contains_key(&number) {
            let injected = faults
                .iter()
                .try_for_each(|it| self.cluster.borrow_mut().inject(it));
            injected.map_err(|error| Violation::new("converge.live", error))?;
            self.active.insert(number, faults);
        }
        Ok(())
    }

    fn undo(&mut self, number: usize) -> Result<(), Violation> {
        let faults = self.active.remove(&number).unwrap_or_default();
        let undone = faults
            .iter()
            .try_for_each(|it| self.cluster.borrow_mut().undo(it));
        undone.map_err(|error| Violation::new("converge.live", error))
    }

    fn begin(&mut self, number: usize, now: Duration) -> Result<(), Violation> {
        let fault = self.plan.planned(number).clone();
        let target = self.choose_target(number);
        self.plan.begin(number, now, target);
        // An unsupported fault stays in the schedule, because other faults can refer to it.
        if check_fault(&fault, &self.scenario.options).is_err() {
            return Ok(());
        }
        // Only a planned fault spreads to its group, and not the copies that this adds.
        if number < self.scenario.options.plan.len() {
            let group = self.aim(number, target).0.group();
            for member in group.into_iter().filter(|it| *it != target) {
                self.plan.add(fault.copy_for(member as u64 + 1));
            }
        }
        let has_process = self.cluster.borrow().state(target) != State::Down;
        if self.is_being_replaced(target) || (!has_process && needs_process(&fault.action)) {
            return Ok(());
        }
        let duration = Duration::from_nanos(fault.until.latest_ns());
        let kind = fault.action.name();
        let name = self.cluster.borrow()[target].name.clone();
        self.journal
            .record(Some(&name), JournalEvent::FaultStarted(number, kind));
        self.measure(number, target, now);
        if self.inject(number, &fault.action, target, now, duration)? {
            self.count(number);
        }
        Ok(())
    }

    /// On the production base, a random choice prefers the members that are up, as in simulation.
    fn choose_target(&mut self, number: usize) -> usize {
        let cluster = self.cluster.borrow();
        let mut members = Vec::from_iter(0..cluster.len());
        let is_up = |index: &usize| cluster.state(*index) == State::Up;
        let is_named = matches!(self.plan.planned(number).target, Target::Member(_));
        if self.scenario.options.deployment.is_production && !is_named && members.iter().any(is_up)
        {
            members.retain(is_up);
        }
        self.plan
            .choose_target_among(number, &members, self.poller.leader(), &mut self.rng)
    }

    /// Opens the window in which a measured run observes the fault `number`.
    fn measure(&mut self, number: usize, target: usize, now: Duration) {
        let (fault, options) = (self.plan.planned(number), &self.scenario.options);
        if !options.is_measured() {
            return;
        }
        self.journal.measure(|availability, now_ns| {
            let label = fault.label(target as u64 + 1, &options.deployment);
            availability.on_fault_start(now_ns, number, label);
            if fault.action.is_momentary() {
                availability.on_fault_end(now_ns, number);
            }
        });
        let end = now + Duration::from_nanos(fault.observed_ns());
        self.duration = self.duration.max(end).min(self.duration_max);
    }

    fn aim(&mut self, number: usize, target: usize) -> (Aim<'_>, &mut Stream) {
        let aim = Aim {
            fault: self.plan.planned(number),
            deployment: &self.scenario.options.deployment,
            size: self.cluster.borrow().len(),
            target,
            leader: self.poller.leader(),
        };
        (aim, &mut self.rng)
    }

    /// Injects one fault, and returns whether it has had an effect. A transfer has none yet. A
    /// member replacement has none if another is in progress, or too many members have been
    /// replaced already.
    fn inject(
        &mut self,
        number: usize,
        kind: &Action,
        target: usize,
        now: Duration,
        duration: Duration,
    ) -> Result<bool, Violation> {
        let size = self.cluster.borrow().len();
        let on_target = |fault| vec![Fault::Member(target, fault)];
        let (aim, rng) = self.aim(number, target);
        if let Some(faults) = aim.link_faults(rng) {
            match *kind {
                Action::Flap(.., period_ns) => self.flaps.push(Flap {
                    number,
                    cut: faults,
                    period: Duration::from_nanos(period_ns),
                    started_at: now,
                }),
                _ => self.apply(number, faults)?,
            }
            return Ok(true);
        }
        match kind {
            Action::Crash => self.kill(target),
            Action::Stop => {
                self.cluster.borrow_mut().terminate(target);
                self.stopping.insert(target);
                self.record_event(target, Note::ReceivesSigterm);
            }
            Action::PowerLoss => self.power_off(target),
            Action::PowerLossAll => self.power_off_all(now),
            Action::RollingRestart => {
                for index in 0..size {
                    let at = now + duration * index as u32 / size as u32;
                    let restart_at = at + duration / (3 * size as u32);
                    self.scheduled.push((at, ScheduledAction::Kill(index)));
                    self.scheduled
                        .push((restart_at, ScheduledAction::Restart(index)));
                }
            }
            Action::Pause => {
                self.apply(number, on_target(MemberFault::Pause))?;
                self.record_event(target, Note::Paused);
            }
            Action::Reset => {
                let cluster = self.cluster.borrow();
                let reset = cluster.host(target).and_then(Host::reset_connections);
                reset.map_err(|error| Violation::new("converge.live", error))?;
            }
            Action::Transfer => {
                self.transfer(number, target);
                return Ok(false);
            }
            Action::SlowDisk(factor) => {
                let delay = Duration::from_nanos(self.scenario.options.disk.sync_ns * factor);
                self.apply(number, on_target(MemberFault::SlowFsync(delay)))?;
            }
            Action::StalledDisk => self.apply(number, on_target(MemberFault::SlowFsync(STALL)))?,
            Action::FullDisk(free_bytes) => {
                self.was_full.insert(target);
                self.apply(number, on_target(MemberFault::FullDisk(*free_bytes)))?;
            }
            Action::LostDisk | Action::ReplaceMember => {
                // Replace at most a minority of the members in a run: one of three, or two of five.
                let is_tolerable = self.replacement.is_none() && 2 * (self.replacements + 1) < size;
                if !is_tolerable {
                    return Ok(false);
                }
                self.replacements += 1;
                let task = replace_member(
                    Rc::clone(&self.cluster),
                    Rc::clone(&self.journal),
                    target,
                    *kind == Action::LostDisk,
                );
                self.replacement = Some(Replacement {
                    index: target,
                    task: tokio::task::spawn_local(task),
                });
            }
            Action::Partition(..)
            | Action::Flap(..)
            | Action::SlowLinks(_)
            | Action::LossyLinks(_)
            | Action::NarrowLinks(_) => unreachable!("{kind:?} is a link fault"),
            Action::Fuse(_)
            | Action::FailedSync
            | Action::Rot(_)
            | Action::LostWrite
            | Action::MisdirectedWrite
            | Action::Alter(_)
            | Action::Suspend
            | Action::ClockRate(_)
            | Action::WallJump(_)
            | Action::UpdateUrls
            | Action::LoseQuorum
            | Action::Resize { .. }
            | engine_only!() => unreachable!("{kind:?} is rejected by `check_fault`"),
        }
        Ok(true)
    }

    /// Powers off all machines, and schedules their restarts.
    fn power_off_all(&mut self, now: Duration) {
        let size = self.cluster.borrow().len();
        for index in 0..size {
            self.power_off(index);
            let options = &self.scenario.options;
            let after = match options.deployment.is_production {
                true => Duration::from_nanos(options.restart_ns),
                false => Duration::from_millis(self.rng.between(50, 1_000)),
            };
            self.scheduled
                .push((now + after, ScheduledAction::Restart(index)));
        }
    }

    /// Starts to move the leadership away from `target` if that leads, and otherwise to it.
    fn transfer(&mut self, number: usize, target: usize) {
        let (aim, rng) = self.aim(number, target);
        let (from, to) = match (aim.leader, aim.other_end(rng)) {
            (Some(leader), Some(peer)) if leader == target => (leader, peer),
            (Some(leader), Some(_)) => (leader, target),
            _ => return,
        };
        let Some(id) = self.poller.id(to) else {
            return;
        };
        let urls = [self.cluster.borrow()[from].client_url.clone()];
        let request = async move {
            let result = timeout(TRANSFER_TIMEOUT, move_leader(&urls, id)).await;
            matches!(result, Ok(Ok(())))
        };
        self.transfers
            .insert(number, tokio::task::spawn_local(request));
    }

    fn end(&mut self, number: usize) -> Result<(), Violation> {
        let fault = self.plan.planned(number);
        let is_supported = check_fault(fault, &self.scenario.options).is_ok();
        let Some(target) = self.plan.target_of(number).filter(|_| is_supported) else {
            return Ok(());
        };
        self.journal
            .measure(|it, now_ns| it.on_fault_end(now_ns, number));
        match fault.action {
            Action::Crash | Action::Stop | Action::PowerLoss => self.start(target)?,
            Action::Pause
            | Action::Partition(..)
            | Action::Flap(..)
            | Action::CutLink
            | Action::SlowLinks(_)
            | Action::LossyLinks(_)
            | Action::NarrowLinks(_)
            | Action::SlowDisk(_)
            | Action::StalledDisk
            | Action::FullDisk(_) => {
                self.flaps.retain(|flap| flap.number != number);
                self.undo(number)?;
            }
            _ => return Ok(()),
        }
        self.journal.record(None, JournalEvent::FaultEnded(number));
        Ok(())
    }

    /// Injects the final power loss, if the run has one. Then ends all faults, and waits for any
    /// replacement to finish.
    pub(super) async fn heal(&mut self) -> Result<(), Violation> {
        if self.scenario.options.final_power_loss {
            self.power_off_all(self.duration);
        }
        self.end_round()?;
        self.finish_replacement().await
    }

    /// Ends all active faults, and restarts stopped members.
    fn end_round(&mut self) -> Result<(), Violation> {
        self.round_start = None;
        self.flaps.clear();
        self.scheduled.clear();
        for number in self.plan.active() {
            self.plan.end(number);
            self.undo(number)?;
            self.journal.record(None, JournalEvent::FaultEnded(number));
        }
        assert!(self.active.is_empty(), "{:?} did not end", self.active);
        let quality = LinkQuality::default();
        self.cluster.borrow_mut().set_base_quality(quality);
        let size = self.cluster.borrow().len();
        (0..size).try_for_each(|index| self.start(index))
    }

    async fn finish_replacement(&mut self) -> Result<(), Violation> {
        while self.replacement.is_some() {
            sleep(POLL_INTERVAL).await;
            self.restart_exited()?;
            self.reap_replacement().await?;
        }
        Ok(())
    }

    /// Awaits `work`, and meanwhile restarts the members that exit because their disk was full.
    /// Returns a violation if a member exits for any other reason. Call this after [`Self::heal`].
    pub(super) async fn supervise<T>(
        &mut self,
        work: impl Future<Output = Result<T, Violation>>,
    ) -> Result<T, Violation> {
        let mut work = pin!(work);
        loop {
            match timeout(POLL_INTERVAL, &mut work).await {
                Ok(result) => return result,
                Err(_) => self.restart_exited()?,
            }
        }
    }

    fn restart_exited(&mut self) -> Result<(), Violation> {
        self.check_processes(Duration::ZERO)?;
        for action in self.take_due_actions(Duration::MAX) {
            if let ScheduledAction::Restart(index) = action {
                self.start(index)?;
            }
        }
        Ok(())
    }
}

fn needs_process(kind: &Action) -> bool {
    matches!(
        kind,
        Action::Crash
            | Action::Stop
            | Action::PowerLoss
            | Action::Pause
            | Action::Reset
            | Action::Transfer
            | Action::FullDisk(_)
            | Action::ReplaceMember
    )
}
