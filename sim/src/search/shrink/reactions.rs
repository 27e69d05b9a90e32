//! Variants for a rare failure, which needs its faults at exactly the right moments.
//!
//! Any change shifts those moments, so no fault with a fixed time can be removed. These variants
//! replace the whole plan with a few of its faults, and let events trigger them instead.

use super::{Failing, leaps};
use crate::case::options::{Case, normalize, without_faults};
use crate::case::plan::{Extent, FOREVER_NS, Fault, Target, Trigger, fault_names};
use crate::case::points::reached;
use crate::engine::run::run_at_most;
use crate::runtime::random::{Purpose, Stream};

/// An event that occurs more often than this in the failing run is unlikely to be its cause.
const OCCURRENCES_MAX: u64 = 5;
/// Every run has this event, so it can trigger the faults that lead to the rarer ones.
const ELECTION: &str = "leader.elected";

/// Returns the rare coverage points that the last tenth of the failing run reaches.
pub(super) fn precursors(failing: &Failing) -> Vec<&'static str> {
    let [early, all] = [failing.events * 9 / 10, failing.events + 1]
        .map(|events| run_at_most(failing.case.clone(), false, events).counts);
    let points = reached(&early).zip(reached(&all));
    let late = points.filter(|(early, all)| early.1 < all.1 && all.1 <= OCCURRENCES_MAX);
    late.map(|((name, _), _)| name).chain([ELECTION]).collect()
}

/// Returns the faults of the plan in the order of their start, without its settings.
pub(super) fn faults(case: &Case) -> Vec<Fault> {
    let mut faults = case.options.plan.clone();
    faults.retain(|fault| fault_names().any(|it| it == fault.action.name()));
    faults.sort_by_key(|it| it.from.latest_ns());
    faults
}

/// Returns variant `number`, in which the last fault follows one of the `precursors`, and another
/// fault prepares for it. `failing` must have a fault.
pub(super) fn variant(failing: &Failing, precursors: &[&'static str], number: u64) -> Case {
    let stream = &mut Stream::new(number, Purpose::Plan, 51);
    let mut case = leaps::variant(failing, number, 0).0.with_seed(number);
    let (options, faults) = (&mut case.options, faults(&failing.case));
    options.plan = without_faults(&options.plan, |it| !options.plan[it].action.is_setting());
    let last = (&faults[faults.len() - 1], *stream.pick(precursors));
    let events = [ELECTION, ELECTION, *stream.pick(precursors)];
    let other = (stream.pick(&faults), *stream.pick(&events));
    let election_ns = options.election().as_nanos() as u64;
    for (fault, event) in [other, last] {
        for occurrence in 1..=stream.between(2, OCCURRENCES_MAX) {
            options.plan.push(Fault {
                // This selects the member on which the event occurs.
                target: Target::Any,
                extent: Extent::Target,
                hits_clients: false,
                from: Trigger::after(event, occurrence, FOREVER_NS),
                until: Trigger::At(stream.between(election_ns / 2, 3 * election_ns)),
                ..fault.clone()
            });
        }
    }
    normalize(options);
    case
}
