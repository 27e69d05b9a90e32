//! Measures the accuracy of the simulator's root-cause analysis. The analysis is run on a failure
//! that an injected bug caused, because the correct result is then known. That result consists of
//! the faults that the bug requires, and the event at which the bug triggered.

use std::time::{Duration, Instant};

use quorate_core::bugs::{Bug, set_injected, with_trigger_limit};

use super::required_faults::match_requirements;
use super::{BugTarget, Detection, written};
use crate::search::cause::{Attribution, Cause, needs};
use crate::search::shrink::{Failing, Shrinker, run_case};

/// The cause analysis of a failure that an injected bug produced. It also records when the bug
/// really triggered, so that the analysis can be verified.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    /// The size of the run before it was minimized: (number of faults, number of events).
    pub before: (usize, u64),
    /// The minimized run.
    pub small: Failing,
    /// The cause that the analysis reports for the minimized run.
    pub cause: Cause,
    /// The number of the simulation event at which the injected bug actually caused the failure, if
    /// known. The analysis is accurate if it blames this event.
    pub trigger_event: Option<u64>,
    /// The number of events in a run of the small scenario that was written to expose this bug, or
    /// `None` if the bug has no such scenario. The length of the automatically minimized run is
    /// compared with this number.
    pub written: Option<u64>,
    /// The wall-clock durations of three phases: minimizing the run, finding the faults that the
    /// failure requires, and the rest of the analysis.
    pub took: [Duration; 3],
}

impl BugTarget {
    /// Shrinks a failing run and analyzes the cause of the failure. The bug is injected on the
    /// current thread during both steps. Shrinking has a budget of `events_max` simulated events.
    /// Returns `None` if the failure cannot be reproduced.
    pub fn analyze(&self, detection: &Detection, events_max: u64) -> Option<Diagnosis> {
        self.with_bug(|| self.diagnose_injected(detection, events_max))
    }

    /// Attributes a failing run twice: as it is, and after shrinking it with a budget of
    /// `events_max` simulated events. Returns `None` if the failure cannot be reproduced.
    pub fn attribute(&self, detection: &Detection, events_max: u64) -> Option<[Attribution; 2]> {
        self.with_bug(|| {
            let case = self.sample(detection.seed);
            let original = Attribution::find(&case)?;
            let failing = Failing::find(case, &self.run(detection.seed).failure?)?;
            let minimized = Attribution::find(&shrink(failing, events_max).case)?;
            Some([original, minimized])
        })
    }

    /// Calls `run` with the bug injected on the current thread.
    pub fn with_bug<T>(&self, run: impl FnOnce() -> T) -> T {
        set_injected(self.bug, true);
        let result = run();
        set_injected(self.bug, false);
        result
    }

    fn diagnose_injected(&self, detection: &Detection, events_max: u64) -> Option<Diagnosis> {
        let report = self.run(detection.seed);
        let failing = Failing::find(self.sample(detection.seed), &report.failure?)?;
        let before = (failing.case.options.plan.len(), failing.events);
        let start = Instant::now();
        let small = shrink(failing, events_max);
        let shrink_time = start.elapsed();
        let start = Instant::now();
        let faults = needs(&small, 1);
        let fault_analysis_time = start.elapsed();
        let start = Instant::now();
        let cause = Cause::with_faults(&small, faults, 1);
        Some(Diagnosis {
            before,
            trigger_event: trigger_event(&small),
            written: written::events(self.bug),
            small,
            cause,
            took: [shrink_time, fault_analysis_time, start.elapsed()],
        })
    }
}

/// Shrinks on the current thread only, because the bug is not injected on other threads.
fn shrink(failing: Failing, events_max: u64) -> Failing {
    let mut shrinker = Shrinker {
        run: &run_case,
        jobs: 1,
        events_max,
        is_stopped: &|| false,
        tell: &mut |_| {},
    };
    shrinker.shrink(failing)
}

/// Returns the number of the simulation event at which the injected bug caused the failure.
///
/// The buggy code can run many times, mostly without harm. Each execution is called a trigger. This
/// function reruns the test case, and disables the bug after N triggers. A binary search finds the
/// smallest N for which the run still fails. The Nth trigger is the cause.
fn trigger_event(failing: &Failing) -> Option<u64> {
    let fails = |triggers_max: usize| {
        let run = || run_case(&failing.case, u64::MAX);
        let (trial, triggers) = with_trigger_limit(triggers_max, run);
        (trial.fails_like(&failing.failure), triggers)
    };
    let (_, trigger_events) = fails(usize::MAX);
    // Use binary search to find how many times the injected bug must trigger before the run fails.
    // Invariant: the run passes if the bug is allowed to trigger `passing_limit` times, and fails
    // if it is allowed to trigger `failing_limit` times.
    let (mut passing_limit, mut failing_limit) = (0, trigger_events.len());
    while passing_limit + 1 < failing_limit {
        let middle = passing_limit + (failing_limit - passing_limit) / 2;
        match fails(middle).0 {
            true => failing_limit = middle,
            false => passing_limit = middle,
        }
    }
    trigger_events
        .get(failing_limit.checked_sub(1)?)
        .map(|event| event + 1)
}

impl Diagnosis {
    /// Returns the factor by which shrinking reduced the number of events.
    pub fn ratio(&self) -> f64 {
        self.before.1 as f64 / self.small.events.max(1) as f64
    }

    /// Returns whether the root-cause analysis blamed the correct faults. They must be exactly the
    /// faults that the injected bug is known to require.
    pub fn has_expected_faults(&self, bug: Bug) -> bool {
        let (property, step_kind) = (&self.small.failure.checker, self.cause.origin.occasion);
        let suspects = self
            .cause
            .faults
            .iter()
            .filter(|it| it.need != crate::search::cause::Need::NotNeeded);
        let kinds: Vec<_> = suspects.map(|it| it.kind).collect();
        match_requirements(&kinds, bug, property, step_kind)
    }

    /// Returns the event that the analysis reports as the origin of the failure.
    pub fn reported_event(&self) -> u64 {
        self.cause.origin.event
    }

    /// Returns the distance, in events, between the reported origin of the failure and the event at
    /// which the injected bug actually triggered. Returns `None` if the triggering event is
    /// unknown.
    pub fn distance(&self) -> Option<u64> {
        Some(self.reported_event().abs_diff(self.trigger_event?))
    }
}
