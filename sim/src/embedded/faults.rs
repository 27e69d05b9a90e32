//! Random fault injection for a simulated cluster that runs inside a test. Each fault has a finite
//! duration and an ID. The shrinker simplifies a failing run by disabling faults by ID.
//!
//! A disabled fault still consumes its random values, so that disabling it does not change the
//! other faults.

use std::time::Duration;

use super::{Cluster, Event, State, trial};
use crate::cause::fault_label;
use crate::machine::Exit;
use crate::plan::{Direction, Kind, Shape};
use crate::record::{EventKind, EventLocation};

/// The kinds of random fault that target a member.
const MEMBER_FAULTS: [Kind; 4] = [
    Kind::Crash,
    Kind::PowerLoss,
    Kind::Pause,
    Kind::Partition(Shape::Isolate, Direction::Both),
];
/// Mean duration of a fault that targets a member.
const MEAN_DURATION_NS: u64 = 500_000_000;
/// The duration of a pause of one of the test's async tasks, as a multiple of the duration of a
/// fault on a member. The pause is longer so that a lease can expire during it.
const TASK_PAUSE_FACTOR: u64 = 4;

/// The first fault ID for partitions that a test creates with `Cluster::partition`. Failure reports
/// need a separate fault ID for each member that is cut off. The IDs count down from this value, so
/// they never collide with the IDs of random faults.
const SCRIPTED_FAULT_ID_MAX: usize = usize::MAX;

/// A random fault and its target.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// A fault on the member with this index.
    Member(Kind, usize),
    /// A pause of the task with this index.
    TaskPause(usize),
}

impl Fault {
    fn name(&self) -> &'static str {
        match self {
            Self::Member(kind, _) => kind.name(),
            Self::TaskPause(_) => "pause of a task",
        }
    }
}

impl Cluster {
    /// Starts injecting random crashes and power losses, at a mean interval of `every`. An affected
    /// member restarts after a random delay. These faults never take down a majority of the members
    /// at once.
    pub fn inject_crashes(&mut self, every: Duration) {
        self.start_random_faults(every, false);
    }

    /// Starts injecting random faults, at a mean interval of `every`. Each fault ends after a
    /// random duration.
    ///
    /// A fault crashes, powers off, pauses or isolates a member, but never a majority at once. A
    /// fault can also pause one of your tasks for seconds, as swapping or garbage collection would.
    pub fn inject_faults(&mut self, every: Duration) {
        self.start_random_faults(every, true);
    }

    /// Ends all active random faults and stops injecting new ones.
    pub fn end_faults(&mut self) {
        let mut state = self.state.borrow_mut();
        state.fault_interval = None;
        let active: Vec<_> = state.active_faults.keys().copied().collect();
        for number in active {
            state.end_fault(number);
        }
    }

    fn start_random_faults(&mut self, every: Duration, all_kinds: bool) {
        let mut state = self.state.borrow_mut();
        state.fault_interval = Some(every);
        state.injects_all_fault_kinds = all_kinds;
        state.schedule_next_fault();
    }
}

impl State {
    /// Cuts all links between the members in `inside` and the other members.
    pub(super) fn partition(&mut self, inside: &[usize]) {
        for from in 0..self.members.len() {
            for to in 0..self.members.len() {
                if inside.contains(&from) != inside.contains(&to) {
                    self.cut_links.insert((from, to));
                }
            }
        }
        for member in inside {
            self.partitioned.insert(*member);
            let location = EventLocation::Member(self.members[*member].id);
            self.record_event(location, || {
                EventKind::FaultBegins(SCRIPTED_FAULT_ID_MAX - member, "partition")
            });
        }
    }

    /// Heals the network partitions that the test created explicitly. Partitions that the simulator
    /// injected at random stay in effect.
    pub(super) fn heal(&mut self) {
        self.cut_links.clear();
        for member in std::mem::take(&mut self.partitioned) {
            let location = EventLocation::Member(self.members[member].id);
            self.record_event(location, || {
                EventKind::FaultEnds(SCRIPTED_FAULT_ID_MAX - member)
            });
        }
    }

    fn schedule_next_fault(&mut self) {
        if let Some(every) = self.fault_interval {
            let after_ns = self.faults.with_tail(every.as_nanos() as u64);
            self.schedule(after_ns, Event::Fault);
        }
    }

    /// Samples a random fault, injects it, and schedules the next injection. The fault is skipped
    /// in three cases:
    ///
    /// - The fault was disabled in order to minimize a failing run.
    /// - The fault's target is already faulty.
    /// - The fault would leave the cluster without a healthy majority.
    pub(super) fn inject_next_fault(&mut self) {
        if self.fault_interval.is_none() {
            return;
        }
        let (fault, duration_ns) = self.sample_fault();
        let number = self.next_fault;
        self.next_fault += 1;
        if trial::allows(number) && self.can_inject(&fault) {
            self.begin_fault(number, fault, duration_ns);
        }
        self.schedule_next_fault();
    }

    fn sample_fault(&mut self) -> (Fault, u64) {
        let target = self.faults.below(self.members.len() as u64) as usize;
        if !self.injects_all_fault_kinds {
            let kind = match self.faults.chance(500_000) {
                true => Kind::PowerLoss,
                false => Kind::Crash,
            };
            let duration_ns = self.faults.with_tail(MEAN_DURATION_NS);
            return (Fault::Member(kind, target), duration_ns);
        }
        // The position after the last kind stands for a pause of a task.
        let position = self.faults.below(MEMBER_FAULTS.len() as u64 + 1) as usize;
        let task = self.faults.next_u64();
        let duration_ns = self.faults.with_tail(MEAN_DURATION_NS);
        if let Some(kind) = MEMBER_FAULTS.get(position) {
            return (Fault::Member(kind.clone(), target), duration_ns);
        }
        let running = self.tasks.iter().enumerate();
        let running = running.filter(|(_, task)| !task.is_finished.get());
        let running: Vec<_> = running.map(|(index, _)| index).collect();
        let target = running.get((task % running.len().max(1) as u64) as usize);
        let target = target.copied().unwrap_or(usize::MAX);
        (Fault::TaskPause(target), TASK_PAUSE_FACTOR * duration_ns)
    }

    fn can_inject(&self, fault: &Fault) -> bool {
        let target = match *fault {
            Fault::Member(_, target) => target,
            Fault::TaskPause(task) => {
                return self.tasks.get(task).is_some_and(|it| !it.is_stalled.get());
            }
        };
        let is_healthy = |index: usize| {
            let member = &self.members[index];
            member.is_up() && !member.is_paused && !self.isolated.contains(&index)
        };
        let present = (0..self.members.len()).filter(|it| !self.members[*it].is_lost);
        let unhealthy = present.clone().filter(|it| !is_healthy(*it)).count();
        is_healthy(target) && (unhealthy + 1) * 2 < present.count()
    }

    fn begin_fault(&mut self, number: u64, fault: Fault, duration_ns: u64) {
        if trial::is_active() {
            let seconds = |ns: u64| ns as f64 / 1e9;
            let (at, duration) = (seconds(self.now_ns), seconds(duration_ns));
            let (label, target) = match fault {
                Fault::TaskPause(task) => ("pause", format!("task {}", task + 1)),
                Fault::Member(_, member) => (fault_label(fault.name()), format!("m{}", member + 1)),
            };
            let description = format!("{label} of {target} at {at:.2} s for {duration:.2} s");
            trial::on_fault(number, description);
        }
        let begins = EventKind::FaultBegins(number as usize, fault.name());
        self.record_event(self.location_of(&fault), || begins);
        match fault {
            Fault::Member(Kind::Crash, member) => self.end_process(member, Exit::Crash),
            Fault::Member(Kind::PowerLoss, member) => self.end_process(member, Exit::PowerLoss),
            Fault::Member(Kind::Pause, member) => self.pause(member),
            Fault::Member(Kind::Partition(..), member) => _ = self.isolated.insert(member),
            Fault::Member(ref kind, _) => unreachable!("{kind:?} is not in `MEMBER_FAULTS`"),
            Fault::TaskPause(task) => self.tasks[task].is_stalled.set(true),
        }
        self.active_faults.insert(number, fault);
        self.schedule(duration_ns, Event::FaultEnds(number));
    }

    pub(super) fn end_fault(&mut self, number: u64) {
        let Some(fault) = self.active_faults.remove(&number) else {
            return;
        };
        let ends = EventKind::FaultEnds(number as usize);
        self.record_event(self.location_of(&fault), || ends);
        match fault {
            Fault::Member(Kind::Crash | Kind::PowerLoss, member) => self.boot(member),
            Fault::Member(Kind::Pause, member) => self.resume(member),
            Fault::Member(Kind::Partition(..), member) => _ = self.isolated.remove(&member),
            Fault::Member(kind, _) => unreachable!("{kind:?} is not in `MEMBER_FAULTS`"),
            Fault::TaskPause(task) => self.tasks[task].is_stalled.set(false),
        }
    }

    /// Returns the member or client to which a report attributes the fault. The pause of an async
    /// task is attributed to the client that the task used last, or to the whole cluster if the
    /// task has not used a client.
    fn location_of(&self, fault: &Fault) -> EventLocation {
        match *fault {
            Fault::Member(_, member) => EventLocation::Member(self.members[member].id),
            Fault::TaskPause(task) => {
                let client = self.tasks[task].client.get();
                client.map_or(EventLocation::Everywhere, EventLocation::Client)
            }
        }
    }
}
