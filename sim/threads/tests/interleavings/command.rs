//! Tests of the command, on the real store and queues.

use std::process::Command;

/// Runs the command, and returns its exit code and its output.
fn run(arguments: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-sim-threads"));
    let output = command.args(arguments.split(' ')).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code().expect("the command exits"), text)
}

/// Searches for `race`, and returns the report. The reported command must reproduce the failure,
/// and the same seed must pass without the race.
fn find(race: &str) -> String {
    let (code, report) = run(&format!(
        "--seeds 0..5000 --fail-fast --no-shrink --inject {race}"
    ));
    assert_eq!(code, 1, "{report}");
    let (failure, rest) = report
        .split_once("Reproduce:     cargo sim-threads ")
        .unwrap();
    let arguments = rest.lines().next().unwrap();
    let (code, again) = run(&format!("{arguments} --no-shrink"));
    assert!(code == 1 && again.starts_with(failure), "{report}{again}");
    let (seed, _) = arguments.split_once(" --inject").unwrap();
    assert_eq!(run(seed).0, 0, "{report}");
    report
}

#[test]
fn revision_published_before_its_data_is_found() {
    find("EarlyPublish");
}

#[test]
fn lock_released_too_early_is_found() {
    find("EarlyUnlock");
}

#[test]
fn stale_chunk_after_eviction_is_found() {
    find("StaleRewrite");
}

#[test]
fn lost_wakeup_is_found() {
    let report = find("LostWakeup");
    assert!(
        report.starts_with("Anomaly:       Lost wakeup\n"),
        "{report}"
    );
}

#[test]
fn report_names_the_line_at_which_the_race_occurs() {
    let (_, report) = run("--fail-fast --shrink-limit 1h --inject EarlyUnlock");
    let race = "the consensus thread is preempted before core/src/store/mvcc/store.rs:";
    assert!(report.contains(race), "{report}");
}

#[test]
fn one_seed_gives_one_trace() {
    let first = run("--seeds 0..40");
    assert!(first.1.starts_with("PASSED: 40 seeds"), "{first:?}");
    assert_eq!(run("--seeds 0..40"), first);
    let trace_hash = |output: &str| output.split_once("trace hash ").unwrap().1.to_owned();
    assert_ne!(trace_hash(&run("--seeds 1..41").1), trace_hash(&first.1));
}

#[test]
fn invalid_arguments_are_rejected() {
    for arguments in ["--seeds 5..5", "--time-limit 5", "--inject Unknown"] {
        assert_eq!(run(arguments).0, 2, "{arguments}");
    }
}
