//! Random fault injection for a simulated cluster that runs inside a test. Each fault has a finite
//! duration and an ID. The shrinker simplifies a failing run by disabling faults by ID.
//!
//! A disabled fault still consumes its random values, so that disabling it does not change the
//! other faults.

use std::rc::Rc;
use std::time::Duration;

use super::channel::{Channel, nanos};
use super::tasks::TaskStatus;
use super::{Cluster, trial};
use crate::case::plan::{Action, Direction, Shape};
use crate::runtime::random::{Purpose, Stream};
use crate::runtime::record::{EventKind, EventLocation};
use crate::search::cause::fault_label;

/// The kinds of random fault that target a member. The first two stop it.
const MEMBER_FAULTS: [Action; 4] = [
    Action::Crash,
    Action::PowerLoss,
    Action::Pause,
    Action::Partition(Shape::Isolate, Direction::Both),
];
/// Mean duration of a fault that targets a member.
const MEAN_DURATION_NS: u64 = 500_000_000;
/// The duration of a pause of one of the test's async tasks, as a multiple of the duration of a
/// fault on a member. The pause is longer so that a lease can expire during it.
const TASK_PAUSE_FACTOR: u64 = 4;

/// In reports, the pauses of tasks are numbered from here, apart from the engine's faults.
const FIRST_PAUSE: usize = 1 << 30;

/// Chooses the random faults of a test. The engine injects those that target a member.
pub(super) struct Nemesis {
    stream: Stream,
    next_id: u64,
    /// The timer for the next fault, the mean interval, and the number of kinds to choose from.
    schedule: Option<(Channel, Duration, usize)>,
    pauses: Vec<TaskPause>,
}

struct TaskPause {
    end: Channel,
    task: Rc<TaskStatus>,
    number: usize,
    location: EventLocation,
}

impl Nemesis {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            stream: Stream::new(seed, Purpose::Faults, 0),
            next_id: trial::on_cluster(),
            schedule: None,
            pauses: Vec::new(),
        }
    }
}

impl Cluster {
    /// Starts injecting random crashes and power losses, at a mean interval of `every`. An affected
    /// member restarts after a random delay. These faults never take down a majority of the members
    /// at once.
    pub fn inject_crashes(&mut self, every: Duration) {
        self.schedule_fault(every, 2);
    }

    /// Starts injecting random faults, at a mean interval of `every`. Each fault ends after a
    /// random duration.
    ///
    /// A fault crashes, powers off, pauses or isolates a member, but never a majority at once. A
    /// fault can also pause one of your tasks for seconds, as swapping or garbage collection would.
    pub fn inject_faults(&mut self, every: Duration) {
        self.schedule_fault(every, MEMBER_FAULTS.len() + 1);
    }

    /// Ends all active random faults and stops injecting new ones.
    pub fn end_faults(&mut self) {
        self.nemesis.schedule = None;
        self.end_pauses(|_| true);
        trial::check(self.shared.world.borrow_mut().end_unplanned());
    }

    /// Starts and ends the faults that are due.
    pub(super) fn poll_faults(&mut self) {
        self.end_pauses(|pause| pause.end.take_expiry());
        let due = self
            .nemesis
            .schedule
            .take_if(|(timer, ..)| timer.take_expiry());
        if let Some((_, every, kinds)) = due {
            self.inject_fault(kinds);
            self.schedule_fault(every, kinds);
        }
    }

    fn schedule_fault(&mut self, every: Duration, kinds: usize) {
        let after = Duration::from_nanos(self.nemesis.stream.with_tail(nanos(every)));
        self.nemesis.schedule = Some((self.shared.timer(after), every, kinds));
    }

    fn inject_fault(&mut self, kinds: usize) -> Option<()> {
        let Nemesis {
            stream, next_id, ..
        } = &mut self.nemesis;
        let id = std::mem::replace(next_id, *next_id + 1);
        // The position after the last kind stands for a pause of a task.
        let kind = MEMBER_FAULTS.get(stream.below(kinds as u64) as usize);
        let (target, mut duration_ns) = (
            stream.next_u64() as usize,
            stream.with_tail(MEAN_DURATION_NS),
        );
        let name = match kind {
            _ if !trial::allows(id) => return None,
            Some(kind) => {
                let member = target % self.shared.member_count();
                let mut world = self.shared.world.borrow_mut();
                let injected =
                    world.inject_unplanned(kind.clone(), self.shared.id(member), duration_ns);
                trial::check(injected)
                    .then(|| format!("{} of m{}", fault_label(kind.name()), member + 1))?
            }
            None => {
                duration_ns *= TASK_PAUSE_FACTOR;
                self.pause_some_task(FIRST_PAUSE + id as usize, target, duration_ns)?
            }
        };
        let (at, duration) = (self.now().as_secs_f64(), duration_ns as f64 / 1e9);
        trial::on_fault(id, format!("{name} at {at:.2} s for {duration:.2} s"));
        Some(())
    }

    /// Pauses the running task that `choice` selects, and returns the fault's name.
    fn pause_some_task(
        &mut self,
        number: usize,
        choice: usize,
        duration_ns: u64,
    ) -> Option<String> {
        let tasks = self.tasks.statuses.iter().zip(1..);
        let running: Vec<_> = tasks.filter(|(it, _)| !it.is_finished.get()).collect();
        let (task, task_number) = running[choice.checked_rem(running.len())?];
        if task.is_stalled.replace(true) {
            return None;
        }
        let client = task.client.get();
        let location = client.map_or(EventLocation::Everywhere, EventLocation::Client);
        let begins = || EventKind::FaultBegins(number, "pause of a task");
        self.shared.world.borrow().record_event(location, begins);
        let end = self.shared.timer(Duration::from_nanos(duration_ns));
        self.nemesis.pauses.push(TaskPause {
            end,
            task: Rc::clone(task),
            number,
            location,
        });
        Some(match client {
            Some(client) => format!("pause of client {client}"),
            None => format!("pause of task {task_number}"),
        })
    }

    fn end_pauses(&mut self, is_over: fn(&mut TaskPause) -> bool) {
        for pause in self.nemesis.pauses.extract_if(.., is_over) {
            pause.task.is_stalled.set(false);
            let world = self.shared.world.borrow();
            world.record_event(pause.location, || EventKind::FaultEnds(pause.number));
        }
    }
}
