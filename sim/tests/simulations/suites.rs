//! Every command of the simulator works for every suite.

use std::process::Command;

use quorate_sim::case::options::Suite;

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
