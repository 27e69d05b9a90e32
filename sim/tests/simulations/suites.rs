//! Every command of the simulator works for every suite.

use std::process::Command;

use quorate_sim::options::Suite;

/// Runs the simulator, and returns its stdout and stderr.
fn simulate(arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
    command.current_dir(env!("CARGO_TARGET_TMPDIR"));
    let output = command.args(arguments.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn every_command_names_the_suite_that_it_ran() {
    for suite in ["random", "repair"] {
        for command in [
            "repro --quiet",
            "debug",
            "shrink --time-limit 1s",
            "explain --seed",
            "report",
        ] {
            let text = simulate(&format!("{command} 1 --suite {suite}"));
            assert!(
                text.contains(&format!("seed 1 of the {suite} suite")),
                "{command}: {text}"
            );
        }
    }
}

#[test]
fn repro_replays_the_run_of_a_suite_command() {
    for suite in Suite::ALL.iter().filter(|it| **it != Suite::Random) {
        let name = suite.name();
        let text = simulate(&format!("{name} --seed 1 --json --no-shrink"));
        let line: serde_json::Value = text.lines().next().unwrap().parse().expect(&text);
        assert!(
            line["simulation"] == name && line["counts"].is_object(),
            "{line}"
        );
        let hash = line["trace_hash"].as_str().unwrap();
        assert!(simulate(&format!("repro 1 --quiet --suite {name}")).contains(hash));
    }
    assert_eq!(
        simulate("repair --seed 1 --trace"),
        simulate("repro 1 --suite repair")
    );
}

#[cfg(feature = "museum")]
#[test]
fn injected_bugs_that_fail_a_client_are_caught() {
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

#[cfg(feature = "museum")]
#[test]
fn member_that_discards_an_older_snapshot_stalls_the_majority() {
    let out = env!("CARGO_TARGET_TMPDIR");
    let options = ["--inject-bug", "older-snapshot-discarded", "--no-shrink"];
    let run = ["run", "--seed", "4921", "--out", out];
    let (_, text, _) = crate::simulator(&[&run[..], &options].concat());
    assert!(text.contains("Stalled majority"), "{text}");
    simulate("run --seed 4921");
}

#[test]
fn scenario_fails_if_a_required_leadership_move_never_happens() {
    let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("moves.toml");
    let text = "# Leadership must move.\nformat = 1\nname = \"moves\"\n[time]\nsafety = \"3s\"\n\
        [[load]]\nkind = \"put\"\n[[fault]]\ndo = \"slow-links\"\nfrom = \"2s\"\n\
        [expect]\nsometimes = [\"adaptive.move\"]\n";
    std::fs::write(&path, text).unwrap();
    let (code, text, _) = crate::simulator(&["run", path.to_str().unwrap(), "--seeds", "0..20"]);
    assert!(text.contains("adaptive.move was never reached"), "{text}");
    assert_eq!(code, Some(1), "{text}");
}
