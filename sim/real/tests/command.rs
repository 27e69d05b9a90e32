//! Command-line tests of `quorate-sim-real`.

use std::process::{Command, Output};

fn run(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorate-sim-real"))
        .arg("run")
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .output()
        .unwrap()
}

#[test]
fn unsupported_scenarios_are_skipped_with_a_reason_and_do_not_pass() {
    let output = run(&["torn-wal-tail", "clocks-and-leases", "--binary", "/bin/sh"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    for reason in [
        "skipped: fuse: power loss during a disk operation requires a simulated disk",
        "skipped: real processes share one clock",
        "2 scenarios: 0 passed in simulation, 0 passed on sh, 2 skipped",
    ] {
        assert!(text.contains(reason), "{reason}: {text}");
    }
}

#[test]
fn missing_binary_or_scenario_is_named_in_the_error() {
    for (arguments, named) in [
        (["leader-isolated", "--binary", "/no/server"], "/no/server"),
        (["no-scenario", "--binary", "/bin/sh"], "no-scenario"),
    ] {
        let output = run(&arguments);
        assert_eq!(output.status.code(), Some(2));
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains(named), "{text}");
    }
}

#[test]
fn upgrade_that_cannot_run_two_versions_together_is_an_error() {
    let other = env!("CARGO_MANIFEST_PATH");
    for (scenario, old_binary, reason) in [
        ("leader-isolated", "/no/release", "cannot read /no/release"),
        ("leader-isolated", "/bin/sh", "are identical"),
        ("torn-wal-tail", other, "no run can test the upgrade"),
    ] {
        let output = run(&[scenario, "--binary=/bin/sh", "--upgrade-from", old_binary]);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains(reason), "{text}");
    }
}

#[test]
fn invalid_seed_ranges_are_rejected() {
    for seeds in ["3", "3..3", "9..3", "a..b"] {
        let output = run(&["--seeds", seeds, "--binary", "/bin/sh"]);
        assert_eq!(output.status.code(), Some(2), "{seeds}");
    }
}

#[test]
#[ignore = "needs network namespaces and strace"]
fn real_processes_miss_the_bound_of_clients_that_a_failed_link_cuts_off() {
    let directory = tempfile::tempdir().unwrap();
    let (file, out) = (directory.path().join("link.toml"), directory.path());
    let text = "format = 1\ntime.safety = '5s'\ncluster.leader = 'c'\nlink = [{ rtt = '2ms' }]
        region = [{ name = 'a', members = 1 }, { name = 'b', members = 1 }, { name = 'c', members = 1 }]
        traffic = [
            { kind = 'put', rate = 10, region = 'b', endpoints = 'm2', deadline = '1s' },
            { kind = 'put', rate = 10, region = 'a', endpoints = 'm2', deadline = '1s', expect.max_write_outage = '2s' },
        ]
        fault = [{ do = 'partition', link = ['a', 'b'], from = '4s', for = '4s' }]";
    std::fs::write(&file, text).unwrap();
    let [file, out, server] =
        [&file, out, &quorate_testkit::quorate()].map(|it| it.display().to_string());
    let output = run(&[&file, "--binary", &server, "--out", &out, "--json"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["checker"], "expect.max_write_outage", "{report:#}");
    let message = report["message"].as_str().unwrap();
    assert!(
        message.starts_with("for traffic 2: put from a to m2"),
        "{message}"
    );
    let failed = |table: usize| report["figures"][table]["failed_per_run"].as_f64().unwrap();
    assert!(failed(1) > failed(0), "{report:#}");
}
