//! Runs a scenario through the API that the regression tests from `shrink` use.

use std::collections::BTreeMap;

use quorate_sim::engine::check::Facts;
use quorate_sim::engine::run::run_scenario;
use quorate_sim::scenario::{ObservedCoverage, Scenario};

#[test]
fn scenario_parses_and_passes() {
    let text = "# A leader that crashes under load.\n\
        format = 1\nname = \"crash\"\n\
        [cluster]\nmembers = 3\n[time]\nsafety = \"5s\"\n\
        [[load]]\nkind = \"put\"\nclients = 4\nrate = 50\n\
        [[fault]]\ndo = \"crash\"\nnode = \"leader\"\nfrom = \"2s\"\nrestart_after = \"500ms\"\n\
        [expect]\npass = [\"raft.*\"]\nsometimes = [\"member.restarted\"]\n";
    let scenario = Scenario::parse("crash.toml", text).unwrap();
    assert_eq!(
        (scenario.name.as_str(), scenario.sample(0).options.members),
        ("crash", 3)
    );
    let (mut facts, mut counts) = (Facts::new(), BTreeMap::new());
    for seed in 0..2 {
        let report = run_scenario(&scenario, seed, false);
        assert!(report.failure.is_none(), "{:?}", report.failure);
        facts.add(&report.facts);
        for (kind, count) in report.counts {
            *counts.entry(kind).or_insert(0) += count;
        }
    }
    let coverage = ObservedCoverage {
        facts: &facts.iter().collect(),
        counts: &counts,
    };
    assert_eq!(scenario.expectations.unmet(&coverage), [""; 0]);
    let error = Scenario::parse("x.toml", "format = 2\n").unwrap_err();
    assert!(error.to_string().starts_with("x.toml:1:"), "{error}");
}

#[test]
fn forwarded_renewal_may_time_out_early_behind_a_slow_revocation() {
    let text = "format = 1\n\
        cluster = { members = 3, tick = '1s', election_ticks = 5 }\n\
        network = { delay = '500ms' }\n\
        time = { safety = '2m' }\n\
        load = [{ kind = 'mixed', clients = 6, leases = 0.9, ttl = '8s', rate = 6 }]\n";
    let scenario = Scenario::parse("slow-revocations.toml", text).unwrap();
    let timeouts = (0..12).filter_map(|seed| {
        let mut report = run_scenario(&scenario, seed, false);
        assert!(report.failure.is_none(), "{:?}", report.failure);
        report
            .counts
            .remove("exempt: early timeout of a forwarded renewal")
    });
    assert!(timeouts.sum::<u64>() > 0);
}
