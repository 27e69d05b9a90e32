//! Whether what is said about a failure is true: each bug is known, with the faults that it needs and the moment at which
//! it changed what happened.

use std::time::{Duration, Instant};

use quorate_core::museum::{BugInfo, inject, with_trigger_limit};

use super::required_faults::match_requirements;
use super::{BugTarget, Detection, written};
use crate::cause::{Cause, needs};
use crate::shrink::{Failing, Shrinker, run_case};

/// What was found out about a run that fails because of a bug, and what is true.
#[derive(Debug)]
pub struct Diagnosis {
    /// Its faults and events before it was made small.
    pub before: (usize, u64),
    /// The smallest run that fails so.
    pub small: Failing,
    /// What is said about it.
    pub cause: Cause,
    /// The event at which the bug did what the failure comes from.
    pub struck: Option<u64>,
    /// Events of the case that was written for the bug, if one was.
    pub written: Option<u64>,
    /// How long it took to make it small, to find the needed faults, and to find all the rest.
    pub took: [Duration; 3],
}

impl BugTarget {
    /// Makes a run small, with so many events at most, and finds out why it fails, with the bug planted on this thread. `None`
    /// if it does not fail again.
    pub fn diagnose(&self, detection: &Detection, events_max: u64) -> Option<Diagnosis> {
        self.with_bug(|| self.diagnose_injected(detection, events_max))
    }

    /// Does something with the bug planted on this thread.
    pub fn with_bug<T>(&self, run: impl FnOnce() -> T) -> T {
        inject(Some(self.exhibit.bug));
        let result = run();
        inject(None);
        result
    }

    fn diagnose_injected(&self, detection: &Detection, events_max: u64) -> Option<Diagnosis> {
        let report = self.run(detection.seed);
        let failing = Failing::find(self.case(detection.seed), &report.failure?)?;
        let before = (failing.case.options.plan.len(), failing.events);
        let start = Instant::now();
        let mut shrinker = Shrinker {
            run: &run_case,
            jobs: 1,
            events_max,
            is_stopped: &|| false,
            tell: &mut |_| {},
        };
        let small = shrinker.shrink(failing);
        let shrink_time = start.elapsed();
        let start = Instant::now();
        let faults = needs(&small, 1);
        let fault_analysis_time = start.elapsed();
        let start = Instant::now();
        let cause = Cause::with_faults(&small, faults, 1);
        Some(Diagnosis {
            before,
            struck: trigger_event(&small),
            written: written::events(self.exhibit),
            small,
            cause,
            took: [shrink_time, fault_analysis_time, start.elapsed()],
        })
    }
}

/// The event at which the present bug did what this run fails from: it fails if the bug stops after that, and not if it
/// stops before.
fn trigger_event(failing: &Failing) -> Option<u64> {
    let fails = |triggers_max: usize| {
        let (trial, triggers) =
            with_trigger_limit(triggers_max, || run_case(&failing.case, u64::MAX));
        let failure = trial
            .failure
            .filter(|it| it.is_equivalent(&failing.failure));
        (failure.is_some(), triggers)
    };
    let (_, all) = fails(usize::MAX);
    // Whatever it does later is too late.
    let (mut passing, mut failing_limit) = (0, all.len());
    while passing + 1 < failing_limit {
        let middle = passing + (failing_limit - passing) / 2;
        match fails(middle).0 {
            true => failing_limit = middle,
            false => passing = middle,
        }
    }
    all.get(failing_limit.checked_sub(1)?)
        .map(|event| event + 1)
}

impl Diagnosis {
    /// How many times fewer events there are.
    pub fn ratio(&self) -> f64 {
        self.before.1 as f64 / self.small.events.max(1) as f64
    }

    /// Whether these are the faults that the bug needs.
    pub fn has_expected_faults(&self, bug_info: &BugInfo) -> bool {
        let (property, occasion) = (&self.small.failure.checker, self.cause.origin.occasion);
        match_requirements(&self.cause.needed(), bug_info.bug, property, occasion)
    }

    /// The event at which the run is said to have gone wrong.
    pub fn reported_event(&self) -> u64 {
        self.cause.origin.event
    }

    /// How many events lie between that and what the bug did.
    pub fn distance(&self) -> Option<u64> {
        Some(self.reported_event().abs_diff(self.struck?))
    }
}
