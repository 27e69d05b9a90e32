//! The passes of the shrinker, which minimizes a failing test case. Each pass proposes simpler
//! variants of the case, starting with the variant that simplifies the most.

use std::ops::Range;
use std::time::Duration;

use quorate_core::decisions::policy::Policies;
use quorate_sim_search::chunks;

use super::Failing;
use super::knobs::Knob;
use crate::case::load::{Group, Target as ClientTarget, Work};
use crate::case::options::{Case, Options, normalize, without_faults};
use crate::case::plan::{Action, Direction, Shape, Target, Trigger};
use crate::runtime::decisions::SOURCES;
use crate::scenario::plain;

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
    fewer_members,
    fewer_random_sources,
    simpler_work,
    simpler_faults,
    smaller_numbers,
];

/// Returns a copy of the failing test case with `change` applied to its options. The options are
/// then normalized, which drops faults that cannot occur and resets unused settings. Returns `None`
/// if the resulting case equals the original.
pub(super) fn candidate(failing: &Failing, change: impl FnOnce(&mut Options)) -> Option<Case> {
    let mut case = failing.case.clone();
    change(&mut case.options);
    normalize(&mut case.options);
    (case != failing.case).then_some(case)
}

/// Proposes to remove all faults, then those that start after the failure, then ever shorter ranges
/// of the plan.
fn fewer_faults(failing: &Failing) -> Vec<Case> {
    let plan = &failing.case.options.plan;
    let mut simpler = Vec::new();
    simpler.extend(remove_faults(failing, |_| true));

    // A fault that starts after the failure cannot have contributed to it.
    let end_ns = failing.simulated_ns;
    let is_late = |index: usize| matches!(plan[index].from, Trigger::At(at_ns) if at_ns > end_ns);
    simpler.extend(remove_faults(failing, is_late));

    for chunk in partial_chunks(plan.len()) {
        simpler.extend(remove_faults(failing, |index| chunk.contains(&index)));
    }
    simpler
}

/// Returns the candidate that lacks the faults whose index in the plan satisfies `is_removed`.
fn remove_faults(failing: &Failing, is_removed: impl Fn(usize) -> bool) -> Option<Case> {
    candidate(failing, |options| {
        options.plan = without_faults(&options.plan, is_removed);
    })
}

/// Returns the ranges of [`chunks`] except for the first, which covers all `count` items.
fn partial_chunks(count: usize) -> impl Iterator<Item = Range<usize>> {
    chunks(count).into_iter().skip(1)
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

/// The settings that the shrinker tries to reset. Neighbors in this list are tried together.
pub(super) const RESETS: &[ResetSetting] = &[
    |it, defaults| it.quota_room_bytes = defaults.quota_room_bytes,
    |it, defaults| it.comparisons.at_start = defaults.comparisons.at_start,
    |it, defaults| it.comparisons.everything = defaults.comparisons.everything,
    |it, defaults| it.comparisons.compactions = defaults.comparisons.compactions,
    |it, defaults| it.final_power_loss = defaults.final_power_loss,
    |it, defaults| it.core_first = defaults.core_first,
    |it, defaults| it.pre_vote = defaults.pre_vote,
    |it, defaults| it.clocks = defaults.clocks,
    |it, defaults| it.network.loss_ppm = defaults.network.loss_ppm,
    |it, defaults| it.network.repeat_ppm = defaults.network.repeat_ppm,
    |it, defaults| it.network.overtake_ppm = defaults.network.overtake_ppm,
    |it, defaults| it.network.hold = defaults.network.hold,
    |it, defaults| it.network.bandwidth = defaults.network.bandwidth,
    |it, defaults| it.network.queue_max = defaults.network.queue_max,
    |it, defaults| it.network.delay_ns = defaults.network.delay_ns,
    |it, defaults| it.disk.stall_ppm = defaults.disk.stall_ppm,
    |it, defaults| it.disk.torn_ppm = defaults.disk.torn_ppm,
    |it, defaults| it.disk.write_ns = defaults.disk.write_ns,
    |it, defaults| it.disk.sync_ns = defaults.disk.sync_ns,
    |it, defaults| it.restart_ns = defaults.restart_ns,
    |it, defaults| it.storage.turn_ns = defaults.storage.turn_ns,
    |it, defaults| it.storage.prepares_segments = defaults.storage.prepares_segments,
    |it, defaults| it.storage.segment_bytes = defaults.storage.segment_bytes,
    |it, defaults| it.storage.append_bytes_max = defaults.storage.append_bytes_max,
    |it, defaults| it.storage.log_bytes_in_memory_max = defaults.storage.log_bytes_in_memory_max,
    |it, defaults| it.storage.checkpoint_bytes_min = defaults.storage.checkpoint_bytes_min,
    |it, defaults| it.load.watch_response_bytes_max = defaults.load.watch_response_bytes_max,
    // These settings depend on each other.
    |it, defaults| {
        it.tick = defaults.tick;
        it.election_ticks = defaults.election_ticks;
        it.request_timeout = defaults.request_timeout;
    },
];

/// Proposes to reset all settings, then ever shorter ranges of [`RESETS`].
fn default_settings(failing: &Failing) -> Vec<Case> {
    let defaults = plain();
    let mut simpler = Vec::new();
    for chunk in chunks(RESETS.len()) {
        simpler.extend(candidate(failing, |options| {
            for reset in &RESETS[chunk] {
                reset(options, &defaults);
            }
        }));
    }
    simpler
}

/// Proposes to disable one automatic policy at a time. A threshold of zero disables a policy.
fn fewer_policies(failing: &Failing) -> Vec<Case> {
    let disablers: [fn(&mut Policies); 3] = [
        |it| it.promote_learners_after = Duration::ZERO,
        |it| it.replace_members_after = Duration::ZERO,
        |it| it.leave_slow_disk_after = Duration::ZERO,
    ];
    let mut simpler = Vec::new();
    for disable in disablers {
        let mut case = failing.case.clone();
        disable(&mut case.policies);
        if case != failing.case {
            simpler.push(case);
        }
    }
    simpler
}

/// Proposes to disable all sources of randomness, then ever shorter ranges of [`SOURCES`].
fn fewer_random_sources(failing: &Failing) -> Vec<Case> {
    let mut simpler = Vec::new();
    for chunk in chunks(SOURCES.len()) {
        let mut sources = failing.case.chance;
        for (name, _) in &SOURCES[chunk] {
            sources = sources.without(name);
        }
        if sources != failing.case.chance {
            simpler.push(Case {
                chance: sources,
                ..failing.case.clone()
            });
        }
    }
    simpler
}

/// Proposes a smaller workload, which consists of groups of identical clients: first each group on
/// its own, then the list without ever shorter ranges of groups.
fn fewer_groups(failing: &Failing) -> Vec<Case> {
    let groups = &failing.case.options.load.groups;
    let mut simpler = Vec::new();
    for group in groups {
        simpler.extend(candidate(failing, |options| {
            options.load.groups = vec![group.clone()];
        }));
    }
    for chunk in partial_chunks(groups.len()) {
        simpler.extend(candidate(failing, |options| {
            options.load.groups.drain(chunk);
        }));
    }
    simpler
}

/// Proposes every smaller cluster, starting with a single member.
fn fewer_members(failing: &Failing) -> Vec<Case> {
    let mut simpler = Vec::new();
    for members in 1..failing.case.options.members {
        simpler.extend(candidate(failing, |options| options.members = members));
    }
    simpler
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
        for work in simpler_operations(&group.work) {
            simpler.extend(change_group(failing, index, |group| group.work = work));
        }
        simpler.extend(change_group(failing, index, reset_work_parameters));
        simpler.extend(change_group(failing, index, |group| {
            group.target = ClientTarget::Any;
        }));
        simpler.extend(change_group(failing, index, reset_data_size));
    }
    simpler
}

/// Returns the candidate in which `change` is applied to the group of clients at `index`.
fn change_group(failing: &Failing, index: usize, change: impl FnOnce(&mut Group)) -> Option<Case> {
    candidate(failing, |options| change(&mut options.load.groups[index]))
}

/// Returns the single kinds of operation to try in place of `work`, if it mixes several kinds.
fn simpler_operations(work: &Work) -> Vec<Work> {
    let get = Work::Get { is_local: false };
    match work {
        Work::Mixed { .. } | Work::Register => vec![Work::Put, get, Work::Delete, Work::Txn],
        Work::Txn => vec![Work::Put, get, Work::Delete],
        _ => vec![],
    }
}

/// Keeps the group's kind of work, but gives it the default parameters of that kind.
fn reset_work_parameters(group: &mut Group) {
    let work = Work::named(group.work.name()).expect("every kind of work has a name");
    group.work = Group::of(work).work;
}

/// Resets the group's number of keys and its value size.
fn reset_data_size(group: &mut Group) {
    let default = Group::of(group.work.clone());
    group.keys = default.keys;
    group.value_bytes_max = default.value_bytes_max;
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

/// Proposes variants that each make one change to one fault:
///
/// - Use a milder kind of fault.
/// - Start at the first occurrence of its triggering event instead of a later one.
/// - Hit any member instead of a specific member.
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
            occurrence,
            at_most_ns,
        } = fault.from
            && occurrence > 1
        {
            let first = Trigger::after(point.name, 1, at_most_ns);
            simpler.extend(candidate(failing, |options| {
                options.plan[index].from = first;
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

/// Proposes simpler values for one numeric setting ([`Knob`]) at a time.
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
