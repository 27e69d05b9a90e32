//! Running a command: results, reports, errors and cleanup.

use std::fs;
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
        until post kv/put '{"key": "PC9zY3JpcHQ+Jhs=", "prev_kv": true}' | grep -q header; do :; done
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
        "  Report: chaos/3/report.html\n",
        "  Reproduce: quorate-sim chaos --seed 3 --scenario faults.toml -- bash test.sh\n",
    ] {
        assert_contains(&output, line);
    }
    let read = |path| fs::read_to_string(directory.path().join(path)).unwrap();
    assert_contains(&read("ci/junit.xml"), "tests=\"1\" failures=\"1\"");
    assert_contains(&read("ci/junit.xml"), "put &lt;/script&gt;&amp;");
    assert_contains(&read("chaos/3/report.html"), "put \\u003c/script>&");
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
