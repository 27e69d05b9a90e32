//! The passes of the shrinker, which minimizes a failing test case. Each pass proposes simpler
//! variants of the case, starting with the variant that simplifies the most.

use std::time::Duration;

use quorate_core::policy::Policies;
use quorate_sim_search::chunks;

use super::knobs::Knob;
use super::{Failing, speedups};
use crate::case::load::{Group, SessionWork, Target as ClientTarget, Work};
use crate::case::options::{Case, Options};
use crate::case::plan::{Action, Direction, Fault, Shape, Subject, Target, Trigger};
use crate::runtime::decisions::{RandomSources, SOURCES};
use crate::scenario::plain;

/// The lower bound for `Options::safety_ns`. That option sets how long a run's workload and fault
/// injection last.
pub(super) const SAFETY_NS_MIN: u64 = 100_000_000;

/// A shrinking pass: a function that returns simpler variants (candidates) of the current failing
/// case.
pub(super) type Pass = fn(&Failing) -> Vec<Case>;

/// All shrinking passes, in order of execution. Cheap passes that greatly simplify the failing test
/// case come first.
pub(super) const PASSES: &[Pass] = &[
    fewer_faults,
    default_settings,
    fewer_policies,
    fewer_groups,
    speedups::fill_storage_sooner,
    speedups::extend_workload,
    speedups::scale_times_down,
    speedups::shift_faults_earlier,
    fewer_members,
    fewer_random_sources,
    simpler_work,
    simpler_faults,
    speedups::merge_clients_and_ticks,
    smaller_numbers,
];

/// Normalizes `options` so that a scenario file can express them: drops faults that cannot occur,
/// and resets unused settings.
pub fn normalize(options: &mut Options) {
    options.crash_point = None;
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
        let is_late = matches!(fault.from, Trigger::At(at_ns) if at_ns >= safety_ns);
        fits && !is_late
    };
    let keeps: Vec<_> = options.plan.iter().map(is_valid).collect();
    options.plan = without_faults(&options.plan, |index| !keeps[index]);
    for fault in &mut options.plan {
        if fault.action.spec().targets_all {
            fault.target = Target::Any;
        }
        if fault.action.is_setting() {
            fault.from = Trigger::At(0);
        }
        if !fault.action.spec().duration.is_configurable() {
            fault.until = Trigger::At(0);
        } else if fault.until == Trigger::At(0) {
            fault.until = Trigger::At(1);
        }
        if matches!(fault.target, Target::Member(number) if number > members) {
            fault.target = Target::Any;
        }
    }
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

/// Returns a copy of the failing test case with `change` applied to its options. The options are
/// then normalized, which drops faults that cannot occur and resets unused settings. Returns `None`
/// if the resulting case equals the original.
pub(super) fn candidate(failing: &Failing, change: impl FnOnce(&mut Options)) -> Option<Case> {
    let mut case = failing.case.clone();
    change(&mut case.options);
    normalize(&mut case.options);
    (case != failing.case).then_some(case)
}

fn fewer_faults(failing: &Failing) -> Vec<Case> {
    let plan = &failing.case.options.plan;
    let without = |is_removed: &dyn Fn(usize) -> bool| {
        candidate(failing, |options| {
            options.plan = without_faults(&options.plan, is_removed);
        })
    };
    let end_ns = failing.simulated_ns;
    // A fault that starts after the failure cannot have contributed to it.
    let is_late = |index: usize| matches!(plan[index].from, Trigger::At(at_ns) if at_ns > end_ns);
    let all = without(&|_| true);
    let chunks = chunks(plan.len()).into_iter().skip(1);
    let chunks = chunks.filter_map(|chunk| without(&|index| chunk.contains(&index)));
    all.into_iter()
        .chain(without(&is_late))
        .chain(chunks)
        .collect()
}

/// Returns test cases that the caller runs with many seeds, to find a shorter run that reproduces a
/// rare failure. The cases are:
///
/// - The failing case, unchanged.
/// - The failing case without any faults.
/// - For each kind of fault in the failing case, a variant that keeps only the faults of that kind.
///
/// All of them keep the settings, such as `--auto-rejoin`, without which many faults do nothing.
pub(super) fn aggressive_candidates(failing: &Failing) -> Vec<Case> {
    let plan = &failing.case.options.plan;
    let faults = plan.iter().filter(|it| !it.action.is_setting());
    let mut kinds: Vec<_> = faults.map(|it| it.action.name()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let only = kinds.into_iter().filter_map(|kind| {
        candidate(failing, |options| {
            let is_other = |it: &Fault| !it.action.is_setting() && it.action.name() != kind;
            options.plan = without_faults(plan, |index| is_other(&plan[index]));
        })
    });
    let none = candidate(failing, |options| {
        options.plan.retain(|it| it.action.is_setting())
    });
    let all = [failing.case.clone()].into_iter();
    all.chain(none).chain(only).collect()
}

/// Returns a copy of the failing case that keeps the workload but has no faults. The copy also uses
/// the default clock, network and disk settings.
pub(super) fn fault_free(failing: &Failing) -> Option<Case> {
    let defaults = plain();
    candidate(failing, |options| {
        options.plan.clear();
        options.final_power_loss = defaults.final_power_loss;
        options.core_first = defaults.core_first;
        options.clocks = defaults.clocks;
        options.network = defaults.network;
        options.disk = defaults.disk;
    })
}

/// A function `(options, defaults)` that resets one setting in `options` to its value in
/// `defaults`.
type ResetSetting = fn(&mut Options, &Options);

const RESETS: &[ResetSetting] = &[
    |options, defaults| options.quota_room_bytes = defaults.quota_room_bytes,
    |options, defaults| options.comparisons.at_start = defaults.comparisons.at_start,
    |options, defaults| options.comparisons.everything = defaults.comparisons.everything,
    |options, defaults| options.comparisons.compactions = defaults.comparisons.compactions,
    |options, defaults| options.final_power_loss = defaults.final_power_loss,
    |options, defaults| options.core_first = defaults.core_first,
    |options, defaults| options.pre_vote = defaults.pre_vote,
    |options, defaults| options.clocks = defaults.clocks,
    |options, defaults| options.network.loss_ppm = defaults.network.loss_ppm,
    |options, defaults| options.network.repeat_ppm = defaults.network.repeat_ppm,
    |options, defaults| options.network.overtake_ppm = defaults.network.overtake_ppm,
    |options, defaults| options.network.hold = defaults.network.hold,
    |options, defaults| options.network.bandwidth = defaults.network.bandwidth,
    |options, defaults| options.network.queue_max = defaults.network.queue_max,
    |options, defaults| options.network.delay_ns = defaults.network.delay_ns,
    |options, defaults| options.disk.stall_ppm = defaults.disk.stall_ppm,
    |options, defaults| options.disk.torn_ppm = defaults.disk.torn_ppm,
    |options, defaults| options.disk.write_ns = defaults.disk.write_ns,
    |options, defaults| options.disk.sync_ns = defaults.disk.sync_ns,
    |options, defaults| options.restart_ns = defaults.restart_ns,
    |options, defaults| options.storage.turn_ns = defaults.storage.turn_ns,
    |options, defaults| options.storage.prepares_segments = defaults.storage.prepares_segments,
    |options, defaults| options.storage.segment_bytes = defaults.storage.segment_bytes,
    |options, defaults| options.storage.append_bytes_max = defaults.storage.append_bytes_max,
    |options, defaults| {
        options.storage.log_bytes_in_memory_max = defaults.storage.log_bytes_in_memory_max;
    },
    |options, defaults| {
        options.storage.checkpoint_bytes_min = defaults.storage.checkpoint_bytes_min
    },
    |options, defaults| {
        options.load.watch_response_bytes_max = defaults.load.watch_response_bytes_max
    },
    |options, defaults| {
        options.tick = defaults.tick;
        options.election_ticks = defaults.election_ticks;
        options.request_timeout = defaults.request_timeout;
    },
];

fn default_settings(failing: &Failing) -> Vec<Case> {
    let defaults = plain();
    let chunks = chunks(RESETS.len()).into_iter().filter_map(|chunk| {
        candidate(failing, |options| {
            for set in &RESETS[chunk] {
                set(options, &defaults);
            }
        })
    });
    chunks.collect()
}

fn fewer_policies(failing: &Failing) -> Vec<Case> {
    let disablers: [fn(&mut Policies); 3] = [
        |it| it.promote_learners_after = Duration::ZERO,
        |it| it.replace_members_after = Duration::ZERO,
        |it| it.leave_slow_disk_after = Duration::ZERO,
    ];
    let cases = disablers.map(|disable| {
        let mut case = failing.case.clone();
        disable(&mut case.policies);
        case
    });
    cases.into_iter().filter(|it| *it != failing.case).collect()
}

fn fewer_random_sources(failing: &Failing) -> Vec<Case> {
    let before = failing.case.chance;
    let chunks = chunks(SOURCES.len()).into_iter().filter_map(|chunk| {
        let names = SOURCES[chunk].iter().map(|(name, _)| *name);
        let sources = names.fold(before, RandomSources::without);
        (sources != before).then(|| Case {
            chance: sources,
            ..failing.case.clone()
        })
    });
    chunks.collect()
}

fn fewer_groups(failing: &Failing) -> Vec<Case> {
    let count = failing.case.options.load.groups.len();
    // The workload consists of groups of identical clients. First try each group on its own. Then
    // try removing consecutive groups from the list.
    let alone = (0..count).filter_map(|group| {
        candidate(failing, |options| {
            options.load.groups = vec![options.load.groups[group].clone()];
        })
    });
    let chunks = chunks(count).into_iter().skip(1).filter_map(|chunk| {
        candidate(failing, |options| {
            options.load.groups.drain(chunk);
        })
    });
    alone.chain(chunks).collect()
}

fn fewer_members(failing: &Failing) -> Vec<Case> {
    let members = failing.case.options.members;
    let fewer =
        (1..members).filter_map(|fewer| candidate(failing, |options| options.members = fewer));
    fewer.collect()
}

/// Proposes variants of the failing case with simpler clients. Each variant makes one change to one
/// group of clients:
///
/// - Use a single kind of operation instead of a mix.
/// - Reset some settings to their defaults.
/// - Send requests to any member instead of a specific member.
fn simpler_work(failing: &Failing) -> Vec<Case> {
    let mut simpler = Vec::new();
    for (index, group) in failing.case.options.load.groups.iter().enumerate() {
        let is_mixture = matches!(group.work, Work::Mixed { .. } | Work::Txn | Work::Register);
        let get = Work::Get { is_local: false };
        let kinds = [Work::Put, get, Work::Delete, Work::Txn].into_iter();
        for work in kinds.filter(|it| is_mixture && *it != group.work) {
            simpler.extend(candidate(failing, |options| {
                options.load.groups[index].work = work;
            }));
        }
        simpler.extend(candidate(failing, |options| {
            let group = &mut options.load.groups[index];
            let default = Work::named(group.work.name()).map(Group::of);
            group.work = default.expect("every kind of work has a name").work;
        }));
        simpler.extend(candidate(failing, |options| {
            options.load.groups[index].target = ClientTarget::Any;
        }));
        simpler.extend(candidate(failing, |options| {
            let group = &mut options.load.groups[index];
            let default = Group::of(group.work.clone());
            (group.keys, group.value_bytes_max) = (default.keys, default.value_bytes_max);
        }));
    }
    simpler
}

/// Returns the less disruptive kinds of fault to try in place of `kind`.
fn milder_faults(kind: &Action) -> Vec<Action> {
    match kind {
        Action::PowerLossAll => vec![Action::Crash, Action::PowerLoss],
        Action::PowerLoss | Action::RollingRestart | Action::Fuse(_) => vec![Action::Crash],
        Action::Suspend => vec![Action::Pause],
        Action::Partition(Shape::Isolate, Direction::Both) => vec![],
        Action::Flap(..) | Action::Partition(..) => {
            vec![Action::Partition(Shape::Isolate, Direction::Both)]
        }
        _ => vec![],
    }
}

fn simpler_faults(failing: &Failing) -> Vec<Case> {
    let options = &failing.case.options;
    let mut simpler = Vec::new();
    for (index, fault) in options.plan.iter().enumerate() {
        for kind in milder_faults(&fault.action) {
            simpler.extend(candidate(failing, |options| {
                options.plan[index].action = kind;
            }));
        }
        if let Trigger::Event {
            point,
            occurrence: 2..,
            at_most_ns,
        } = fault.from
        {
            let first = Trigger::after(point.name, 1, at_most_ns);
            simpler.extend(candidate(failing, |options| {
                options.plan[index].from = first
            }));
        }
        if fault.target != Target::Any {
            simpler.extend(candidate(failing, |options| {
                options.plan[index].target = Target::Any;
            }));
        }
    }
    simpler
}

fn smaller_numbers(failing: &Failing) -> Vec<Case> {
    let options = &failing.case.options;
    let mut smaller = Vec::new();
    for knob in Knob::all(options) {
        let Some(current) = knob.get(options) else {
            continue;
        };
        for number in knob.candidates(current) {
            smaller.extend(candidate(failing, |options| knob.set(options, number)));
        }
    }
    smaller
}
