//! Thread-local state of a trial. A trial is one run of a user's test against a simulated cluster,
//! started by `embedded::check`.
//!
//! To minimize a failure, the shrinker reruns the test with some faults disabled or with smaller
//! test parameters. A trial applies those overrides, and records which faults and parameters the
//! run actually used.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::resume_unwind;

use quorate_sim_search::Minimized;

use super::case::Case;
use crate::engine::check::{Checked, Violation};
use crate::engine::run::{ASSERTED, Failure, with_panic_capture};
use crate::engine::world::World;
use crate::runtime::budget;
use crate::runtime::decisions::with_random_sources;
use crate::runtime::trace::TraceHash;

/// The number of fault IDs reserved for each simulated cluster. A fault ID identifies one injected
/// fault, and must stay unique when a test creates several clusters.
const FAULT_IDS_PER_CLUSTER: u64 = 100_000;

thread_local! {
    static TRIAL: RefCell<Option<Trial>> = const { RefCell::new(None) };
}

/// Panic payload that aborts a run once it exceeds its event limit.
struct EventLimitExceeded;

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
    pub(super) trace_hash: Option<TraceHash>,
    /// The property that the cluster itself violated, if any.
    pub(super) violation: Option<Violation>,
}

/// A failing run of a test.
#[derive(Clone, Debug)]
pub(super) struct FailingRun {
    pub(super) case: Case,
    pub(super) stats: TrialStats,
    pub(super) failure: Failure,
    /// The IDs of the faults that this run needs, if they were analyzed.
    pub(super) faults: Option<Minimized<u64>>,
}

pub(super) type Payload = Box<dyn Any + Send>;

impl FailingRun {
    /// Describes a run that ended in a panic with `message`.
    pub(super) fn new(case: Case, mut stats: TrialStats, message: String) -> Self {
        let violation = stats.violation.take();
        Self {
            case,
            stats,
            failure: violation.map_or_else(|| Failure::new(ASSERTED, message), Failure::from),
            faults: None,
        }
    }
}

/// Runs `test` and catches any panic. `case` can override the random choices of the simulation,
/// such as which faults are injected. Returns `None` if the test passes, or is aborted after
/// `events_max` simulation events.
pub(super) fn run(
    case: &Case,
    events_max: u64,
    is_quiet: bool,
    test: impl FnOnce(),
) -> Option<(FailingRun, Payload)> {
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
    let mut panic = result
        .err()
        .filter(|it| !it.payload.is::<EventLimitExceeded>())?;
    // The message is empty if another panic hook has replaced the simulator's.
    if panic.message.is_empty() {
        let owned = panic.payload.downcast_ref().map(String::as_str);
        panic.message += owned
            .or(panic.payload.downcast_ref().copied())
            .unwrap_or_default();
    }
    Some((
        FailingRun::new(trial.case, trial.stats, panic.message),
        panic.payload,
    ))
}

/// Fails the test if the cluster has violated one of its own properties.
pub(super) fn check<T>(result: Checked<T>) -> T {
    result.unwrap_or_else(|violation| {
        with_trial(|trial| trial.stats.violation = Some(violation.clone()));
        panic!("this is a bug in Quorate or its simulator, not in your test: {violation}")
    })
}

fn with_trial<T>(work: impl FnOnce(&mut Trial) -> T) -> Option<T> {
    TRIAL.with_borrow_mut(|trial| trial.as_mut().map(work))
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
pub(super) fn on_event(world: &World) {
    let is_exceeded = with_trial(|trial| {
        trial.stats.events += 1;
        trial.stats.now_ns = world.now_ns();
        trial.stats.trace_hash = Some(world.hash_so_far());
        trial.stats.events > trial.events_max
    });
    if is_exceeded == Some(true) {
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
    with_trial(|trial| trial.stats.faults.insert(number, description));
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
