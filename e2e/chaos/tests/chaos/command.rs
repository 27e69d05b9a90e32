//! Running a command: results, reports, errors and cleanup.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use quorate_testkit::{Process, Signal, assert_contains, wait_until};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::chaos;

/// Defines `post PATH BODY`, which calls the JSON gateway and prints the response.
const POST: &str = r#"
post() {
    local address=${ETCD_ENDPOINTS%%,*}
    exec 3<>"/dev/tcp/127.0.0.1/${address##*:}"
    printf 'POST /v3/%s HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: %s\r\n\r\n%s' "$1" "${#2}" "$2" >&3
    cat <&3
}
"#;

const SCENARIO: &str = r#"
format = 1
name = "faults"

[[fault]]
do = "lost-response"

[[fault]]
do = "compact"
from = { after = "read" }
"#;

/// Runs `script` in bash under the tool, and returns the exit code and the output.
fn run(directory: &TempDir, options: &[&str], script: &str) -> (i32, String) {
    fs::write(directory.path().join("test.sh"), format!("{POST}{script}")).unwrap();
    fs::write(directory.path().join("faults.toml"), SCENARIO).unwrap();
    finish(chaos(directory, options).args(["--", "bash", "test.sh"]))
}

fn finish(command: &mut Command) -> (i32, String) {
    let (status, output) = Process::spawn(command).wait_exit();
    (status.code().unwrap(), output)
}

/// Returns whether any process has its working directory inside `directory`.
fn has_process(directory: &Path) -> bool {
    fs::read_dir("/proc").unwrap().flatten().any(|process| {
        let working = fs::read_link(process.path().join("cwd"));
        working.is_ok_and(|it| it.starts_with(directory))
    })
}

#[test]
fn a_duplicate_write_is_found_shrunk_and_reported() {
    let directory = tempdir().unwrap();
    // The key is `</script>&`, followed by the escape character.
    let script = r#"
        post kv/range '{"key": "YQ=="}'
        for value in '' YQ== Yg== Yw==; do
            put='{"key": "PC9zY3JpcHQ+Jhs=", "value": "'$value'", "prev_kv": true}'
            until post kv/put "$put" | grep -q header; do :; done
        done
        echo "last words"
    "#;
    let options = [
        "--seed",
        "3",
        "--scenario",
        "faults.toml",
        "--junit",
        "ci/junit.xml",
    ];
    let (code, output) = run(&directory, &options, script);
    assert_eq!(code, 1, "{output}");
    for line in [
        "seed 3: FAILED (duplicate-write)\n  Duplicate write: `put </script>&\\u{1b} = `",
        "  Needs: lost-response at write 1.\n",
        "Tested: duplicate-write (1 seed)",
        "Not tested: missed-events. No watch",
        "  Report: chaos/3/report.html\n",
        "  Reproduce: quorate-sim chaos --seed 3 --scenario faults.toml -- bash test.sh\n",
    ] {
        assert_contains(&output, line);
    }
    let read = |path| fs::read_to_string(directory.path().join(path)).unwrap();
    assert_contains(&read("ci/junit.xml"), "tests=\"1\" failures=\"1\"");
    assert_contains(&read("ci/junit.xml"), "put &lt;/script&gt;&amp;");
    assert_contains(&read("chaos/3/report.html"), "put \\u003c/script>&");
    assert_contains(&read("chaos/3/report.html"), "last words");
    let result: Value = serde_json::from_str(&read("chaos/3/result.json")).unwrap();
    assert_eq!(result["needs"], json!(["lost-response at write 1"]));

    let shrunk = ["--seed", "0", "--scenario", "chaos/3/scenario.toml"];
    let allowed = [&shrunk[..], &["--allow", "duplicate-write"]].concat();
    let (code, output) = run(&directory, &allowed, script);
    assert_eq!(code, 0, "{output}");
    assert_contains(&output, "Injected: 1 lost-response.");
}

#[test]
fn a_command_that_fails_without_faults_is_identified_and_its_password_is_hidden() {
    let directory = tempdir().unwrap();
    let script =
        r#"post kv/range '{"key": "YQ=="}' >/dev/null; echo "using $ETCD_PASSWORD"; exit 3"#;
    let options = ["--seed", "0", "--auth", "--scenario", "faults.toml"];
    let (code, output) = run(&directory, &options, script);
    assert_eq!(code, 1, "{output}");
    assert_contains(&output, "FAILED (exit status 3)\n  | using [password]\n");
    assert_contains(&output, "the command also fails without them");
}

#[test]
fn a_search_that_injects_nothing_does_not_pass() {
    let directory = tempdir().unwrap();
    let options = ["--seeds", "0..2", "--jobs", "2", "--faults", "watch-reset"];
    let (code, output) = run(&directory, &options, "post kv/range {}");
    assert_eq!(code, 1, "{output}");
    assert_contains(
        &output,
        "seed 1: passed, but no fault was injected (1 request)",
    );
    assert_contains(
        &output,
        "Not reached: watch-reset with compaction at watch-event",
    );
    assert_contains(&output, "no failure handling was tested");
}

#[test]
fn unusable_input_exits_with_2() {
    let directory = tempdir().unwrap();
    let scenario = "format = 1\nname = 'a'\n[[fault]]\ndo = 'rot'";
    fs::write(directory.path().join("a.toml"), scenario).unwrap();
    for (arguments, message) in [
        ("--seed 1", "no command to test"),
        ("--seed 1 pytest -x", "put it after `--`"),
        ("-- ./missing", "cannot run ./missing: command not found"),
        ("-- echo {endpoints}", "sent no request to the cluster"),
        ("-- echo {endpoints}", "| http://127.0.0.1:"),
        ("--scenario a.toml -- true", "a.toml:4:6: found \"rot\""),
        ("--faults token-expiry -- true", "requires --auth"),
        (
            "--ready false -- true",
            "never became ready (exit status 0)",
        ),
        ("--port 4000 --jobs 2 -- true", "cannot share a port"),
        ("--binary /bin/false -- true", "did not start"),
    ] {
        // This goes through `quorate-sim`, to test that it passes the arguments on.
        let mut command = Command::new(Path::new(crate::BINARY).with_file_name("quorate-sim"));
        let command = command.current_dir(&directory).arg("chaos");
        let (code, output) = finish(command.args(arguments.split(' ')));
        assert_eq!(code, 2, "{arguments}: {output}");
        assert_contains(&output, message);
    }
}

#[tokio::test]
async fn a_time_limit_stops_the_command_and_its_children() {
    for (flag, exit) in [("--timeout", "timed out"), ("--stop-after", "stopped")] {
        let directory = tempdir().unwrap();
        let (_, output) = run(&directory, &[flag, "100ms"], "sleep 600 & sleep 600");
        assert_contains(&output, &format!("sent no request to the cluster ({exit})"));
        wait_until("all processes exit", async || {
            !has_process(directory.path())
        })
        .await;
    }
}

#[tokio::test]
async fn a_signal_leaves_no_processes_or_files() {
    for (signal, code) in [(Signal::INT, Some(130)), (Signal::KILL, None)] {
        let directory = tempdir().unwrap();
        let script = "sleep 600 & echo started; wait";
        let mut tool = Process::spawn(&mut chaos(&directory, &["-v", "--", "sh", "-c", script]));
        tool.wait_for_log("started");
        let files = || fs::read_dir(directory.path()).unwrap().count();
        assert!(has_process(directory.path()) && files() > 0);
        tool.signal(signal);
        assert_eq!(tool.wait_exit().0.code(), code);
        wait_until("all processes exit", async || {
            !has_process(directory.path())
        })
        .await;
        assert_eq!(files(), 0);
    }
}

#[test]
fn a_service_gets_faults_between_its_readiness_and_its_check() {
    let directory = tempdir().unwrap();
    let script = r#"
        put() { post kv/put '{"key": "YQ=="}' | grep -q header; }
        if [ "$1" = workload ]; then
            until put; do :; done
            touch working
            until [ -e restarted ]; do sleep 0.05; done
        elif [ -e ready ]; then
            echo $$ >restarted
            trap 'put; exit 1' TERM
            sleep 600 & wait
        else
            put
            touch ready
            until [ -e working ]; do sleep 0.05; done
            until post kv/put '{"key": "YQ=="}' | wc -c | grep -qx 0; do echo >>retries; done
            exit 7
        fi
    "#;
    let options = [
        "--seed=0",
        "--json",
        "--shrink-runs=0",
        "--scenario=faults.toml",
        "--restart-on=7",
        "--ready=test -e ready",
        "--workload=bash test.sh workload",
        "--check=kill -0 $(cat restarted) && echo still running; false",
    ];
    let (code, output) = run(&directory, &options, script);
    assert_eq!(code, 1, "{output}");
    let read = |path| fs::read_to_string(directory.path().join(path)).unwrap_or_default();
    let result: Value = serde_json::from_str(&read("chaos/0/result.json")).unwrap();
    assert_eq!(result["exit"], "the check failed");
    assert_eq!(result["restarts"], 1);
    // Neither the workload's requests nor the one at shutdown count.
    assert_eq!(result["requests"], 2 + read("retries").len());
    assert_contains(&read("chaos/0/output.log"), "still running");
}

#[test]
fn a_failing_workload_fails_the_seed() {
    let options = [
        "--seed=0",
        "--shrink-runs=0",
        "--ready=test -e up",
        "--workload=false",
    ];
    let (code, output) = run(
        &tempdir().unwrap(),
        &options,
        "post kv/range {}; touch up; sleep 600",
    );
    assert_eq!(code, 1, "{output}");
    assert_contains(&output, "FAILED (the workload failed)");
}

#[test]
fn a_long_lease_is_lost_in_a_short_run() {
    let script = r#"
        until post lease/grant '{"ID": 1, "TTL": 9000}' | grep -E 'TTL|exists'; do :; done
        while post lease/keepalive '{"ID": 1}' | grep -q TTL; do :; done
        exit 1
    "#;
    let options = [
        "--seed=1",
        "--shrink-runs=0",
        "--faults=lease-expiry",
        "--max-lease-ttl=10m",
    ];
    let (_, output) = run(&tempdir().unwrap(), &options, script);
    assert_contains(&output, r#""TTL":"600""#);
    assert_contains(&output, "(revoked, because the TTL is long)");
}

#[test]
fn a_fixed_port_that_is_in_use_is_reported() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (code, output) = run(
        &tempdir().unwrap(),
        &["--port", &address.port().to_string()],
        "",
    );
    assert_eq!(code, 2, "{output}");
    assert_contains(&output, &format!("cannot listen on {address}"));
}

#[test]
fn an_interrupt_keeps_the_seed_that_is_being_shrunk() {
    let directory = tempdir().unwrap();
    let script = "post kv/range {}; mkdir ran && exit 1; kill -INT $PPID; sleep 600";
    let (code, output) = run(&directory, &["--junit=junit.xml"], script);
    assert_eq!(code, 130, "{output}");
    assert_contains(&output, "1 seed: 0 passed, 1 failed.");
    let junit = fs::read_to_string(directory.path().join("junit.xml")).unwrap();
    assert_contains(&junit, "seed 0: FAILED");
}

#[test]
fn a_server_that_ignores_the_path_of_its_peer_url_starts() {
    let directory = tempdir().unwrap();
    let server = Path::new(crate::BINARY).with_file_name("quorate");
    // Like etcd, this server cannot listen for peers on an absolute path.
    let script =
        format!("#!/bin/sh\ncase $* in *peer-urls?unix:///*) exit 1; esac\nexec {server:?} \"$@\"");
    let etcd = directory.path().join("etcd");
    fs::write(&etcd, script).unwrap();
    fs::set_permissions(&etcd, fs::Permissions::from_mode(0o755)).unwrap();
    let (code, output) = run(
        &directory,
        &["--seed=0", "--faults=none", "--binary=etcd"],
        "post kv/range {}",
    );
    assert_eq!(code, 0, "{output}");
}
