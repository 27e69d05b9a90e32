//! Runs simulated threads one at a time, in virtual time, and detects deadlocks and panics.
//!
//! A blocked thread retries its condition whenever another thread has made progress, so locks need
//! no wait lists. The clock advances only when all threads are blocked.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::panic::Location;
use std::sync::Once;
use std::time::Duration;

use quorate_core::primitives::splitmix::mix;
use quorate_core::primitives::sync::{Hooks, Yield};
use quorate_core::testing::Random;

use crate::strategy::Strategy;
use crate::sys::{Coroutine, suspend};

/// The number of steps after which a run counts as a livelock. A typical run takes a few thousand.
const STEPS_MAX: u64 = 5_000_000;

/// Everything that determines a run.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The seed of the workload.
    pub seed: u64,
    /// Selects one of many schedules for the same workload.
    pub schedule: u64,
    /// The name of the `race!` to inject.
    pub race: Option<&'static str>,
    /// If set, the run contains no other factors.
    pub allowed: Option<BTreeSet<Factor>>,
}

/// Something that a failure might need, and that a run can do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Factor {
    /// Preempting the named thread at a line.
    Preemption(Yield, &'static str, &'static Location<'static>),
    /// A component that the workload exercises; see [`exercises`].
    Component(&'static str),
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The first failure, which ended the run.
    pub failure: Option<Failure>,
    /// The factors that occurred.
    pub factors: BTreeSet<Factor>,
    /// The number of yield points that the threads have passed.
    pub steps: u64,
    /// A hash of the order in which the threads ran.
    pub trace_hash: u64,
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The anomaly's usual name, such as "Deadlock".
    pub anomaly: &'static str,
    /// The observed and the expected behavior.
    pub evidence: String,
    /// The thread that ran last.
    pub thread: &'static str,
}

struct Thread {
    name: &'static str,
    /// `None` while the thread runs, and after it has finished.
    coroutine: Option<Coroutine>,
    /// The thread's last yield point.
    location: &'static Location<'static>,
    /// If the thread is blocked, the step at which it last tested its condition.
    blocked_at: Option<u64>,
    timeout: Option<Duration>,
    /// The number of times that the strategy has stalled the thread at a lock or an atomic.
    stalls: u64,
}

struct Scheduler {
    plan: Plan,
    strategy: Strategy,
    threads: Vec<Thread>,
    running: usize,
    /// The thread that made progress last.
    last: usize,
    /// The factor to record if a thread other than `last` makes progress next.
    preemption: Option<Factor>,
    runnable: Vec<usize>,
    now: Duration,
    outcome: Outcome,
}

thread_local! {
    static SCHEDULER: RefCell<Option<Scheduler>> = const { RefCell::new(None) };
}

/// Runs `main` as a simulated thread, until all threads have finished or one has failed.
///
/// A failed run leaks its threads, because their destructors could wait for each other's locks.
pub fn run(plan: &Plan, name: &'static str, main: fn(Random)) -> Outcome {
    report_panics_as_failures();
    let (plan, seed) = (plan.clone(), mix(plan.seed));
    // A new OS thread keeps thread-local state, such as an unfinished panic, out of later runs.
    let thread = std::thread::spawn(move || {
        let race = plan.race;
        Hooks { on_yield, race }.install();
        SCHEDULER.set(Some(Scheduler::new(plan)));
        spawn(name, move || main(Random(seed)));
        while let Some(mut coroutine) = with(Scheduler::next) {
            let state = coroutine.resume();
            with(|it| it.on_suspended(state.map(|state| (state, coroutine))));
        }
        let scheduler = SCHEDULER.take().expect("the scheduler is installed");
        let unfinished = scheduler.threads.into_iter().flat_map(|it| it.coroutine);
        unfinished.for_each(std::mem::forget);
        scheduler.outcome
    });
    thread.join().expect("the scheduler does not panic")
}

/// Starts a simulated thread.
#[track_caller]
pub fn spawn(name: &'static str, body: impl FnOnce() + 'static) {
    let thread = Thread {
        name,
        coroutine: Some(Coroutine::new(body)),
        location: Location::caller(),
        blocked_at: None,
        timeout: None,
        stalls: 0,
    };
    with(|it| {
        it.threads.push(thread);
        it.strategy.add_thread();
    });
}

/// Returns whether the workload may exercise `component`, and assumes that it then does. Shrinking
/// disables components to find the ones that a failure needs.
pub fn exercises(component: &'static str) -> bool {
    let factor = Factor::Component(component);
    with(|it| {
        let is_allowed = it.allows(&factor);
        it.outcome.factors.extend(is_allowed.then_some(factor));
        is_allowed
    })
}

/// Ends the run with a failure.
pub fn fail(anomaly: &'static str, evidence: impl fmt::Display) -> ! {
    let evidence = evidence.to_string();
    with(|it| it.fail(anomaly, evidence));
    suspend(Yield::Blocked);
    unreachable!("a failed run is not resumed")
}

/// Returns the virtual time since the start of the run.
pub fn now() -> Duration {
    with(|it| it.now)
}

/// Returns how often the threads with a different name than the caller's have stalled in the middle
/// of an operation. A thread that wakes when this number changes sees their intermediate states.
pub fn stalls_of_others() -> u64 {
    with(|it| {
        let name = it.threads[it.running].name;
        let others = it.threads.iter().filter(|other| other.name != name);
        others.map(|other| other.stalls).sum()
    })
}

/// Lets other threads run between two operations, which does not count as a preemption.
#[track_caller]
pub fn yield_now() {
    let location = Location::caller();
    with(|it| {
        it.on_progress();
        it.strategy.on_point(it.running, location);
    });
    suspend(Yield::Before);
}

/// Blocks until `is_ready` returns `true`. The condition must not yield.
#[track_caller]
pub fn wait_until(is_ready: impl FnMut() -> bool) {
    wait_with_timeout(None, is_ready);
}

/// Blocks for `duration`. All other threads are blocked or finished before the clock advances.
#[track_caller]
pub fn sleep(duration: Duration) {
    wait_with_timeout(Some(now() + duration), || false);
}

#[track_caller]
pub(crate) fn wait_with_timeout(timeout: Option<Duration>, mut is_ready: impl FnMut() -> bool) {
    yield_now();
    with(|it| it.threads[it.running].timeout = timeout);
    while !is_ready() && timeout.is_none_or(|timeout| now() < timeout) {
        on_yield(Yield::Blocked, Location::caller());
    }
    with(|it| it.threads[it.running].timeout = None);
    yield_now();
}

pub(crate) fn on_yield(state: Yield, location: &'static Location<'static>) {
    if with(|it| it.should_suspend(state, location)) {
        suspend(state);
    }
}

fn with<T>(action: impl FnOnce(&mut Scheduler) -> T) -> T {
    SCHEDULER.with_borrow_mut(|it| action(it.as_mut().expect("a simulation is running")))
}

fn report_panics_as_failures() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            SCHEDULER.with(|it| match it.try_borrow_mut().as_deref_mut() {
                Ok(Some(scheduler)) => scheduler.fail("Panic", panic.to_string()),
                _ => print(panic),
            });
        }));
    });
}

impl Scheduler {
    fn new(plan: Plan) -> Self {
        Self {
            strategy: Strategy::new(Random(mix(mix(!plan.seed) ^ plan.schedule))),
            plan,
            threads: Vec::new(),
            running: 0,
            last: 0,
            preemption: None,
            runnable: Vec::new(),
            now: Duration::ZERO,
            outcome: Outcome::default(),
        }
    }

    fn allows(&self, factor: &Factor) -> bool {
        let allowed = self.plan.allowed.as_ref();
        allowed.is_none_or(|allowed| allowed.contains(factor))
    }

    fn should_suspend(&mut self, state: Yield, location: &'static Location<'static>) -> bool {
        self.threads[self.running].location = location;
        if state == Yield::Blocked {
            return true;
        }
        self.on_progress();
        let factor = Factor::Preemption(state, self.threads[self.running].name, location);
        let is_alone = self.threads.len() == 1;
        if (is_alone || !self.allows(&factor)) && self.outcome.steps <= STEPS_MAX {
            return false;
        }
        self.preemption = Some(factor);
        let stalls = self.strategy.on_point(self.running, location);
        self.threads[self.running].stalls += u64::from(stalls);
        true
    }

    /// Records that the running thread did more than retry a condition.
    fn on_progress(&mut self) {
        let (outcome, preemption) = (&mut self.outcome, self.preemption.take());
        outcome.steps += 1;
        if std::mem::replace(&mut self.last, self.running) != self.running {
            outcome.trace_hash = mix(outcome.trace_hash ^ outcome.steps) ^ self.running as u64;
            outcome.factors.extend(preemption);
        }
    }

    /// Selects the next thread. Returns `None` if the run is over.
    fn next(&mut self) -> Option<Coroutine> {
        if self.outcome.steps > STEPS_MAX {
            let evidence = format!("the threads are still running after {STEPS_MAX} steps");
            self.fail("Livelock", evidence);
        }
        while self.outcome.failure.is_none() {
            let steps = self.outcome.steps;
            let threads = self.threads.iter().enumerate();
            let runnable =
                threads.filter(|(_, it)| it.coroutine.is_some() && it.blocked_at != Some(steps));
            self.runnable.clear();
            self.runnable.extend(runnable.map(|(number, _)| number));
            if !self.runnable.is_empty() {
                self.running = self.strategy.choose(&self.runnable, self.last);
                return self.threads[self.running].coroutine.take();
            }
            let Some(timeout) = self.threads.iter().filter_map(|it| it.timeout).min() else {
                self.check_for_deadlock();
                break;
            };
            self.now = timeout;
            self.outcome.steps = steps + 1;
        }
        None
    }

    /// Records that the running thread has yielded, or has finished if `suspended` is `None`.
    fn on_suspended(&mut self, suspended: Option<(Yield, Coroutine)>) {
        let is_blocked = matches!(suspended, Some((Yield::Blocked, _)));
        if suspended.is_none() || is_blocked && self.threads[self.running].blocked_at.is_none() {
            self.on_progress();
        }
        let thread = &mut self.threads[self.running];
        thread.blocked_at = is_blocked.then_some(self.outcome.steps);
        thread.coroutine = suspended.map(|(_, coroutine)| coroutine);
    }

    fn check_for_deadlock(&mut self) {
        let blocked = self.threads.iter().filter(|it| it.coroutine.is_some());
        let waits = blocked.map(|it| format!("\nthe {} thread waits at {}", it.name, it.location));
        let waits: String = waits.collect();
        if !waits.is_empty() {
            self.fail("Deadlock", format!("no thread can run{waits}"));
        }
    }

    fn fail(&mut self, anomaly: &'static str, evidence: String) {
        self.outcome.failure.get_or_insert(Failure {
            anomaly,
            evidence,
            thread: self.threads[self.running].name,
        });
    }
}
