//! Faults that the seed draws. Each has a number, by which a check can leave it out, and an end.
//!
//! A fault that does not strike is drawn all the same, so that the others stay as they are.

use std::time::Duration;

use super::{Cluster, Event, State, trial};
use crate::cause::fault_label;
use crate::record::{Place, What};

/// How long most faults last, in the mean.
const LASTS_NS: u64 = 500_000_000;
/// A task stands still for so many times longer: a lease should end meanwhile.
const TASK_LASTS: u64 = 4;

/// Partitions that the test wanted have numbers below this.
const ORDERED: usize = usize::MAX;

/// What goes wrong, and with which member or task.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    kind: Kind,
    /// A member, or a task.
    whom: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Crash,
    PowerLoss,
    Pause,
    Partition,
    TaskPause,
}

impl Kind {
    /// As scenarios call it.
    fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::PowerLoss => "power-loss",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::TaskPause => "pause of a task",
        }
    }
}

impl Cluster {
    /// From now on a member crashes or loses its power now and then, and comes back after a while; never a majority at
    /// once.
    pub fn crash_now_and_then(&mut self, every: Duration) {
        self.draw_faults(every, false);
    }

    /// From now on something goes wrong now and then: a member crashes, loses its power, stands still or is cut off from
    /// the others, never a majority at once; or one of your tasks stands still for seconds, as a process does that
    /// swaps or collects garbage. Each fault ends after a while.
    pub fn inject_faults(&mut self, every: Duration) {
        self.draw_faults(every, true);
    }

    /// Ends all drawn faults, and draws no more.
    pub fn end_faults(&mut self) {
        let mut state = self.state.borrow_mut();
        state.fault_every = None;
        let under_way: Vec<_> = state.under_way.keys().copied().collect();
        for number in under_way {
            state.end_fault(number);
        }
    }

    fn draw_faults(&mut self, every: Duration, of_all_kinds: bool) {
        let mut state = self.state.borrow_mut();
        state.fault_every = Some(every);
        state.faults_are_of_all_kinds = of_all_kinds;
        state.plan_fault();
    }
}

impl State {
    /// Cuts members off from the others, as the test wants it.
    pub(super) fn partition(&mut self, inside: &[usize]) {
        for from in 0..self.members.len() {
            for to in 0..self.members.len() {
                if inside.contains(&from) != inside.contains(&to) {
                    self.cut.insert((from, to));
                }
            }
        }
        for member in inside {
            self.partitioned.insert(*member);
            let place = Place::Member(self.members[*member].id);
            self.tell(place, || What::FaultBegins(ORDERED - member, "partition"));
        }
    }

    /// Ends all partitions that the test wanted.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        for member in std::mem::take(&mut self.partitioned) {
            let place = Place::Member(self.members[member].id);
            self.tell(place, || What::FaultEnds(ORDERED - member));
        }
    }

    fn plan_fault(&mut self) {
        if let Some(every) = self.fault_every {
            let after_ns = self.faults.with_tail(every.as_nanos() as u64);
            self.after(after_ns, Event::Fault);
        }
    }

    /// It is time for a fault.
    pub(super) fn strike(&mut self) {
        if self.fault_every.is_none() {
            return;
        }
        let (fault, lasts_ns) = self.draw_fault();
        let number = self.next_fault;
        self.next_fault += 1;
        if trial::allows(number) && self.can_strike(fault) {
            self.begin_fault(number, fault, lasts_ns);
        }
        self.plan_fault();
    }

    fn draw_fault(&mut self) -> (Fault, u64) {
        let whom = self.faults.below(self.members.len() as u64) as usize;
        if !self.faults_are_of_all_kinds {
            let kind = match self.faults.chance(500_000) {
                true => Kind::PowerLoss,
                false => Kind::Crash,
            };
            return (Fault { kind, whom }, self.faults.with_tail(LASTS_NS));
        }
        let kinds = [
            Kind::Crash,
            Kind::PowerLoss,
            Kind::Pause,
            Kind::Partition,
            Kind::TaskPause,
        ];
        let kind = *self.faults.pick(&kinds);
        let (task, lasts_ns) = (self.faults.draw(), self.faults.with_tail(LASTS_NS));
        if kind != Kind::TaskPause {
            return (Fault { kind, whom }, lasts_ns);
        }
        let running = self.tasks.iter().enumerate();
        let running = running.filter(|(_, task)| !task.has_ended.get());
        let running: Vec<_> = running.map(|(place, _)| place).collect();
        let whom = running.get((task % running.len().max(1) as u64) as usize);
        let whom = whom.copied().unwrap_or(usize::MAX);
        (Fault { kind, whom }, TASK_LASTS * lasts_ns)
    }

    fn can_strike(&self, fault: Fault) -> bool {
        if fault.kind == Kind::TaskPause {
            let task = self.tasks.get(fault.whom);
            return task.is_some_and(|task| !task.is_stalled.get());
        }
        let is_well = |place: usize| {
            let member = &self.members[place];
            member.is_up() && !member.is_paused && !self.cut_off.contains(&place)
        };
        let there = (0..self.members.len()).filter(|it| !self.members[*it].is_gone);
        let ill = there.clone().filter(|it| !is_well(*it)).count();
        is_well(fault.whom) && (ill + 1) * 2 < there.count()
    }

    fn begin_fault(&mut self, number: u64, fault: Fault, lasts_ns: u64) {
        let Fault { kind, whom } = fault;
        if trial::is_on() {
            let seconds = |ns: u64| ns as f64 / 1e9;
            let (at, lasts) = (seconds(self.now_ns), seconds(lasts_ns));
            let whom = match kind {
                Kind::TaskPause => format!("task {}", whom + 1),
                _ => format!("m{}", whom + 1),
            };
            let label = match kind {
                Kind::TaskPause => "pause",
                _ => fault_label(kind.name()),
            };
            let words = format!("{label} of {whom} at {at:.2} s for {lasts:.2} s");
            trial::on_fault(number, words);
        }
        let begins = What::FaultBegins(number as usize, kind.name());
        self.tell(self.place_of(fault), || begins);
        match kind {
            Kind::Crash => self.end_process(whom, false),
            Kind::PowerLoss => self.end_process(whom, true),
            Kind::Pause => self.pause(whom),
            Kind::Partition => _ = self.cut_off.insert(whom),
            Kind::TaskPause => self.tasks[whom].is_stalled.set(true),
        }
        self.under_way.insert(number, fault);
        self.after(lasts_ns, Event::FaultEnds(number));
    }

    pub(super) fn end_fault(&mut self, number: u64) {
        let Some(fault) = self.under_way.remove(&number) else {
            return;
        };
        let ends = What::FaultEnds(number as usize);
        self.tell(self.place_of(fault), || ends);
        match fault.kind {
            Kind::Crash | Kind::PowerLoss => self.boot(fault.whom),
            Kind::Pause => self.resume(fault.whom),
            Kind::Partition => _ = self.cut_off.remove(&fault.whom),
            Kind::TaskPause => self.tasks[fault.whom].is_stalled.set(false),
        }
    }

    /// Where it is shown. A task is known by the client that it uses.
    fn place_of(&self, fault: Fault) -> Place {
        match fault.kind {
            Kind::TaskPause => {
                let client = self.tasks[fault.whom].client.get();
                client.map_or(Place::Everywhere, Place::Client)
            }
            _ => Place::Member(self.members[fault.whom].id),
        }
    }
}
