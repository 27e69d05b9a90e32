//! The passes of the shrinker, which minimizes a failing test case. Each pass proposes simpler
//! variants of the case, starting with the variant that simplifies the most.

use std::time::Duration;

use quorate_core::policy::Policies;
use quorate_sim_search::chunks;

use super::Failing;
use super::knobs::Knob;
use crate::case::load::{Group, Target as ClientTarget, Work};
use crate::case::options::{Case, Options, normalize, without_faults};
use crate::case::plan::{Action, Direction, Shape, Target, Trigger};
use crate::runtime::decisions::{RandomSources, SOURCES};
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

macro_rules! resets {
    ($($($($path:ident).+)&+),+) => {
        &[$(|options, defaults| { $(options.$($path).+ = defaults.$($path).+;)+ }),+]
    };
}

/// The settings that `&` joins depend on each other, and are reset together.
pub(super) const RESETS: &[ResetSetting] = resets! {
    quota_room_bytes, comparisons.at_start, comparisons.everything, comparisons.compactions,
    final_power_loss, core_first, pre_vote, clocks, network.loss_ppm, network.repeat_ppm,
    network.overtake_ppm, network.hold, network.bandwidth, network.queue_max, network.delay_ns,
    disk.stall_ppm, disk.torn_ppm, disk.write_ns, disk.sync_ns, restart_ns, storage.turn_ns,
    storage.prepares_segments, storage.segment_bytes, storage.append_bytes_max,
    storage.log_bytes_in_memory_max, storage.checkpoint_bytes_min, load.watch_response_bytes_max,
    tick & election_ticks & request_timeout
};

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
