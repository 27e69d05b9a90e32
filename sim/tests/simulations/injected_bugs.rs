//! Injected bugs are reported as the right anomaly. `quorate-sim injected-bugs` checks only that
//! each one makes a seed fail.
#![cfg(feature = "museum")]

use quorate_core::bugs::{Bug, set_injected};
use quorate_sim::case::options::Suite;
use quorate_sim::embedded::{Cluster, Options};
use quorate_sim::engine::check::source_hints::source_paths;
use quorate_sim::engine::run::run_at_most;

#[test]
fn backup_bugs_are_caught() {
    for (bug, anomaly) in [
        (Bug::DeposedLeader, "Forked backup timeline"),
        (Bug::ForeignRetention, "Backup of another cluster deleted"),
        (Bug::AssumedSnapshot, "Lost backup"),
        (Bug::SupersededTimeline, "Lost backup"),
    ] {
        set_injected(bug, true);
        let run = |seed| run_at_most(Suite::Backup.sample(seed), false, u64::MAX);
        let failure = (0..100).find_map(|seed| run(seed).failure);
        set_injected(bug, false);
        let failure = failure.unwrap_or_else(|| panic!("no seed finds {bug:?}"));
        assert_eq!(failure.anomaly(), anomaly, "{failure:?}");
        let suspect = source_paths(&failure.checker)[0];
        assert!(suspect.contains("server/backup"), "{failure:?}");
    }
}

#[test]
fn rejoin_and_availability_bugs_are_caught() {
    for (bug, anomaly) in [
        ("old-id", "Amnesia"),
        ("majority-bootstrap", "Second cluster"),
        ("duplicated-proposal", "Duplicate write"),
        ("early-acknowledgment", "Commit without quorum"),
    ] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
        command.args([
            "repair",
            "--seeds",
            "0..300",
            "--fail-fast",
            "--inject-bug",
            bug,
        ]);
        command.args(["--no-shrink", "--out", env!("CARGO_TARGET_TMPDIR")]);
        let output = command.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.lines().next().unwrap().contains(anomaly), "{text}");
        let command = text.lines().last().unwrap();
        assert!(
            command.contains(&format!(" --suite=repair --inject-bug {bug} ")),
            "{text}"
        );
    }
}

#[test]
fn bugs_that_fail_a_client_are_caught() {
    for (runs, bug, anomaly) in [
        ("--suite=random", "events-unretained", " watch "),
        ("--suite=random", "alarm-cleared", "Alarm cleared"),
        (
            "scenarios/full-member-in-the-quorum.toml",
            "needed-aside",
            "Write outage with free",
        ),
        (
            "scenarios/two-faults-in-turn.toml",
            "pre-vote-dropped",
            "No leader",
        ),
    ] {
        let out = env!("CARGO_TARGET_TMPDIR");
        let search = ["run", runs, "--seeds", "0..300", "--fail-fast"];
        let options = ["--inject-bug", bug, "--no-shrink", "--out", out];
        let (_, text, _) = crate::simulator(&[search, options].concat());
        assert!(text.lines().next().unwrap().contains(anomaly), "{text}");
    }
}

#[test]
fn member_that_discards_an_older_snapshot_stalls_the_majority() {
    let out = env!("CARGO_TARGET_TMPDIR");
    let options = ["--inject-bug", "older-snapshot-discarded", "--no-shrink"];
    let run = ["run", "--seed", "4921", "--out", out];
    let (_, text, _) = crate::simulator(&[&run[..], &options].concat());
    assert!(text.contains("Stalled majority"), "{text}");
    let (code, text, _) = crate::simulator(&run);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
#[should_panic(expected = "not in your test: raft.confirmed")]
fn bug_in_a_member_fails_the_test() {
    set_injected(Bug::ReadByLease, true);
    let mut cluster = Cluster::new(0, Options::default());
    for _ in 0..9 {
        let client = cluster.client();
        let _ = cluster.block_on(async move { client.get("k").await });
    }
}
