//! Translates a scenario's faults into those of the cluster, and starts and ends them on schedule.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorate_sim::case::plan::{Action, Direction, Extent, Shape, engine_only};
use quorate_sim::engine::check::Violation;
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim::runtime::record::notes::Note;
use quorate_sim_clients::partition::blocked_links;
use quorate_sim_clients::plan::{ClusterView, FaultSchedule};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::journal::{Journal, JournalEvent};
use super::replacement::replace_member;
use super::status_poller::{PolledView, StatusPoller};
use super::supported::{SupportedScenario, check_fault};
use crate::cluster::{Cluster, State};
use crate::fault::{Fault, LinkFault, Links, MemberFault};
use crate::network::{Host, LinkQuality};
use crate::operator::move_leader;

/// The timeout for a leadership transfer request.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// The start of the current round. `None` before the first round and after the faults heal.
    round_start: Option<Instant>,
    plan: FaultSchedule,
    rng: Stream,
    scheduled: Vec<(Duration, ScheduledAction)>,
    /// The faults that the cluster must undo, by plan index. Stopped members are not listed,
    /// because [`Self::start`] restarts them.
    active: BTreeMap<usize, Fault>,
    flaps: Vec<Flap>,
    /// The members that have received SIGTERM, and have not been restarted.
    stopping: BTreeSet<usize>,
    replacement: Option<Replacement>,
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
    cut: Fault,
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
        seed: u64,
        scenario: SupportedScenario,
        duration: Duration,
        cluster: Rc<RefCell<Cluster>>,
        journal: Rc<Journal>,
        poller: Rc<StatusPoller>,
    ) -> Self {
        Self {
            cluster,
            journal,
            poller,
            scenario,
            duration,
            round_start: None,
            plan: FaultSchedule::default(),
            rng: Stream::new(seed, Purpose::Faults, 0),
            scheduled: Vec::new(),
            active: BTreeMap::new(),
            flaps: Vec::new(),
            stopping: BTreeSet::new(),
            replacement: None,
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

    /// Injects `fault` as the effect of the planned fault `number`, unless that is active already.
    fn apply(&mut self, number: usize, fault: Fault) -> Result<(), Violation> {
        if !self.active.contains_key(&number) {
            let injected = self.cluster.borrow_mut().inject(&fault);
            injected.map_err(|error| Violation::new("converge.live", error))?;
            self.active.insert(number, fault);
        }
        Ok(())
    }

    fn undo(&mut self, number: usize) -> Result<(), Violation> {
        if let Some(fault) = self.active.remove(&number) {
            let undone = self.cluster.borrow_mut().undo(&fault);
            undone.map_err(|error| Violation::new("converge.live", error))?;
        }
        Ok(())
    }

    fn begin(&mut self, number: usize, now: Duration) -> Result<(), Violation> {
        let fault = self.plan.planned(number).clone();
        let size = self.cluster.borrow().len();
        let leader = self.find(|_, view| view.leader());
        let target = self.plan.choose_target(number, size, leader, &mut self.rng);
        self.plan.begin(number, now, target);
        // An unsupported fault stays in the schedule, because other faults can refer to it.
        if check_fault(&fault).is_err() {
            return Ok(());
        }
        // Only a planned fault spreads to its group, and not the copies that this adds.
        if number < self.scenario.options.plan.len() {
            for member in self
                .group(number, target)
                .into_iter()
                .filter(|it| *it != target)
            {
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
        if self.inject(number, &fault.action, target, now, duration)? {
            *self.counts.entry(kind).or_default() += 1;
            self.injected.push(number);
        }
        Ok(())
    }

    /// Injects one fault. Returns `false` if the fault was skipped. Only a member replacement can
    /// be skipped, which happens if another replacement is in progress or too many members have
    /// been replaced already.
    fn inject(
        &mut self,
        number: usize,
        kind: &Action,
        target: usize,
        now: Duration,
        duration: Duration,
    ) -> Result<bool, Violation> {
        let size = self.cluster.borrow().len();
        let on_target = |fault| Fault::Member(target, fault);
        let on_links = |fault| Fault::Links(Links::around(target, size, Direction::Both), fault);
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
            Action::Partition(shape, direction) => {
                let cut = self.partition(number, (*shape, *direction), target);
                self.apply(number, cut)?;
            }
            Action::Flap(shape, direction, period_ns) => {
                let cut = self.partition(number, (*shape, *direction), target);
                self.flaps.push(Flap {
                    number,
                    cut,
                    period: Duration::from_nanos(*period_ns),
                    started_at: now,
                });
            }
            Action::SlowLinks(factor) => self.apply(number, on_links(LinkFault::Slow(*factor)))?,
            Action::LossyLinks(ppm) => self.apply(number, on_links(LinkFault::Lossy(*ppm)))?,
            Action::NarrowLinks(bytes) => {
                self.apply(number, on_links(LinkFault::Narrow(*bytes)))?
            }
            Action::Reset => {
                let cluster = self.cluster.borrow();
                let reset = cluster.host(target).and_then(Host::reset_connections);
                reset.map_err(|error| Violation::new("converge.live", error))?;
            }
            Action::Transfer => self.transfer(target),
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
            Action::Fuse(_)
            | Action::SlowDisk(_)
            | Action::StalledDisk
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

    /// Returns the indexes of the members that fault `number` hits if its target is `target`.
    fn group(&self, number: usize, target: usize) -> Vec<usize> {
        let members = Vec::from_iter(1..=self.cluster.borrow().len() as u64);
        let (fault, deployment) = (self.plan.planned(number), &self.scenario.options.deployment);
        let group = fault.group(target as u64 + 1, &members, deployment);
        group.into_iter().map(|it| it as usize - 1).collect()
    }

    fn partition(
        &mut self,
        number: usize,
        (shape, direction): (Shape, Direction),
        target: usize,
    ) -> Fault {
        let size = self.cluster.borrow().len();
        let mut links = blocked_links(shape, direction, target, size, &mut self.rng);
        if self.plan.planned(number).extent != Extent::Target {
            let group = self.group(number, target);
            links.retain(|(from, to)| group.contains(from) != group.contains(to));
        }
        Fault::Links(Links(links), LinkFault::Cut)
    }

    /// Powers off all machines, and schedules each to restart after a random delay.
    fn power_off_all(&mut self, now: Duration) {
        let size = self.cluster.borrow().len();
        for index in 0..size {
            self.power_off(index);
            let after = Duration::from_millis(self.rng.between(50, 1_000));
            self.scheduled
                .push((now + after, ScheduledAction::Restart(index)));
        }
    }

    /// Asks member `target` to transfer leadership to a random other member, without waiting for
    /// the result.
    fn transfer(&mut self, target: usize) {
        let cluster = self.cluster.borrow();
        let others: Vec<_> = (0..cluster.len())
            .filter(|index| *index != target)
            .collect();
        if others.is_empty() {
            return;
        }
        let successor = *self.rng.pick(&others);
        let url = cluster[target].client_url.clone();
        let Some(id) = self.poller.id(successor) else {
            return;
        };
        // Ignore the result. The request is expected to fail if `target` is not the leader.
        let request = async move { timeout(TRANSFER_TIMEOUT, move_leader(&[url], id)).await };
        drop(tokio::task::spawn_local(request));
    }

    fn end(&mut self, number: usize) -> Result<(), Violation> {
        let fault = self.plan.planned(number);
        let (Some(target), Ok(())) = (self.plan.target_of(number), check_fault(fault)) else {
            return Ok(());
        };
        match fault.action {
            Action::Crash | Action::Stop | Action::PowerLoss => self.start(target)?,
            Action::Pause
            | Action::Partition(..)
            | Action::Flap(..)
            | Action::SlowLinks(_)
            | Action::LossyLinks(_)
            | Action::NarrowLinks(_)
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
