//! Tests the shrinker against fake runs whose result depends only on their options.

use super::*;
use crate::case::load::{Group, Work};
use crate::case::options::Options;
use crate::case::plan::{Action, Extent, Fault, Target, Trigger};
use crate::runtime::budget;
use crate::scenario;

/// Returns a case that fails under `fake_run`. The case adds three faults to the random options of
/// `seed`. The failure needs two of them, a crash and a leadership transfer. It does not need the
/// third, a connection reset.
fn failing(seed: u64) -> Failing {
    let mut options = Options::sample(seed);
    options.members = 5;
    let is_needed = |fault: &Fault| matches!(fault.action, Action::Crash | Action::Transfer);
    options.plan.retain(|fault| !is_needed(fault));
    for (index, action) in (0..).zip([Action::Crash, Action::Transfer, Action::Reset]) {
        options.plan.push(Fault {
            id: format!("added-{index}"),
            action,
            target: Target::Leader,
            extent: Extent::Target,
            hits_clients: false,
            from: Trigger::At(100_000_000 * (index + 1)),
            until: Trigger::At(50_000_000),
        });
    }
    normalize(&mut options);
    let case = Case::new(seed, options);
    let trial = fake_run(&case, u64::MAX);
    Failing::new(case, trial).unwrap()
}

/// A fake simulator run. It fails if the case has all of the following: a crash followed by a
/// leadership transfer, at least two clients, and at least three members. Each fault, client and
/// member adds to the event count.
fn fake_run(case: &Case, events_max: u64) -> Trial {
    let options = &case.options;
    let position = |kind: &Action| options.plan.iter().position(|fault| fault.action == *kind);
    let in_order = position(&Action::Crash) < position(&Action::Transfer)
        && position(&Action::Crash).is_some();
    let clients: u64 = options.load.groups.iter().map(|group| group.clients).sum();
    let events = 100 * options.plan.len() as u64 + 10 * clients + options.members;
    let fails = in_order && clients >= 2 && options.members >= 3 && events <= events_max;
    Trial {
        events,
        simulated_ns: options.safety_ns,
        failure: fails.then(|| Failure::new("artificial", format!("case {} fails", case.seed))),
    }
}

type Run<'a> = &'a (dyn Fn(&Case, u64) -> Trial + Sync);

fn shrink(run: Run<'_>, jobs: usize, events_max: u64, failing: Failing) -> Failing {
    let mut shrinker = Shrinker {
        run,
        jobs,
        events_max,
        is_stopped: &|| false,
        tell: &mut |_| {},
    };
    shrinker.shrink(failing)
}

#[test]
fn shrinking_keeps_only_what_the_failure_requires() {
    for seed in 0..10 {
        let minimized = shrink(&fake_run, 1, u64::MAX, failing(seed));
        let options = &minimized.case.options;
        let kinds: Vec<_> = options.plan.iter().map(|fault| &fault.action).collect();
        assert_eq!(kinds, [&Action::Crash, &Action::Transfer], "seed {seed}");
        assert_eq!(options.members, 3);
        let clients = options.load.groups.iter().map(|group| group.clients);
        assert_eq!(clients.sum::<u64>(), 2, "{:?}", options.load.groups);
        assert_eq!(minimized.case.chance.names().count(), 0);
        assert_eq!(options.network.loss_ppm, 0);
    }
}

#[test]
fn result_is_independent_of_thread_count() {
    let text = |jobs| {
        let minimized = shrink(&fake_run, jobs, u64::MAX, failing(3));
        write("x", "", &minimized.case)
    };
    assert_eq!(text(1), text(4));
}

/// Shrinks a fixed failing case, simulating at most `events_max` events, and returns the resulting
/// scenario file. Busy-loops for `spins` iterations per event, to imitate a slow machine.
fn shrink_within(events_max: u64, spins: u64, jobs: usize) -> String {
    let run = |case: &Case, events_max: u64| {
        let trial = fake_run(case, events_max);
        let spun =
            (0..trial.events * spins).fold(case.seed, |sum, it| std::hint::black_box(sum ^ it));
        std::hint::black_box(spun);
        budget::on_run(trial.events);
        trial
    };
    write("x", "", &shrink(&run, jobs, events_max, failing(3)).case)
}

#[test]
fn result_under_a_budget_is_independent_of_machine_speed() {
    let before = budget::spent();
    let unlimited = shrink_within(u64::MAX, 0, 1);
    let all = budget::spent() - before;
    for part in 1..4 {
        let events_max = all >> (14 - 4 * part);
        let fast = shrink_within(events_max, 0, 1);
        assert_eq!(shrink_within(events_max, 50, 1), fast, "slower machine");
        assert_eq!(shrink_within(events_max, 50, 4), fast, "on four threads");
        if part == 1 {
            assert_ne!(fast, unlimited, "the budget must cut the search short");
        }
    }
}

#[test]
fn candidates_with_a_different_failure_are_rejected() {
    let run = |case: &Case, events_max| {
        let mut trial = fake_run(case, events_max);
        if case.options.plan.len() < 3
            && let Some(failure) = &mut trial.failure
        {
            failure.message = "something else happens".to_owned();
        }
        trial
    };
    let minimized = shrink(&run, 1, u64::MAX, failing(1));
    assert_eq!(minimized.case.options.plan.len(), 3);
}

#[test]
fn removing_a_fault_rewrites_targets_that_refer_to_it() {
    let fault = |target| Fault {
        id: String::new(),
        action: Action::Crash,
        target,
        extent: Extent::Target,
        hits_clients: false,
        from: Trigger::At(1),
        until: Trigger::At(1),
    };
    let plan = [
        fault(Target::Leader),
        fault(Target::SameAs(0)),
        fault(Target::SameAs(1)),
        fault(Target::NotSameAs(1)),
    ];
    let targets = |removed: usize| -> Vec<_> {
        let kept = without_faults(&plan, |index| index == removed);
        kept.into_iter().map(|fault| fault.target).collect()
    };
    assert_eq!(
        targets(0),
        [Target::Leader, Target::SameAs(0), Target::NotSameAs(0)]
    );
    assert_eq!(targets(1), [Target::Leader, Target::SameAs(0), Target::Any]);
}

#[test]
fn storage_thresholds_shrink_to_trigger_sooner() {
    let mut options = scenario::plain();
    options.load.groups = vec![Group::of(Work::Put)];
    let run = |case: &Case, events_max: u64| {
        let options = &case.options;
        // This fake run fails once a WAL segment is full, so its event count is proportional to the
        // number of puts that fill a segment. Smaller segments and larger values therefore shorten
        // the run.
        let values = options.load.groups.iter().map(|it| it.value_bytes_max);
        let events = 10 * options.storage.segment_bytes / values.sum::<u64>().max(1);
        let failure = (events <= events_max).then(|| Failure::new("artificial", String::new()));
        Trial {
            events,
            simulated_ns: 1,
            failure,
        }
    };
    let case = Case::new(1, options);
    let trial = run(&case, u64::MAX);
    let before = trial.events;
    let minimized = shrink(&run, 1, u64::MAX, Failing::new(case, trial).unwrap());
    assert!(
        minimized.events * 100 < before,
        "{} of {before}",
        minimized.events
    );
}

#[test]
fn every_random_variant_can_be_written_as_a_scenario() {
    for seed in 0..100 {
        let mut current = Failing {
            case: Case::sample(seed),
            ..failing(0)
        };
        for step in 0..5 {
            current.case = leaps::variant(&current, seed * 5 + step, 10_000).0;
            let text = write("x", "", &current.case);
            let read = scenario::Scenario::parse("x.toml", &text)
                .unwrap_or_else(|it| panic!("{it}\n{text}"));
            assert_eq!(write("x", "", &read.sample(current.case.seed)), text);
        }
    }
}

#[test]
fn a_failure_that_survives_no_change_shrinks_once_events_trigger_its_faults() {
    let mut rare = failing(1);
    let plan = &mut rare.case.options.plan;
    *plan = vec![plan[plan.len() - 1].clone(); 17];
    let run = |case: &Case, _| {
        let reacts = |it: &Fault| matches!(it.from, Trigger::Event { .. });
        let fails = case.options.plan.iter().any(reacts);
        Trial {
            events: 1,
            simulated_ns: 1,
            failure: fails.then(|| rare.failure.clone()),
        }
    };
    let minimized = shrink(&run, 1, u64::MAX, rare.clone());
    assert_eq!(minimized.case.options.plan.len(), 1);
}
