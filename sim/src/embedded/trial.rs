//! Thread-local state of a trial. A trial is one run of a user's test against a simulated cluster,
//! started by `embedded::check`.
//!
//! To minimize a failure, the shrinker reruns the test with some faults disabled or with smaller
//! test parameters. A trial applies those overrides, and records which faults and parameters the
//! run actually used.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::resume_unwind;

use super::case::Case;
use crate::budget;
use crate::decisions::with_random_sources;
use crate::run::{Panic, with_panic_capture};

/// The number of fault IDs reserved for each simulated cluster. A fault ID identifies one injected
/// fault, and must stay unique when a test creates several clusters.
const FAULT_IDS_PER_CLUSTER: u64 = 100_000;

thread_local! {
    static TRIAL: RefCell<Option<Trial>> = const { RefCell::new(None) };
}

/// Panic payload that aborts a run once it exceeds its event limit.
pub(super) struct EventLimitExceeded;

struct Trial {
    case: Case,
    events_max: u64,
    clusters: u64,
    stats: TrialStats,
}

/// The faults, parameters and length of a run. The shrinker, which minimizes a failing run, tries
/// to reduce all three.
#[derive(Clone, Debug, Default)]
pub(super) struct TrialStats {
    /// Descriptions of the injected random faults, by fault ID.
    pub(super) faults: BTreeMap<u64, String>,
    /// The test parameters that `Cluster::draw` chose. Maps each parameter's name to a pair: the
    /// chosen value, and the lowest value that was allowed.
    pub(super) parameters: BTreeMap<String, (u64, u64)>,
    pub(super) events: u64,
    /// Virtual time of the most recent event.
    pub(super) now_ns: u64,
}

/// Runs `test` and catches any panic. `case` can override the random choices of the simulation,
/// such as which faults are injected. The test is aborted after `events_max` simulation events.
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
    let trial = TRIAL
        .replace(before)
        .expect("`TRIAL` stays set while the test runs");
    budget::on_run(trial.stats.events);
    (result, trial.stats)
}

/// Returns whether this thread is running a test under `embedded::check`.
pub(super) fn is_active() -> bool {
    TRIAL.with_borrow(Option::is_some)
}

/// Registers a new simulated cluster with the current test run. Returns the first ID that the
/// cluster can assign to a random fault. Each cluster in the run gets a separate range of fault
/// IDs.
pub(super) fn on_cluster() -> u64 {
    TRIAL.with_borrow_mut(|trial| {
        trial.as_mut().map_or(1, |trial| {
            trial.clusters += 1;
            (trial.clusters - 1) * FAULT_IDS_PER_CLUSTER + 1
        })
    })
}

/// Counts a simulation event. Aborts the run once the count exceeds `events_max`.
pub(super) fn on_event(now_ns: u64) {
    let is_exceeded = TRIAL.with_borrow_mut(|trial| {
        trial.as_mut().is_some_and(|trial| {
            trial.stats.events += 1;
            trial.stats.now_ns = now_ns;
            trial.stats.events > trial.events_max
        })
    });
    if is_exceeded {
        // `resume_unwind` skips the panic hook, so nothing is printed.
        resume_unwind(Box::new(EventLimitExceeded));
    }
}

/// Returns whether this run is allowed to inject the random fault with this ID. Every fault is
/// allowed, unless test case minimization has disabled it.
pub(super) fn allows(fault: u64) -> bool {
    TRIAL.with_borrow(|trial| {
        let faults = trial.as_ref().and_then(|trial| trial.case.faults.as_ref());
        faults.is_none_or(|faults| faults.contains(&fault))
    })
}

/// Records that a random fault was injected.
pub(super) fn on_fault(number: u64, description: String) {
    TRIAL.with_borrow_mut(|trial| {
        if let Some(trial) = trial {
            trial.stats.faults.insert(number, description);
        }
    });
}

/// Returns the value of the test parameter `name`, and records it in the run's statistics. The
/// result is normally `value`, which was derived from the seed. If the current test case overrides
/// the parameter, the result is the override, clamped to `min..=max`.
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
