//! Tests for fault descriptions, for reruns that switch to a new seed midway, and for the
//! comparison of two runs.

use super::*;
use crate::case::plan::Action;
use crate::engine::run::Failure;
use crate::scenario::Scenario;

const SCENARIO: &str = r#"# A member is killed twice.
format = 1
name = "x"
base = "plain"
chance = ["clients"]
[time]
safety = "2s"
[[load]]
kind = "put"
[[fault]]
do = "crash"
node = "m2"
from = "900ms"
restart_after = "100ms"
[[fault]]
do = "transfer"
from = "1500ms"
"#;

fn case() -> Case {
    let scenario = Scenario::parse("x.toml", SCENARIO);
    scenario.unwrap().sample(1)
}

#[test]
fn fault_description_has_kind_target_and_time() {
    let names: Vec<_> = case().options.plan.iter().map(describe).collect();
    let transfer = "leadership transfer targeting a random member at 1.500 s";
    assert_eq!(names, ["crash of m2 at 0.900 s", transfer]);
}

#[test]
fn reseeding_changes_only_later_events() {
    let case = case();
    let traces = |edits: &Edits, fresh| {
        let ((trial, log), record) =
            crate::runtime::record::record(|| branch(&case, edits, fresh, 400));
        let lines = (1..=trial.events).map(|it| difference::line(&record, it));
        (lines.collect::<Vec<_>>(), log.edits)
    };
    let (plain, none) = traces(&Edits::new(), None);
    assert!(none.is_empty());
    let events = 300..u64::MAX;
    let (fresh, edits) = traces(&Edits::new(), Some(Resample { events, salt: 5 }));
    assert_eq!(plain[..300], fresh[..300]);
    assert_ne!(plain, fresh);
    // The run `fresh` switched to a new seed at event 300, and `edits` records the random choices
    // that resulted. A run with the original seed must produce the same events if `edits` overrides
    // its choices.
    assert_eq!(traces(&edits, None).0, fresh);
}

#[test]
fn compare_finds_the_first_diverging_event() {
    let case = case();
    let mut other = case.clone();
    other
        .options
        .plan
        .retain(|fault| fault.action != Action::Crash);
    let failing = Failing {
        events: run_case(&case, u64::MAX).events,
        case,
        failure: Failure::new("artificial", String::new()),
        simulated_ns: 0,
    };
    let nearest = Nearest {
        case: other,
        edits: Edits::new(),
        after: None,
        change: String::new(),
    };
    let difference = compare(&failing, &nearest).unwrap();
    let [before, fails, _] = difference.side_by_side();
    assert!(!before.is_empty());
    assert!(
        fails[0].contains("crash") && fails[0].contains("m2"),
        "{fails:?}"
    );
    let stateless = Difference {
        state: None,
        ..difference
    };
    let (failing_index, passing_index) = stateless.moments();
    assert_eq!(
        stateless.fails.events[failing_index].number,
        stateless.event
    );
    assert!(stateless.passes.events[passing_index].number >= stateless.event);
}
