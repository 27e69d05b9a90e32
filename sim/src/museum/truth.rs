//! Whether what is said about a failure is true: each bug is known, with the faults that it needs and the moment at which
//! it changed what happened.

use std::time::{Duration, Instant};

use quorate_core::museum::{Exhibit, plant, with_strikes};

use super::needs::are_needed;
use super::{Catch, Hunt, written};
use crate::cause::{Cause, needs};
use crate::shrink::{Failing, Shrinker, run_case};

/// What was found out about a run that fails because of a bug, and what is true.
#[derive(Debug)]
pub struct Explained {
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

impl Hunt {
    /// Makes a run small, with so many events at most, and finds out why it fails, with the bug planted on this thread. `None`
    /// if it does not fail again.
    pub fn explain(&self, catch: &Catch, events_max: u64) -> Option<Explained> {
        self.with_bug(|| self.explain_planted(catch, events_max))
    }

    /// Does something with the bug planted on this thread.
    pub fn with_bug<T>(&self, run: impl FnOnce() -> T) -> T {
        plant(Some(self.exhibit.bug));
        let result = run();
        plant(None);
        result
    }

    fn explain_planted(&self, catch: &Catch, events_max: u64) -> Option<Explained> {
        let report = self.run(catch.seed);
        let failing = Failing::find(self.case(catch.seed), &report.failure?)?;
        let before = (failing.case.options.plan.len(), failing.events);
        let begun = Instant::now();
        let mut shrinker = Shrinker {
            run: &run_case,
            jobs: 1,
            events_max,
            is_stopped: &|| false,
            tell: &mut |_| {},
        };
        let small = shrinker.shrink(failing);
        let shrunk = begun.elapsed();
        let begun = Instant::now();
        let faults = needs(&small, 1);
        let asked = begun.elapsed();
        let begun = Instant::now();
        let cause = Cause::with_faults(&small, faults, 1);
        Some(Explained {
            before,
            struck: struck(&small),
            written: written::events(self.exhibit),
            small,
            cause,
            took: [shrunk, asked, begun.elapsed()],
        })
    }
}

/// The event at which the present bug did what this run fails from: it fails if the bug stops after that, and not if it
/// stops before.
fn struck(failing: &Failing) -> Option<u64> {
    let fails = |strikes_max: usize| {
        let (trial, struck) = with_strikes(strikes_max, || run_case(&failing.case, u64::MAX));
        let failure = trial.failure.filter(|it| it.is_like(&failing.failure));
        (failure.is_some(), struck)
    };
    let (_, all) = fails(usize::MAX);
    // Whatever it does later is too late.
    let (mut holds, mut breaks) = (0, all.len());
    while holds + 1 < breaks {
        let middle = holds + (breaks - holds) / 2;
        match fails(middle).0 {
            true => breaks = middle,
            false => holds = middle,
        }
    }
    all.get(breaks.checked_sub(1)?).map(|event| event + 1)
}

impl Explained {
    /// How many times fewer events there are.
    pub fn ratio(&self) -> f64 {
        self.before.1 as f64 / self.small.events.max(1) as f64
    }

    /// Whether these are the faults that the bug needs.
    pub fn is_right(&self, exhibit: &Exhibit) -> bool {
        let (property, occasion) = (&self.small.failure.checker, self.cause.origin.occasion);
        are_needed(&self.cause.needed(), exhibit.bug, property, occasion)
    }

    /// The event at which the run is said to have gone wrong.
    pub fn named(&self) -> u64 {
        self.cause.origin.event
    }

    /// How many events lie between that and what the bug did.
    pub fn distance(&self) -> Option<u64> {
        Some(self.named().abs_diff(self.struck?))
    }
}
