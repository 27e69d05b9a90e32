//! Tests of the backup, recovery and repair simulations, and through them of the production code.

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_sim::case::options::Suite;
use quorate_sim::engine::run::{SeedReport, run_at_most};

/// Enough seeds to reach the rarest required event.
const REPAIR_SEEDS: u64 = 200;

fn run(suite: Suite, seed: u64) -> SeedReport {
    run_at_most(suite.sample(seed), false, u64::MAX)
}

/// Runs `seeds`, which must pass, and returns the names of the events that occurred.
fn run_passing(suite: Suite, seeds: Range<u64>) -> BTreeSet<&'static str> {
    let counts = seeds.flat_map(|seed| {
        let report = run(suite, seed);
        assert_eq!(report.failure, None, "{} --seed {seed}", suite.name());
        report.counts.into_keys()
    });
    counts.collect()
}

#[test]
fn backup_seeds_pass_and_reach_every_script_and_alarm() {
    let events = run_passing(Suite::Backup, 0..39);
    let scripts = events.iter().filter(|it| it.starts_with("script: "));
    assert_eq!(scripts.count(), 26, "{events:?}");
    for event in [
        "promise: kept",
        "restores to a time",
        "losses repaired",
        "notice: conflict",
        "notice: unrelated history",
        "notice: gap in the WAL",
        "notice: objects expired",
        "restore-backup",
    ] {
        assert!(events.contains(event), "{event} is not in {events:?}");
    }
}

#[test]
fn recover_seeds_pass_and_reach_every_decision() {
    let events = run_passing(Suite::Recover, 0..20);
    for reason in [
        "address reused",
        "quorum intact",
        "leader",
        "status unknown",
        "newer log",
        "unreachable",
    ] {
        assert!(events.contains(&*format!("refused: {reason}")), "{reason}");
    }
    assert!(events.contains("proceeds"));
}

#[test]
fn repair_seeds_pass_and_reach_every_fault_and_step() {
    let events = run_passing(Suite::Repair, 0..REPAIR_SEEDS);
    for event in [
        "wipe-disk",
        "delete-file",
        "truncate-file",
        "volume mounted again",
        "second-process",
        "retire",
        "damage found while running",
        "damaged value repaired",
        "diverges while running",
        "learns that it has lost state",
        "cannot start from damaged data",
        "loses power during a rejoin",
        "resumes from a journal",
        "waits for another rejoin",
        "is not at its peer URLs",
        "finds no quorum",
        "gives up",
        "keeps old files",
        "second cluster stopped",
        "cluster repaired itself",
    ] {
        assert!(events.contains(event), "{event} is not in {events:?}");
    }
}

#[test]
fn a_seed_always_gives_the_same_trace() {
    for suite in [Suite::Backup, Suite::Recover, Suite::Repair] {
        let [first, again, other] = [0, 0, 1].map(|seed| run(suite, seed).hash);
        assert_eq!(first, again);
        assert_ne!(first, other);
    }
}

#[test]
fn the_debugger_sees_the_faults_and_uploads_of_a_backup_script() {
    let (_, record) = quorate_sim::runtime::record::record(|| run(Suite::Backup, 1));
    let events: Vec<_> = (0..record.events.len())
        .map(|it| record.describe(it))
        .collect();
    for text in [
        "backup: script: deposed leader",
        "fault starts: network partition",
    ] {
        assert!(events.iter().any(|it| it.contains(text)), "{text}");
    }
}
