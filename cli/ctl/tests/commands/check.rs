//! Tests of `check` and `top`. The messages and exit codes of `check perf` and `check datascale`
//! match etcdctl 3.7.1, except for the quotes around a suggested command.

use std::process::Command;

use expect_test::expect;
use quorate_testkit::{Cluster, Member, assert_contains};

use super::{check, run_at, server, spawn_ctl, wait_for_transcript};

const PUT: &str = "PutRequest";

/// Runs quoratectl with `arguments`, and sends it SIGINT once the mock server has received the
/// first put. Returns two things: quoratectl's output and exit code as text, and every request
/// other than a put that the server recorded.
fn run_and_interrupt(arguments: &[&str]) -> (String, Vec<String>) {
    let (address, requests) = server::start();
    let child = spawn_ctl(&address.to_string(), arguments, &[]);
    requests.wait_for(PUT);
    let interrupt = format!("kill -INT {}", child.id());
    let sent = Command::new("sh").args(["-c", &interrupt]).status();
    assert!(sent.unwrap().success());
    let text = wait_for_transcript(child).replace(&address.to_string(), "ADDRESS");
    let mut requests = requests.all();
    requests.retain(|request| !request.starts_with(PUT));
    (text, requests)
}

#[test]
fn interrupted_perf_check_cleans_up_and_reports() {
    let (text, requests) = run_and_interrupt(&["check", "perf", "--auto-compact", "--auto-defrag"]);
    let (cleanup, verdict) = text.split_at(text.find("Throughput").unwrap());
    assert!(
        cleanup.starts_with(
            "Compacting with revision 7\nCompacted with revision 7\n\
             Defragmenting \"ADDRESS\"\nDefragmented \"ADDRESS\"\n"
        ),
        "{text}"
    );
    let passed = verdict.ends_with("\nPASS\nexit 0\n");
    assert!(passed || verdict.ends_with("\nFAIL\nexit 1\n"), "{text}");
    expect![[r#"
        RangeRequest { key: b"/etcdctl-check-perf/", range_end: b"/etcdctl-check-perf0", limit: 1, revision: 0, sort_order: None, sort_target: Key, serializable: false, keys_only: false, count_only: false, min_mod_revision: 0, max_mod_revision: 0, min_create_revision: 0, max_create_revision: 0 }
        DeleteRangeRequest { key: b"/etcdctl-check-perf/", range_end: b"/etcdctl-check-perf0", prev_kv: false }
        CompactionRequest { revision: 7, physical: true }
        DefragmentRequest"#]].assert_eq(&requests.join("\n"));
}

#[test]
fn interrupted_datascale_check_deletes_its_keys() {
    let (text, requests) =
        run_and_interrupt(&["check", "datascale", "--load", "medium", "--prefix", "x"]);
    expect![[r#"
        Start data scale check for work load [100000 key-value pairs, 1024 bytes per key-value, 200 concurrent clients].
        2> Error: context canceled
        exit 1
    "#]]
    .assert_eq(&text);
    let last = requests.last().unwrap();
    assert!(last.starts_with(r#"DeleteRangeRequest { key: b"x", range_end: b"y""#));
}

#[test]
fn datascale_check_reports_memory_growth() {
    check(expect![[r#"
        $ check datascale
        Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 concurrent clients].
        PASS: Approximate system memory used : 3.50 MB.
        exit 0
    "#]]);
}

#[test]
fn unknown_load_and_nonempty_prefix_are_rejected() {
    check(expect![[r#"
        $ check perf --load huge
        2> Error: unknown load option huge
        exit 4
        $ check datascale --prefix a
        2> Error: prefix "a" has keys. Delete with 'quoratectl del --prefix a' first
        exit 3
    "#]]);
}

#[test]
fn migration_plan_is_printed_as_text_and_json() {
    let (address, _) = server::start();
    let address = address.to_string();
    let text = run_at(&address, &["check", "migration"], b"", &[]);
    expect![[r#"
        1 member(s), cluster version unknown, auth on
          m1 (ac7c97ef0ec193b0, leader, HERE): etcd 3.7.5, 16 kB

        Notes:
          a copy of member/snap/db from a running member will lack recent writes, unlike on etcd
            remedy: change any backup job that copies this file to run `quoratectl snapshot save`
          m1: its flags cannot be checked, because /debug/vars does not report its command line
            remedy: start quorate with the same flags, environment variables and configuration files as etcd
          m1: needs a volume of at least 103 MB, which cannot be checked from here
            remedy: run this command as root on the member's host, or pass --volume-bytes
          with only 1 voting member(s), the cluster is unavailable while one restarts
            remedy: add members before migrating (`quoratectl member add --learner`, then `member promote`), or accept a few seconds of downtime

        Migration steps:
          1. quoratectl --endpoints HERE snapshot save before-quorate.db
          2. m1: stop etcd (systemctl stop, or SIGTERM), then restart its service with this command:
               quorate (with the member's current flags, environment and configuration files)
             repeat until it succeeds: quoratectl --endpoints HERE endpoint health
          3. quoratectl --endpoints HERE endpoint hashkv

        Rollback while at least one member still runs etcd: restart the migrated members with etcd.

        Rollback after all members run Quorate:
          1. quoratectl --endpoints HERE snapshot save before-etcd.db
          2. m1: stop the member (systemctl stop, or SIGTERM), then restart its service with this command:
               etcd (with the member's current flags, environment and configuration files)
             repeat until it succeeds: quoratectl --endpoints HERE endpoint health
          3. quoratectl --endpoints HERE endpoint hashkv
        exit 0
    "#]].assert_eq(&text.replace(&address, "HERE"));
    let json = run_at(&address, &["check", "migration", "-w", "json"], b"", &[]);
    assert!(
        json.starts_with(r#"{"ready":true,"cluster_version":null,"#)
            && json.ends_with("\nexit 0\n"),
        "{json}"
    );
}

#[test]
fn top_sorts_clients_by_cpu_usage() {
    check(expect![[r#"
        $ top
        ┌────────┬────────────────────────┬───────┬────────────┬────────────┬────────┐
        │ MEMBER │         CLIENT         │  CPU  │ REQUESTS/S │ RECEIVED/S │ SENT/S │
        ├────────┼────────────────────────┼───────┼────────────┼────────────┼────────┤
        │     m1 │ 10.0.0.7 (\u{1b}[2J\") │ 25.0% │     5000.0 │        0 B │    0 B │
        │     m1 │              user root │  1.0% │        0.0 │        0 B │ 1.5 MB │
        └────────┴────────────────────────┴───────┴────────────┴────────────┴────────┘
        2> m1: the server does not report prefixes; this needs a direct connection to Quorate 0.1.2 or later
        exit 0
        $ top -w json
        [{"member":"m1","clients":[{"user":"","address":"10.0.0.7","agent":"\u001b[2J\"","cpu":0.25,"requests":5000.04,"received_bytes":0.0,"sent_bytes":0.0,"rejected":0.0,"delayed":0.0},{"user":"root","address":"","agent":"","cpu":0.01,"requests":0.0,"received_bytes":0.0,"sent_bytes":1500000.0,"rejected":0.0,"delayed":0.0}],"load":null}]
        2> m1: the server does not report prefixes; this needs a direct connection to Quorate 0.1.2 or later
        exit 0
    "#]]);
}

#[test]
fn space_check_explains_bad_arguments_and_an_unsupported_server() {
    check(expect![[r#"
        $ check space
        2> Error: the server does not report prefixes; this needs a direct connection to Quorate 0.1.2 or later
        exit 1
        $ check space a b
        2> Error: check space takes at most one prefix
        exit 128
        $ check space --limit 0
        2> Error: --limit must be between 1 and 1000
        exit 128
    "#]]);
}

#[tokio::test]
async fn health_check_reports_a_refused_connection() {
    let mut cluster = Cluster::temporary(3).serving().await.unwrap();
    cluster[0].put("key", "value").await;
    cluster[2].kill();
    let text = run_at(&cluster[0].client_address(), &["check", "health"], b"", &[]);
    assert_contains(&text, "cause:  unreachable: failed to connect");
    assert_contains(&text, "Connection refused");
    assert!(!text.contains("no endpoint could be reached"), "{text}");
}

#[tokio::test]
async fn the_prefix_that_fills_the_quota_is_named_to_users_who_may_read_it() {
    let member = Member::temporary(0)
        .with_flag("--quota-backend-bytes", 1_000_000)
        .with_flag("--bcrypt-cost", 4)
        .started();
    let run = |line: &str| {
        let arguments: Vec<_> = line.split(' ').collect();
        run_at(&member.client_address(), &arguments, b"", &[])
    };
    member.put("/app/key", "value").await;
    for _ in 0..9 {
        member.put("/runaway/status", vec![b'x'; 95_000]).await;
    }
    assert_contains(
        &run("check health"),
        "keys:   /runaway/ holds 100% of the data: 95 kB live",
    );
    assert_contains(&run("check space -w json"), r#""history_versions":8"#);
    assert_contains(&run("top"), "│ /runaway/");
    for line in [
        "user add root:x",
        "user grant-role root root",
        "user add ann:x",
        "role add app",
        "role grant-permission app read /app/ --prefix",
        "user grant-role ann app",
        "auth enable",
    ] {
        assert_contains(&run(line), "exit 0");
    }
    for command in ["check health", "check space", "top"] {
        let text = run(&format!("{command} --user ann:x"));
        assert_contains(&text, "prefixes that this user may");
        assert!(!text.contains("/runaway/"), "{text}");
    }
    assert_contains(
        &run("check space /runaway/ --user ann:x"),
        "may not read the whole prefix",
    );

    assert_contains(&run("top --user root:x"), "user ann");
    let text = run("top --user ann:x");
    assert_contains(&text, "user ann");
    assert_contains(&text, "a client (log in as root to see which)");
    assert!(
        !text.contains("user root") && !text.contains("127.0.0.1"),
        "{text}"
    );
}

#[tokio::test]
async fn health_check_fails_if_the_endpoints_are_not_one_cluster() {
    let members = [0, 1].map(|number| Member::temporary(number).started());
    for member in &members {
        member.put("key", &member.name).await;
    }
    let endpoints = members.each_ref().map(Member::client_address).join(",");
    let text = run_at(&endpoints, &["check", "health"], b"", &[]);
    for expected in [
        "about the cluster ID",
        "split brain",
        "about the membership",
        "data divergence",
        "exit 1",
    ] {
        assert_contains(&text, expected);
    }
}
