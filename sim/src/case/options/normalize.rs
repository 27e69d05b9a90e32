//! Removes the parts of a run's options that cannot take effect.

use super::Options;
use crate::case::load::{SessionWork, Work};
use crate::case::plan::{Action, Extent, Fault, Shape, Subject, Target, Trigger, VOTERS_MAX};

/// The lower bound for `Options::safety_ns`. That option sets how long a run's workload and fault
/// injection last.
pub(crate) const SAFETY_NS_MIN: u64 = 100_000_000;

/// Normalizes `options` so that a scenario file can express them: drops faults that cannot occur,
/// and resets unused settings.
pub fn normalize(options: &mut Options) {
    options.crash_point = None;
    options.members = options.members.max(options.deployment.members_min());
    options.apply_topology();
    options.safety_ns = options.safety_ns.max(SAFETY_NS_MIN);
    for group in &mut options.load.groups {
        if let Work::Lease(session) = &mut group.work {
            session.hold_ns = SessionWork::DEFAULT.hold_ns; // The lease workload ignores this.
        }
    }
    let (members, safety_ns) = (options.members, options.safety_ns);
    let is_valid = |fault: &Fault| {
        let shape = match fault.action {
            Action::Partition(shape, _) | Action::Flap(shape, ..) => shape,
            _ => Shape::Isolate,
        };
        let fits = match shape {
            Shape::Split(size) => 0 < size && size < members,
            Shape::Bridge => members >= 3,
            _ => true,
        };
        let has_members = match &fault.extent {
            Extent::Members(numbers) => numbers.iter().all(|it| *it <= members),
            Extent::Target | Extent::Region | Extent::Link(_) => true,
        };
        let is_late = matches!(fault.from, Trigger::At(at_ns) if at_ns >= safety_ns);
        fits && has_members && !is_late
    };
    let keeps: Vec<_> = options.plan.iter().map(is_valid).collect();
    options.plan = without_faults(&options.plan, |index| !keeps[index]);
    let mut number_max = members;
    for fault in &mut options.plan {
        if fault.action.spec().targets_all {
            fault.target = Target::Any;
        }
        if let Extent::Members(numbers) = &fault.extent {
            fault.target = Target::Member(numbers[0]);
        }
        if let (Extent::Link(regions), Some(topology)) =
            (&fault.extent, &options.deployment.topology)
        {
            fault.target = Target::Member(topology.first_member_in(regions).unwrap_or(1));
        }
        if fault.action.is_setting() {
            fault.from = Trigger::At(0);
        }
        if !fault.action.spec().duration.is_configurable() {
            fault.until = Trigger::At(0);
        } else if fault.until == Trigger::At(0) {
            fault.until = Trigger::At(1);
        }
        if matches!(fault.target, Target::Member(number) if number > number_max) {
            fault.target = Target::Any;
        }
        if fault.action.spec().changes_members {
            number_max = members + VOTERS_MAX;
        }
    }
    options.fit_to_faults();
}

/// Returns the fault schedule `plan` without the faults whose index satisfies `is_removed`.
///
/// A remaining fault B can refer to a removed fault A in two ways:
///
/// - If B's target is "the same member as A", B gets A's own `target` instead.
/// - If B's start or end condition refers to A, B is removed too.
pub fn without_faults(plan: &[Fault], is_removed: impl Fn(usize) -> bool) -> Vec<Fault> {
    let mut kept: Vec<Fault> = Vec::new();
    // Maps each fault's old index to its new index, or to `None` if it was removed.
    let mut indexes: Vec<Option<usize>> = Vec::new();
    for (index, fault) in plan.iter().enumerate() {
        indexes.push((!is_removed(index)).then_some(kept.len()));
        if is_removed(index) {
            continue;
        }
        let mut fault = fault.clone();
        while let Target::SameAs(other) = fault.target {
            if let Some(Some(new_index)) = indexes.get(other) {
                fault.target = Target::SameAs(*new_index);
                break;
            }
            fault.target = plan[other].target.clone();
        }
        if let Target::NotSameAs(other) = fault.target {
            fault.target = indexes[other].map_or(Target::Any, Target::NotSameAs);
        }
        if remap_trigger(&mut fault.from, &indexes) && remap_trigger(&mut fault.until, &indexes) {
            kept.push(fault);
        } else {
            indexes[index] = None;
        }
    }
    kept
}

/// Updates the fault indexes in the condition of `trigger` after faults were removed from the list.
/// `indexes` maps each old index to the new one. Returns `false` if the condition refers to a
/// removed fault.
fn remap_trigger(trigger: &mut Trigger, indexes: &[Option<usize>]) -> bool {
    let Trigger::When { predicate, .. } = trigger else {
        return true;
    };
    let terms = predicate.comparisons.iter_mut();
    let mut terms = terms.flat_map(|it| [&mut it.left, &mut it.right]);
    terms.all(|term| match &mut term.shown {
        Some((Subject::TargetOf(fault), _)) => indexes[*fault].map(|new| *fault = new).is_some(),
        _ => true,
    })
}
