//! Runs the simulator with 200 seeds. Checks that the runs pass, that they are deterministic, and
//! that together they exercise every correctness property. Also tests the output of
//! `quorate-sim run`.

use std::collections::BTreeMap;

use quorate_sim::case::plan::is_recovery_test;
use quorate_sim::engine::check::{Facts, PROPERTIES};
use quorate_sim::engine::run::{SeedReport, catch_panics, run_seed};
use quorate_sim::search::parallel::parallel_map;

/// Number of seeds to run. It is small because tests use a debug build; use `quorate-sim run` for
/// more.
const SEEDS: u64 = 200;
/// Every seed that is a multiple of this value runs twice, to check determinism.
const DETERMINISM_STEP: u64 = 20;

/// Runs every `step`-th seed, split over two threads. Each run is single-threaded.
fn run(step: u64) -> Vec<SeedReport> {
    parallel_map(2, SEEDS / step, |it| run_seed(it * step, false))
}

#[test]
fn random_seeds_pass_cover_every_property_and_are_deterministic() {
    catch_panics();
    let (mut facts, mut counts) = (Facts::new(), BTreeMap::new());
    let (mut hashes, mut available, mut converged) = (BTreeMap::new(), 0, 0);
    for report in run(1) {
        let seed = report.seed;
        if let Some(failure) = report.failure {
            panic!("seed {seed}: {failure}\ncargo run --release -p quorate-sim -- repro {seed}");
        }
        facts.add(&report.facts);
        let checks =
            |property| u64::from(report.facts.iter().any(|it| it.0 == property && it.1 > 0));
        available += checks("majority.progress");
        converged += checks("converge.images");
        hashes.insert(seed, report.hash);
        for (kind, count) in report.counts {
            *counts.entry(kind).or_insert(0) += count;
        }
    }
    assert!(
        available * 100 >= 65 * SEEDS,
        "{available} seeds check availability"
    );
    assert!(converged * 100 >= 95 * SEEDS, "{converged} seeds converge");
    assert_eq!(facts.iter().count(), PROPERTIES.len());
    for (name, count) in facts.iter() {
        assert!(
            count > 0 || is_recovery_test(name),
            "{name} was never checked"
        );
    }
    for (kind, count) in counts {
        assert!(count > 0 || is_recovery_test(kind), "{kind} never happened");
    }
    for report in run(DETERMINISM_STEP) {
        let seed = report.seed;
        assert_eq!(
            report.hash, hashes[&seed],
            "seed {seed} is not deterministic"
        );
    }
}

fn run_command(arguments: &[&str]) -> (Option<i32>, String) {
    let (code, stdout, _) = crate::simulator(&[&["run"], arguments].concat());
    (code, stdout)
}

/// Writes a short scenario that requires a disk to fill up, but injects no faults, so that the
/// requirement is never met. Returns the file's path.
fn scenario_with_a_coverage_gap(name: &str) -> String {
    let load = "[time]\nsafety = '1s'\n[[load]]\nkind = 'put'\nrate = 1";
    crate::scenario(
        name,
        &format!("{load}\n[expect]\nsometimes = ['disk.full']"),
    )
}

#[test]
fn a_passing_run_prints_a_short_summary_and_tables_only_with_verbose() {
    let (code, summary) = run_command(&["--seeds", "0..2"]);
    assert_eq!(code, Some(0), "{summary}");
    assert!(summary.starts_with("PASSED: 2 seeds"), "{summary}");
    assert!(summary.lines().count() <= 10, "{summary}");

    let (code, verbose) = run_command(&["--seeds", "0..2", "--verbose"]);
    assert_eq!(code, Some(0), "{verbose}");
    for property in PROPERTIES {
        let (property, description) = (property.id(), property.description());
        let row = format!("{property}: {description}");
        assert!(verbose.contains(&row), "{property} in\n{verbose}");
    }
    assert!(verbose.contains("rot (bit rot)"), "{verbose}");
    for row in verbose.lines().filter(|it| it.contains(" %  ")) {
        let mut columns = row.split_whitespace();
        let shares: &[_] = match columns.next() {
            Some("0") => &["0.0"],
            _ => &["50.0", "100.0"],
        };
        assert!(shares.contains(&columns.next().unwrap()), "{row}");
    }
    assert!(verbose.contains(" 50.0 %  ") && verbose.contains("100.0 %  "));
}

#[test]
fn the_summary_counts_only_the_writes_of_the_workload() {
    let (_, summary) = run_command(&[&scenario_with_a_coverage_gap("puts"), "--seeds", "0..3"]);
    let row = summary.lines().find(|it| it.contains("Workload:")).unwrap();
    let counts: Vec<u64> = row.split(' ').filter_map(|it| it.parse().ok()).collect();
    assert!((1..=counts[0]).contains(&counts[1]), "{row}");
}

#[test]
fn the_summary_does_not_grow_with_the_number_of_scenarios() {
    let paths = (0..15).map(|it| scenario_with_a_coverage_gap(&format!("quiet-{it}")));
    let paths: Vec<_> = paths.collect();
    let mut arguments: Vec<_> = paths.iter().map(String::as_str).collect();
    arguments.extend(["--seed", "0"]);
    let (code, summary) = run_command(&arguments);
    assert_eq!(code, Some(0), "{summary}");
    assert!(summary.lines().count() <= 11, "{summary}");
    assert!(summary.contains("15 required cases"), "{summary}");

    arguments.push("--verbose");
    let (_, verbose) = run_command(&arguments);
    let rows = verbose.lines().filter(|it| it.starts_with("quiet-"));
    assert_eq!(rows.count(), 15, "{verbose}");
}

#[test]
fn a_run_that_misses_a_required_case_says_which_without_verbose() {
    let path = scenario_with_a_coverage_gap("uncovered");
    assert_eq!(run_command(&[&path, "--seeds=0..19"]).0, Some(0));
    let (code, text) = run_command(&[&path]);
    assert_eq!(code, Some(1), "{text}");
    let lines: Vec<_> = text.lines().collect();
    assert!(lines[0].starts_with("FAILED"), "{text}");
    assert!(lines[0].contains("never tested"), "{text}");
    assert!(lines[1].contains("uncovered, seeds 0..20"), "{text}");
    assert!(lines[1].contains("disk.full"), "{text}");
    let command = lines.last().unwrap();
    assert!(command.contains(" -- run --seeds 0..20 "), "{text}");
}

#[test]
fn a_guided_run_is_reproduced_by_its_seed_and_branch() {
    let (code, text) = run_command(&["--guided", "--seeds", "0..16", "--json"]);
    assert_eq!(code, Some(0), "{text}");
    let mut runs = text
        .lines()
        .map(|it| serde_json::from_str::<serde_json::Value>(it).unwrap());
    let run = runs.rfind(|it| it["branch"].is_string()).expect(&text);
    let (seed, branch) = (run["seed"].to_string(), run["branch"].as_str().unwrap());
    let (_, text, _) = crate::simulator(&["repro", "--quiet", &seed, "--branch", branch]);
    assert!(text.contains(run["trace_hash"].as_str().unwrap()), "{text}");
}
