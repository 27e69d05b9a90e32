//! Checks that every file in `scenarios/` parses, describes its purpose and passes one seed. The
//! coverage requirements in a scenario's `[expect]` table take many seeds to meet, so they are
//! checked by `quorate-sim run scenarios/` and not here.

use std::path::Path;

use quorate_sim::case::plan::{ALTERED, KINDS};
use quorate_sim::engine::run::{catch_panics, run_scenario};
use quorate_sim::scenario::{self, Scenario};

fn all() -> Vec<Scenario> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let found = scenario::find(&directory.display().to_string());
    found.unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn every_scenario_has_a_description_and_expectations() {
    let all = all();
    for scenario in &all {
        let name = &scenario.name;
        assert!(
            scenario.about.len() > 120,
            "the description of {name} is too short: {}",
            scenario.about
        );
        assert!(
            !scenario.expectations.pass.is_empty(),
            "{name} lists no property in `pass`"
        );
        assert!(
            !scenario.expectations.sometimes.is_empty(),
            "{name} lists no coverage point in `sometimes`"
        );
    }
    for kind in KINDS.iter().chain([&ALTERED]) {
        let covers_kind = |scenario: &Scenario| {
            let is_mixture = scenario.name == "everything";
            scenario.expectations.faults.contains(kind) && !is_mixture
        };
        assert!(
            all.iter().any(covers_kind),
            "no dedicated scenario injects {kind}"
        );
    }
}

#[test]
fn every_scenario_passes_one_seed() {
    catch_panics();
    let all = all();
    let check = |index| assert_one_seed_passes(&all[index as usize]);
    quorate_sim::search::parallel::parallel_map(2, all.len() as u64, check);
}

#[test]
fn transfers_at_round_times_move_the_leadership() {
    let scenario = all().into_iter().find(|it| it.name == "late-proposals");
    let report = run_scenario(&scenario.unwrap(), 0, false);
    let changes = report.counts.get("leader changed");
    assert!(changes > Some(&10), "20 transfers, {changes:?} changes");
}

fn assert_one_seed_passes(scenario: &Scenario) {
    let seed = scenario.seed.unwrap_or(0);
    let report = run_scenario(scenario, seed, false);
    if let Some(failure) = report.failure {
        let file = format!("scenarios/{}.toml", scenario.name);
        panic!("{failure}\ncargo run --release -p quorate-sim -- repro {seed} {file}");
    }
}

#[test]
fn scenarios_still_need_their_exemptions() {
    for (name, exemption) in [
        ("slow-reader-outlasts-the-faults", "a slow client reads"),
        (
            "stalled-leader-without-a-log-cache",
            "more than the log cache",
        ),
    ] {
        let path = format!("scenarios/{name}.toml");
        let (code, text, _) = crate::simulator(&["run", &path, "--verbose"]);
        assert!(code == Some(0) && text.contains(exemption), "{text}");
    }
}
