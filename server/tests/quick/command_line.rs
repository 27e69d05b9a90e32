//! Command-line tests of the `quorate` binary: exit codes, stdout and stderr.

use std::process::{Command, Output, Stdio};

/// Runs the binary with `variables` as its entire environment.
fn quorate(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(arguments)
        .env_clear()
        .envs(variables.iter().copied())
        .output()
        .unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
fn help_and_version_print_to_stdout_and_exit_with_0() {
    for help in ["-h", "--help", "-help"] {
        let output = quorate(&[help], &[]);
        assert_eq!(output.status.code(), Some(0));
        assert!(
            text(&output.stdout).contains("\n  --listen-client-urls 'http://localhost:2379'\n")
        );
        assert_eq!(text(&output.stderr), "");
    }
    let output = quorate(&["--version"], &[("ETCD_NAME", "ignored")]);
    let lines: Vec<_> = text(&output.stdout).lines().collect();
    assert_eq!(
        (output.status.code(), lines[1]),
        (Some(0), "etcd Version: 3.7.5")
    );
    assert!(
        lines[0].starts_with("quorate Version: ") && lines[2].starts_with("Git SHA: "),
        "{lines:?}"
    );
}

#[test]
fn binary_named_etcd_prints_the_etcd_version_first() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = directory.path().join("etcd");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_quorate"), &etcd).unwrap();
    let output = Command::new(etcd).arg("--version").output();
    let output = output.unwrap();
    let lines: Vec<_> = text(&output.stdout).lines().collect();
    assert_eq!(lines[0], "etcd Version: 3.7.5");
    assert!(
        lines
            .iter()
            .any(|line| line.starts_with("quorate Version: "))
    );
}

/// A broken pipe, as in `quorate --help | head -n 1`, must not fail the command.
#[test]
fn closed_stdout_is_not_an_error() {
    for arguments in [&["--help"][..], &["--version"], &["gateway", "--help"]] {
        let mut process = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // Close the read end of the stdout pipe. This happens before the binary has finished
        // starting, so the binary's first write finds the pipe closed.
        drop(process.stdout.take());
        let output = process.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert_eq!(text(&output.stderr), "");
    }
}

#[test]
fn unknown_flag_prints_usage_and_exits_with_2() {
    let output = quorate(&["--nosuch"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).starts_with("flag provided but not defined: -nosuch\nUsage:\n"));
    assert_eq!(text(&output.stdout), "");
}

/// Parses the last line of stderr as a JSON log record.
fn last_log_line(output: &Output) -> serde_json::Value {
    let line = text(&output.stderr).lines().last().unwrap();
    serde_json::from_str(line).unwrap()
}

#[test]
fn invalid_configuration_is_logged_and_exits_with_1() {
    for (arguments, error) in [
        (["foo", "bar"], "\"foo\" is not a valid flag"),
        (
            ["--discovery-token", "a"],
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        (
            ["--heartbeat-interval", "0"],
            "--heartbeat-interval must be >0 (set to 0ms)",
        ),
    ] {
        let output = quorate(&arguments, &[]);
        assert_eq!(output.status.code(), Some(1));
        let line = last_log_line(&output);
        assert_eq!(
            (&line["level"], &line["msg"]),
            (&"warn".into(), &"failed to verify flags".into())
        );
        assert_eq!(line["error"], error);
    }
}

#[test]
fn unopenable_log_output_fails_startup_and_is_reported_on_stderr() {
    for rotation in ["--enable-log-rotation=false", "--enable-log-rotation"] {
        let output = quorate(&[rotation, "--log-outputs", "/dev/null/log"], &[]);
        assert_eq!(output.status.code(), Some(1));
        let line = last_log_line(&output);
        assert_eq!(line["msg"], "failed to verify flags");
        let error = line["error"].as_str().unwrap();
        assert!(
            error.starts_with("open sink \"/dev/null/log\": open /dev/null/log: "),
            "{error}"
        );
    }
}

#[test]
fn setting_a_flag_and_its_environment_variable_is_fatal() {
    let output = quorate(&["--name", "a"], &[("ETCD_NAME", "a")]);
    assert_eq!(output.status.code(), Some(1));
    let line = last_log_line(&output);
    assert_eq!(
        (&line["level"], &line["environment-variable"]),
        (&"fatal".into(), &"ETCD_NAME".into())
    );
}

#[test]
fn a_setting_that_is_not_utf_8_is_rejected() {
    use std::os::unix::ffi::OsStrExt as _;

    let directory = tempfile::tempdir().unwrap();
    let name = std::ffi::OsStr::from_bytes(b"donn\xe9es");
    let [mut by_flag, mut by_variable, mut proxy] =
        [(); 3].map(|()| Command::new(env!("CARGO_BIN_EXE_quorate")));
    for command in [
        by_flag.arg("--data-dir").arg(name),
        by_variable.env("ETCD_DATA_DIR", name),
        proxy.args(["grpc-proxy", "start", "--namespace"]).arg(name),
    ] {
        let member = quorate_testkit::Process::spawn(command.current_dir(&directory));
        let (status, log) = member.wait_exit();
        assert!(!status.success() && log.contains("is not UTF-8"), "{log}");
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
