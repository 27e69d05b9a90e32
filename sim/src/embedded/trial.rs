//! The run of a test that a check makes on this thread: what may happen in it, and what has.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::resume_unwind;

use super::case::Case;
use crate::budget;
use crate::decisions::with_random_sources;
use crate::run::{Panic, with_panic_capture};

/// Numbers of faults are apart by this much from one cluster of a test to the next.
const FAULT_IDS_PER_CLUSTER: u64 = 100_000;

thread_local! {
    static TRIAL: RefCell<Option<Trial>> = const { RefCell::new(None) };
}

/// What a run ends with that has more events than it may have.
pub(super) struct EventLimitExceeded;

struct Trial {
    case: Case,
    events_max: u64,
    clusters: u64,
    stats: TrialStats,
}

/// What there was in a run that could be left out of another one.
#[derive(Clone, Debug, Default)]
pub(super) struct TrialStats {
    /// The drawn faults, in words.
    pub(super) faults: BTreeMap<u64, String>,
    /// The numbers that the test drew, each with the least that it could have been.
    pub(super) parameters: BTreeMap<String, (u64, u64)>,
    pub(super) events: u64,
    /// The time of the last cluster.
    pub(super) now_ns: u64,
}

/// Runs a test with what a case says. It is given up after so many events.
pub(super) fn run(
    case: &Case,
    events_max: u64,
    is_quiet: bool,
    test: impl FnOnce(),
) -> (Result<(), Panic>, TrialStats) {
    let before = TRIAL.replace(Some(Trial {
        case: case.clone(),
        events_max,
        clusters: 0,
        stats: TrialStats::default(),
    }));
    let result = with_random_sources(case.random_sources, || with_panic_capture(is_quiet, test));
    let trial = TRIAL.replace(before).expect("the trial that was put there");
    budget::on_run(trial.stats.events);
    (result, trial.stats)
}

/// Whether a check makes the present run.
pub(super) fn is_active() -> bool {
    TRIAL.with_borrow(Option::is_some)
}

/// A cluster begins: the number of its first fault.
pub(super) fn on_cluster() -> u64 {
    TRIAL.with_borrow_mut(|trial| {
        trial.as_mut().map_or(1, |trial| {
            trial.clusters += 1;
            (trial.clusters - 1) * FAULT_IDS_PER_CLUSTER + 1
        })
    })
}

/// Something happens in a cluster.
pub(super) fn on_event(now_ns: u64) {
    let is_exceeded = TRIAL.with_borrow_mut(|trial| {
        trial.as_mut().is_some_and(|trial| {
            trial.stats.events += 1;
            trial.stats.now_ns = now_ns;
            trial.stats.events > trial.events_max
        })
    });
    if is_exceeded {
        // Not a panic that anybody should read of.
        resume_unwind(Box::new(EventLimitExceeded));
    }
}

/// Whether a drawn fault may strike.
pub(super) fn allows(fault: u64) -> bool {
    TRIAL.with_borrow(|trial| {
        let faults = trial.as_ref().and_then(|trial| trial.case.faults.as_ref());
        faults.is_none_or(|faults| faults.contains(&fault))
    })
}

/// A drawn fault strikes.
pub(super) fn on_fault(number: u64, description: String) {
    TRIAL.with_borrow_mut(|trial| {
        if let Some(trial) = trial {
            trial.stats.faults.insert(number, description);
        }
    });
}

/// The test draws a number between these, which the seed says is `value`.
pub(super) fn on_draw(name: &str, (min, max): (u64, u64), value: u64) -> u64 {
    TRIAL.with_borrow_mut(|trial| {
        let Some(trial) = trial else { return value };
        let overridden = trial.case.parameters.get(name);
        let value = overridden.map_or(value, |it| (*it).clamp(min, max));
        let entry = (value, min);
        trial.stats.parameters.insert(name.to_owned(), entry);
        value
    })
}
