//! The regression tests that `quorate-sim shrink` and `embedded::check` write for a failure.

use quorate_sim::embedded;
use quorate_sim::run::run_scenario;
use quorate_sim::scenario::Scenario;

const SCENARIO: &str = r#"format = 1
name = "watcher-pauses-past-the-faults"
base = "plain"
seed = 2152
chance = []

[cluster]
members = 1
tick = "1s"
election_ticks = 2

[time]
safety = "2200ms"

[[load]]
kind = "watch"
pause = "310s"
"#;

#[test]
fn scenario() {
    let scenario = Scenario::parse("watcher-pauses-past-the-faults.toml", SCENARIO).expect("a valid scenario");
    let report = run_scenario(&scenario, 2152, false);
    assert_eq!(report.failure.map(|failure| failure.to_string()), None);
}

#[test]
fn case() {
    embedded::check_case("put", "7,faults=1+2,plain=network+disks,workers=2", |cluster| {
        assert_eq!(cluster.draw("workers", 1..=3), 2);
    });
}
