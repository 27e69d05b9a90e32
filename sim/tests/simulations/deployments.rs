//! A scenario that describes a deployment yields the figures that follow from its settings.

use std::ops::Range;

use serde_json::Value;

use crate::{scenario, simulator};

const REGIONS: &str = "link = [{ rtt = '60ms' }]\nregion = [{ name = 'east', members = 2 },
    { name = 'west', members = 2 }, { name = 'mid', members = 1 }, { name = 'apps', members = 0 }]";
const PUTS: &str = "traffic = [{ kind = 'put', region = 'apps', rate = 50, deadline = '3s' }]";

/// Runs a scenario on the production base for at least 8 s, and returns the rows of its comparison.
pub(crate) fn compare(name: &str, body: &str) -> Vec<Value> {
    compare_file(&scenario(
        name,
        &format!("base = 'production'\ntime.safety = '8s'\n{body}"),
    ))
}

pub(crate) fn compare_file(path: &str) -> Vec<Value> {
    let out = format!("{path}.out");
    let (code, stdout, stderr) = simulator(&["run", path, "--seeds", "0..3", "--out", &out]);
    assert!(
        code == Some(0) && stdout.contains("Median outage"),
        "{stdout}{stderr}"
    );
    serde_json::from_slice(&std::fs::read(format!("{out}/comparison.json")).unwrap()).unwrap()
}

#[track_caller]
pub(crate) fn assert_within(row: &Value, field: &str, range: Range<f64>) {
    assert!(
        range.contains(&row[field].as_f64().unwrap()),
        "{field}: {row:#}"
    );
}

#[test]
fn a_write_takes_its_round_trips_and_one_fsync() {
    let body = "cluster.members = 2\nlink = [{ rtt = '20ms' }]\ntraffic = [{ kind = 'put' }]
        disk.sync = { compare = ['1ms', '5ms'] }";
    let rows = compare("round-trips", body);
    assert_eq!(rows[1]["variant"], "sync = 5ms");
    // One round trip to the member and one to replicate, and one more through a follower.
    assert_within(&rows[0], "p50_seconds", 0.040..0.062);
    assert_within(&rows[0], "p99_seconds", 0.060..0.066);
    assert_within(&rows[1], "p99_seconds", 0.066..0.076);
    assert_within(&rows[0], "requests", 1800.0..2400.0);
    assert_eq!(
        (&rows[0]["failed_requests"], &rows[0]["elections"]),
        (&0.0.into(), &0.0.into())
    );
}

#[test]
fn the_outage_after_the_loss_of_a_region_follows_the_election_timeout() {
    let fault =
        "fault = [{ do = 'power-loss', region = 'leader', from = '7900ms', for = 'forever' }]";
    let timeouts = "cluster.election-timeout = { compare = [500, 2000] }";
    let rows = compare("lost-region", &[REGIONS, PUTS, fault, timeouts].join("\n"));
    assert_within(&rows[0], "median_outage_seconds", 0.5..2.0);
    assert_within(&rows[1], "median_outage_seconds", 2.0..8.0);
    assert_eq!(rows[1]["unfinished_outages"], 0);
}

#[test]
fn a_fault_hits_every_member_of_its_group() {
    for (action, group) in [
        ("power-loss", "node = ['m1', 'm3', 'm5']"),
        (
            "pause",
            "region = 'east' }, { do = 'pause', from = '2s', for = '3s', region = 'mid'",
        ),
    ] {
        let fault = format!("fault = [{{ do = '{action}', from = '2s', for = '3s', {group} }}]");
        let rows = compare("no-quorum", &[REGIONS, PUTS, &fault].join("\n"));
        assert_within(&rows[0], "median_outage_seconds", 2.8..8.0);
    }
    // Three members that are cut off together are still a quorum.
    let fault = "fault = [{ do = 'partition', from = '2s', node = ['m1', 'm2', 'm3'] }]";
    let rows = compare("one-side", &[REGIONS, PUTS, fault].join("\n"));
    assert_within(&rows[0], "worst_outage_seconds", 0.0..4.0);
}

#[test]
fn requests_keep_arriving_during_an_outage() {
    let body = "cluster.members = 1\ntraffic = [{ kind = 'put', deadline = '100ms' }]
        fault = [{ do = 'pause', from = '2s', for = '4s' }]";
    assert_within(
        &compare("open-loop", body)[0],
        "failed_per_run",
        370.0..410.0,
    );
}

#[test]
fn the_end_of_the_workload_does_not_save_the_requests_in_flight() {
    let body = "traffic = [{ kind = 'get' }]
        fault = [{ do = 'pause', node = ['m1', 'm2'], from = '6s', for = 'forever' }]";
    assert_within(
        &compare("late-loss", body)[0],
        "failed_requests",
        0.99..1.01,
    );
}

#[test]
fn clients_leave_a_dead_process_but_not_a_machine_without_power() {
    let body = "traffic = [{ kind = 'get', deadline = '1s' }, { kind = 'keep-alive', leases = 9, ttl = '3s' }]
        fault = [{ do = { compare = ['crash', 'power-loss'] }, node = 'follower', from = '4s', for = 'forever' }]";
    let rows = compare("failover", body);
    assert_within(&rows[0], "failed_requests", 0.0..1e-9);
    assert_within(&rows[1], "lost_leases", 0.0..1e-9);
    assert_within(&rows[2], "failed_requests", 0.32..0.35);
    assert_within(&rows[3], "lost_leases", 0.15..0.55);
}

#[test]
fn a_lease_that_is_never_granted_is_lost() {
    let body = "base = 'steady'\ntraffic = [{ kind = 'keep-alive', ttl = '3s' }]\nlink = [{ rtt = '60ms' }]
        fault = [{ do = 'pause', node = ['m1', 'm2', 'm3'], from = { when = 'leader.applied >= 4' }, for = 'forever' }]";
    let row = &compare_file(&scenario("no-grant", body))[0];
    assert_eq!(row["lost_leases"], 1.0, "{row:#}");
    assert_eq!(row["leases"], 30, "{row:#}");
}

#[test]
fn a_graceful_stop_fails_no_write_and_a_crash_does() {
    let body = "link = [{ rtt = '10ms' }]\ntraffic = [{ kind = 'put', rate = 300 }]
        fault = [{ do = { compare = ['stop', 'crash'] }, node = 'leader', from = '3s', for = '2s' }]";
    let rows = compare("graceful", body);
    assert_within(&rows[0], "failed_requests", 0.0..1e-9);
    assert_within(&rows[0], "elections", 1.0..1.1);
    assert_within(&rows[1], "failed_requests", 1e-9..0.01);
}

#[test]
fn a_failing_variant_is_reproduced_by_its_number() {
    let body = "base = 'production'\ntime.safety = '2s'
        traffic = [{ kind = 'keep-alive', ttl = '90s' }]
        fault = [{ do = 'power-loss', from = '1900ms', for = { compare = ['2s', 'forever'] } }]\nexpect.max_lost_leases = 0";
    let (path, out) = (scenario("leases", body), env!("CARGO_TARGET_TMPDIR"));
    let (code, text, _) = simulator(&["run", &path, "--seed", "0", "--out", out]);
    assert!(
        code == Some(1) && text.contains(&format!("debug 0 {path}@2")),
        "{text}"
    );
    let repro = |suffix| simulator(&["repro", "0", &format!("{path}{suffix}"), "--quiet"]);
    assert_eq!(
        ["@1", "@2", "@3", ""].map(|it| repro(it).0),
        [0, 1, 2, 2].map(Some)
    );
    assert!(repro("@2").1.contains("the gap in a lease's renewals"));
}

#[test]
fn contradictions_are_named() {
    for (body, expected) in [
        (
            "cluster.members = 3",
            "expected 5, the number of members in the regions",
        ),
        ("network.delay = '1ms'", "set `rtt` in a [[link]]"),
        ("cluster.election-timeout = 400", "must be 5 to 1000 times"),
        (
            "fault = [{ do = 'partition', from = '1s', link = ['east', 'west'], way = 'in' }]",
            "remove `way`",
        ),
        (
            "cluster = { election-timeout = 500, tick = '1s' }",
            "use either",
        ),
        ("expect.max_lost_leases = 0", "needs a [[traffic]] of kind"),
        (
            "fault = [{ do = 'lost-disk', from = '1s', region = 'east' }]",
            "one member at a time",
        ),
        (
            "fault = [{ do = 'crash', from = '1s', region = 'east' }]",
            "how long the members stay down",
        ),
        ("time.safety = '1d'", "the limit is 400000"),
        (
            "fault = [{ do = 'crash', from = '1s', region = 'apps' }]",
            "one of \"leader\"",
        ),
        (
            "fault = [{ do = 'crash', from = '1s', node = ['m1', 'm1'] }]",
            "each listed once",
        ),
        (
            "disk = { sync = { compare = ['1s'] }, write = { compare = [1, 2] } }",
            "same length",
        ),
        ("disk.sync = { compare = ['1ms', 'x'] }", "found \"x\""),
    ] {
        let path = scenario("contradiction", &[REGIONS, PUTS, body].join("\n"));
        let (code, _, stderr) = simulator(&["run", &path]);
        assert!(
            code == Some(2) && stderr.contains(expected),
            "{body}: {stderr}"
        );
    }
}
