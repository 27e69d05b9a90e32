//! A scenario passes only if it ran, injected its faults and met its bounds.

use std::process::Command;

use quorate_sim::engine::run::{Failure, PANICKED};

use crate::{scenario, simulator};

const PUTS: &str = "time.safety = '5s'\nload = [{ kind = 'put', clients = 3 }]";

/// Runs a scenario, and checks the exit code and that the output or the XML contains `expected`.
#[track_caller]
fn check(path: &str, flags: &str, code: i32, expected: &str) {
    let (xml, out) = (format!("{path}.xml"), env!("CARGO_TARGET_TMPDIR"));
    let mut arguments = vec!["run", path, "--junit", &xml, "--out", out];
    arguments.extend(flags.split_whitespace());
    let (actual, stdout, stderr) = simulator(&arguments);
    let text = stdout + &stderr + &std::fs::read_to_string(xml).unwrap();
    assert!(actual == Some(code) && text.contains(expected), "{text}");
}

#[test]
fn each_fault_and_each_repeat_must_be_injected() {
    let faults = "fault = [{ do = 'pause', from = '1s', p = 0 }, { do = 'small-batches' },
        { do = 'pause', from = '3500ms', for = '1ms', repeat = 4 }]\nswarm.kinds = ['wall-jump']";
    let path = scenario("gaps", &format!("{PUTS}\n{faults}"));
    let gaps = "<failure message=\"fault pause-1 was never injected; \
        repeats 3, 4 of fault pause-3 were never injected\">";
    check(&path, "", 1, gaps);
    check(&path, "--seed 0", 0, "seeds 0..1: repeats 3, 4 of");
}

#[test]
fn a_scenario_that_did_not_run_does_not_pass() {
    let path = scenario("a<b&c", PUTS);
    let case = "name=\"a&lt;b&amp;c\" time=\"0.000\"><skipped";
    check(&path, "--time-limit 0s", 1, case);
    check(&path, "--time-limit 0s --json", 1, "\"not-run\"");
    let path = scenario("skipped", &format!("{PUTS}\nskip.simulation = 'no'"));
    check(&path, "", 1, "FAILED: no seed ran");
}

#[test]
fn bounds_apply_from_the_first_election_to_the_end_of_the_last_outage() {
    let cut = "fault = [{ do = 'partition', shape = 'shatter', from = '3s', for = '4s' }]";
    let endless = cut.replace("4s", "1h") + "\ntime.overtime = '1s'";
    for (faults, bound, code, expected) in [
        ("", "max_write_outage = '100ms'", 0, "PASSED"),
        ("", "max_failed_requests = 0", 0, "PASSED"),
        (cut, "max_write_outage = '8s'", 0, "PASSED"),
        (cut, "max_write_outage = '3.9s'", 1, "Write outage"),
        (&endless, "max_write_outage = '8s'", 1, "when the run ended"),
        ("", "max_latency = { p99 = '1s' }", 0, "PASSED"),
        ("", "max_latency = { p50 = '1ms' }", 1, "High latency"),
        (cut, "max_failed_requests = 0.001", 1, "Too many failed"),
    ] {
        let path = scenario("bounds", &format!("{PUTS}\n{faults}\nexpect.{bound}"));
        check(&path, "--seed 0", code, expected);
        check(&path, "--guided --seeds 0..1", 0, "are not checked here");
    }
    let reads = "load = [{ kind = 'get' }]\nexpect.max_write_outage = '1s'";
    check(&scenario("reads", reads), "--seed 0", 1, "no client sent a");
}

#[test]
fn an_unreached_rate_is_reported_and_fails_a_bound_on_requests() {
    let load = "network.delay = '30ms'\nload = [{ kind = 'put', rate = 1000 }]";
    check(
        &scenario("rate", load),
        "--seed 0",
        0,
        "load 1 reached only",
    );
    let outage = format!("{load}\nexpect.max_write_outage = '9s'");
    check(
        &scenario("rate", &outage),
        "--seed 0",
        0,
        "load 1 reached only",
    );
    let bounded = format!("{load}\nexpect.max_failed_requests = 0.5");
    check(
        &scenario("rate", &bounded),
        "--seed 0",
        1,
        "<failure message=\"load 1 reached only",
    );
    let reached = bounded.replace("1000", "2");
    check(&scenario("rate", &reached), "--seed 0", 0, "PASSED");
}

#[test]
fn the_report_of_a_missed_bound_centers_on_the_outage() {
    let fault = "fault = [{ do = 'power-loss', node = 'leader', from = '3s', for = '4s' }]";
    let path = scenario(
        "phases",
        &format!("{PUTS}\n{fault}\nexpect.max_write_outage = '200ms'"),
    );
    check(&path, "--seed 0", 1, "active during the outage: power loss");
    let report = concat!(env!("CARGO_TARGET_TMPDIR"), "/phases-0/report.txt");
    let report = std::fs::read_to_string(report).unwrap();
    for expected in ["detection 0.", "elections 0.", "catch-up ", "debug 0"] {
        assert!(report.contains(expected), "{expected}: {report}");
    }
    assert!(!report.contains("shrink"), "{report}");
    let events = report
        .lines()
        .skip_while(|it| !it.contains("seconds  where"))
        .skip(1);
    let times = events.map_while(|it| it.split_whitespace().nth(1)?.parse::<f64>().ok());
    let times: Vec<_> = times.collect();
    assert!(
        times.len() > 3 && times.iter().all(|it| (3.0..7.0).contains(it)),
        "{report}"
    );
    assert!(
        simulator(&["debug", "0", &path])
            .1
            .contains("failed: Write outage")
    );
}

#[test]
fn traffic_does_not_miss_a_fault_before_the_first_election() {
    let body = "base = 'production'\ntime.safety = '3s'\ntraffic = [{ kind = 'put', rate = 20 }]
        fault = [{ do = 'power-loss', node = ['m1', 'm2'], from = '10ms', for = '2s' }]";
    check(
        &scenario("early", body),
        "--seed 0",
        1,
        "Fault before the first election",
    );
}

#[test]
fn a_report_names_the_member_that_failed_requests_under_a_stable_leader() {
    let body = "base = 'production'\ntime.safety = '8s'
        region = [{ name = 'a', members = 4 }, { name = 'b', members = 1 }]
        link = [{ rtt = '2ms' }]
        traffic = [{ kind = 'put', rate = 20, region = 'b', endpoints = 'local', deadline = '1s' }]
        fault = [{ do = 'pause', region = 'b', from = '4s', for = '3s' }]
        expect.max_failed_requests = 0.01";
    let path = scenario("local", body);
    check(&path, "--seed 0", 1, "the failed requests from ");
    check(
        &path,
        "--seed 0",
        1,
        "Requests without a result went to m5@b (",
    );
}

#[test]
fn a_binary_outside_its_checkout_names_itself_and_its_commit() {
    let directory = std::env::temp_dir().join(format!("quorate-sim-{}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    let binary = directory.join("quorate-sim");
    // A file that this process had open for writing could not be executed while other tests fork.
    let copied = Command::new("cp")
        .arg(env!("CARGO_BIN_EXE_quorate-sim"))
        .arg(&binary)
        .status();
    assert!(copied.unwrap().success());
    let path = scenario("moved", &format!("{PUTS}\nexpect.max_write_outage = '1us'"));
    let mut command = Command::new(&binary);
    command
        .args(["repro", "0", &path, "--quiet"])
        .env_clear()
        .current_dir(&directory);
    let text = String::from_utf8(command.output().unwrap().stdout).unwrap();
    std::fs::remove_dir_all(&directory).unwrap();
    let last = text.lines().last().unwrap();
    assert!(
        last.starts_with(&format!("{} repro 0", binary.display())),
        "{text}"
    );
    let is_unknown = quorate_sim::runtime::version::current().ends_with("unknown");
    assert_eq!(last.ends_with("unknown"), is_unknown, "{text}");
}

#[test]
fn an_impossible_setting_is_named_but_accepted() {
    let path = scenario("far", &format!("{PUTS}\nnetwork.delay = '1s'"));
    let (code, _, stderr) = simulator(&["explain", &path]);
    assert!(code == Some(0) && stderr.contains("`delay` (1s) must be below `tick` times"));
}

#[test]
fn a_panic_in_the_simulator_is_not_blamed_on_a_member() {
    for (file, anomaly) in [("sim/src/a", "Simulator panic"), ("core/src/a", "Panic")] {
        let failure = Failure::new(PANICKED, format!("panicked at {file}.rs:1:2: oops"));
        assert_eq!(failure.anomaly(), anomaly);
    }
}

#[test]
fn traces_have_no_control_characters() {
    let path = scenario("ranges", "load = [{ kind = 'mixed' }, { kind = 'watch' }]");
    let (_, trace, _) = simulator(&["repro", "0", &path]);
    assert!(trace.contains("\\u{0}"), "no key contains NUL");
    assert!(trace.chars().all(|it| it == '\n' || !it.is_control()));
}

#[test]
fn a_disk_fault_counts_only_once_it_fires() {
    let fault = "fault = [{ do = 'fuse', from = '4900ms', operations = 1000 }]";
    let path = scenario("armed", &format!("{PUTS}\n{fault}"));
    check(&path, "--seed 0", 0, "fault fuse-1 was never injected");
    check(&scenario("armed", "unknown = 1"), "", 2, "unknown key");
    assert_eq!(std::fs::read(format!("{path}.xml")).unwrap(), b"");
}

#[test]
fn deletes_do_not_end_an_outage_for_lack_of_space() {
    let text = "cluster.members = 1\nload = [{ kind = 'put' }, { kind = 'delete' }]
        fault = [{ do = 'low-memory', from = '3s', level = 3 }]\nexpect.max_write_outage = '3s'";
    check(&scenario("full", text), "--seed 0", 1, "Write outage");
}
