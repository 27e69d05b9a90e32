//! A deployment scenario does what its file says, and yields what etcd's Go client sees on real
//! processes. The expected figures come from `docs/simulation/calibration.md`.

use crate::deployments::{assert_within, compare, compare_file};
use crate::simulator;

const NONE: std::ops::Range<f64> = 0.0..1e-9;
const SITES: &str = "link = [{ rtt = '2 ms' }]
    region = [{ name = 'a', members = 1 }, { name = 'b', members = 1 }, { name = 'c', members = 1 }]";

/// Writes a file that omits `base`, and has the `name` of the file that it was copied from.
fn write(name: &str, body: &str) -> String {
    let path = format!("{}/{name}.toml", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&path, format!("format = 1\nname = 'original'\n{body}")).unwrap();
    path
}

/// Runs one seed, and returns the exit code and all output.
fn run(name: &str, body: &str) -> (Option<i32>, String) {
    let path = write(name, body);
    let out = format!("{path}.out");
    let (code, stdout, stderr) = simulator(&["run", &path, "--seed", "0", "--out", &out]);
    (code, stdout + &stderr)
}

#[test]
fn a_frozen_or_cut_off_follower_loses_the_leases_of_its_clients() {
    let body = "cluster.leader = 'm1'
        traffic = [{ kind = 'keep-alive', ttl = '5s', endpoints = 'm2' }, { kind = 'keep-alive', endpoints = 'm3' }]
        fault = [{ do = { compare = ['pause', 'partition'] }, node = 'm2', from = '5s', for = '12s' }]";
    for rows in compare("lost-follower", body).chunks(2) {
        assert_within(&rows[0], "lost_leases", 1.0..1.1);
        assert_within(&rows[1], "lost_leases", NONE);
    }
    let body = "traffic = [{ kind = 'keep-alive', leases = 30, ttl = '5s' }]
        fault = [{ do = 'partition', node = 'follower', from = '5s', for = '12s' }]";
    assert_within(&compare("cut-follower", body)[0], "lost_leases", 0.1..0.45);
}

#[test]
fn the_keepalive_timeout_saves_the_leases_on_a_lost_machine() {
    let body = "traffic = [
            { kind = 'keep-alive', leases = 20, ttl = '30s', client = 'kube-apiserver' },
            { kind = 'keep-alive', leases = 20, ttl = '30s', keepalive_time = '10s', keepalive_timeout = '1m' },
            { kind = 'keep-alive', leases = 20, ttl = '30s' },
        ]
        fault = [{ do = 'power-loss', node = 'follower', from = '15s', for = '45s' }]";
    let rows = compare_file(&write("keepalive", body));
    assert_within(&rows[0], "lost_leases", NONE);
    assert_within(&rows[1], "lost_leases", 0.15..0.55);
    assert_within(&rows[2], "lost_leases", 0.15..0.55);
}

#[test]
fn lost_packets_and_short_cuts_only_delay_requests() {
    for disturbance in [
        "network.loss = 0.01",
        "fault = [{ do = 'partition', node = 'follower', from = '4s', for = '500ms', repeat = 5, every = '2s' }]",
    ] {
        let body = format!(
            "link = [{{ rtt = '30ms' }}]\ntraffic = [{{ kind = 'put', rate = 50 }}]\n{disturbance}"
        );
        let row = &compare("tcp", &body)[0];
        assert_within(row, "failed_requests", NONE);
        assert_within(row, "p99_seconds", 0.11..2.0);
    }
}

#[test]
fn the_figures_do_not_depend_on_when_a_fault_starts() {
    let body = "traffic = [{ kind = 'get', rate = 30, deadline = '1s' }]
        fault = [{ do = 'pause', node = 'follower', from = { compare = ['4s', '1m10s'] }, for = '30s' }]";
    for row in compare_file(&write("window", body)) {
        // A third of the requests fail for 29 of 40 s.
        assert_within(&row, "failed_requests", 0.23..0.26);
    }
}

#[test]
fn a_long_rolling_restart_reaches_every_member() {
    let body = "traffic = [{ kind = 'put', rate = 2 }]\nfault = [{ do = 'rolling-restart', from = '5s', for = '3m' }]";
    let (code, text) = run("rolling", body);
    assert!(code == Some(0) && text.contains(" 3 restarts"), "{text}");
}

#[test]
fn an_fsync_takes_as_long_as_the_file_says() {
    let body = "cluster.members = 1\ndisk.sync = '100ms'\ntraffic = [{ kind = 'put', rate = 5, deadline = '1m' }]
        fault = [{ do = 'slow-disk', times = 50, from = '5s', for = '25s' }]";
    assert_within(
        &compare("slow-fsync", body)[0],
        "median_outage_seconds",
        4.5..8.0,
    );
}

#[test]
fn a_transfer_moves_the_leadership_whichever_member_it_names() {
    let body = "traffic = [{ kind = 'put', rate = 10 }]
        fault = [{ do = 'transfer', node = { compare = ['leader', 'follower'] }, from = '4s' }]";
    for row in compare("transfer", body) {
        assert_within(&row, "elections", 1.0..1.1);
    }
}

#[test]
fn a_transfer_without_a_quorum_does_not_count() {
    let body = "cluster.leader = 'm1'\ntraffic = [{ kind = 'put', rate = 10 }]
        fault = [{ do = 'pause', node = ['m2', 'm3'], from = '4s', for = '6s' }, { do = 'transfer', node = 'm1', from = '4100ms' }]";
    let (_, text) = run("no-transfer", body);
    assert!(
        text.contains("fault transfer-2 was never injected"),
        "{text}"
    );
    assert!(
        text.contains("Faults injected: 2 (process pause)"),
        "{text}"
    );
}

#[test]
fn the_production_base_refuses_what_is_not_calibrated() {
    for line in [
        "fault = [{ do = 'rot', from = '4s' }]",
        "network.repeat = 0.1",
    ] {
        let (code, text) = run(
            "uncalibrated",
            &format!("traffic = [{{ kind = 'put' }}]\n{line}"),
        );
        assert!(
            code == Some(2) && text.contains("has not been compared with real"),
            "{text}"
        );
    }
}

#[test]
fn a_bound_applies_to_each_table() {
    let body = |expect: &str| {
        format!(
            "{SITES}\nfault = [{{ do = 'partition', region = 'a', from = '5s', for = '12s' }}]
            traffic = [{{ kind = 'put', region = 'a', endpoints = 'local', rate = 10 }},
                {{ kind = 'put', region = 'b', endpoints = 'local', rate = 10, expect.max_write_outage = '5s' }}]
            {expect}"
        )
    };
    let (code, text) = run("own-bound", &body(""));
    assert_eq!(code, Some(0), "{text}");
    let (code, text) = run("shared-bound", &body("expect.max_write_outage = '5s'"));
    assert!(
        code == Some(1) && text.contains("for traffic 1: put from a, local"),
        "{text}"
    );
    assert!(
        text.contains(" debug 0 ") && !text.contains(" repro "),
        "{text}"
    );
}

#[test]
fn a_failed_link_cuts_off_only_the_clients_that_use_it() {
    let body = format!(
        "{SITES}\ncluster.leader = 'c'
        traffic = [{{ kind = 'put', region = 'a', endpoints = 'm2', rate = 30 }}, {{ kind = 'put', region = 'a', endpoints = 'local', rate = 30 }}]
        fault = [{{ do = 'partition', link = ['a', 'b'], clients = {{ compare = [true, false] }}, from = '4s', for = '8s' }}]"
    );
    let rows = compare("site-link", &body);
    assert_within(&rows[0], "median_outage_seconds", 8.0..16.0);
    for row in &rows[1..] {
        assert_within(row, "worst_outage_seconds", 0.0..0.1);
        assert_within(row, "elections", NONE);
    }
}

#[test]
fn a_copied_file_without_a_base_gets_the_production_settings_and_a_timeline() {
    let body = format!(
        "{SITES}\ncluster.leader = 'b'\ntraffic = [{{ kind = 'put' }}]
        fault = [{{ do = 'power-loss', region = 'leader', from = '4s', for = '5s' }}]\nexpect.max_write_outage = '900ms'"
    );
    let copy = write("copy", &body);
    let out = format!("{copy}.out");
    let (code, text, _) = simulator(&["run", &copy, "--seed", "0", "--out", &out]);
    assert!(code == Some(1) && text.contains("m2@b"), "{text}");
    let page = std::fs::read_to_string(format!("{out}/comparison.html")).unwrap();
    assert!(page.contains("power loss: b"), "{page}");
}

#[test]
fn a_lease_expires_as_soon_as_the_go_client_can_notice() {
    let body = "cluster.members = 1\ntraffic = [{ kind = 'keep-alive', leases = 60, ttl = '5s' }]
        fault = [{ do = 'pause', from = '5s', for = '3800ms' }]";
    assert_within(&compare("short-freeze", body)[0], "lost_leases", 0.02..0.3);
}

#[test]
fn a_fault_that_cannot_do_what_its_file_says_fails_the_run() {
    let pause = "{ do = 'pause', node = 'm1', from = '6s', for = '5s' }";
    for (second, expected) in [
        (
            "do = 'pause', node = 'm1', from = '7s', for = '1s'",
            "hit m1, which",
        ),
        ("do = 'power-loss-all', from = '7s'", "hit m1, which"),
        (
            "do = 'pause', node = 'm2', from = { when = 'cluster.revision > 3' }, for = '1s'",
            "before all leases",
        ),
    ] {
        let traffic = "traffic = [{ kind = 'put', rate = 20 }, { kind = 'keep-alive' }]";
        let (code, text) = run(
            "conflict",
            &format!("{traffic}\nfault = [{pause}, {{ {second} }}]"),
        );
        assert!(code == Some(1) && text.contains(expected), "{text}");
    }
}

#[test]
fn each_fault_on_a_follower_finds_one_that_runs() {
    let body = "cluster.members = 5\ntime.overtime = '1s'\ntraffic = [{ kind = 'put', rate = 5 }]
        fault = [{ do = 'crash', node = 'follower', from = '4s', for = 'forever', repeat = 3 }]";
    assert_eq!(compare("three-followers", body)[0]["unfinished_outages"], 3);
}

#[test]
fn traffic_that_tcp_could_not_carry_is_refused() {
    let body = "link = [{ rtt = '60ms' }]\nnetwork.loss = 0.005
        traffic = [{ kind = 'put', rate = 200, value_bytes = 4000 }]";
    let (code, text) = run("congested", body);
    assert!(
        code == Some(2) && text.contains("sends 820000 bytes per second"),
        "{text}"
    );
}
