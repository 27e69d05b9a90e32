//! Tests of log outputs: rotation, formats and stalled readers.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_testkit::requests::{authenticate, enable_auth};
use quorate_testkit::{Member, READY, quorate_with_shell_setup};

use crate::metrics::Metrics;

/// Returns all files in `directory` except `current`.
fn rotated_files(directory: &Path, current: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap();
    entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path != current)
        .collect()
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn full_log_file_is_rotated_without_losing_lines() {
    const MEGABYTE: usize = 1 << 20;
    let directory = tempfile::tempdir().unwrap();
    let current = directory.path().join("etcd.log");
    // Simulate a nearly full log file from an earlier process, with space for only a few more
    // lines.
    let before = format!("{}\n", "x".repeat(MEGABYTE - 2001));
    std::fs::write(&current, &before).unwrap();
    let mut member = Member::single()
        .with_args(&[
            "--enable-log-rotation",
            &format!("--log-outputs=stderr,{}", current.display()),
            r#"--log-rotation-config-json={"maxsize": 1, "maxbackups": 3}"#,
        ])
        .started();
    member.terminate();

    let rotated = rotated_files(directory.path(), &current);
    assert_eq!(rotated.len(), 1, "{rotated:?}");
    let name = rotated[0].file_name().unwrap().to_string_lossy();
    assert!(
        name.starts_with("etcd-2") && name.ends_with(".log"),
        "{name}"
    );
    let rotated = text(&rotated[0]);
    assert!(rotated.len() <= MEGABYTE && rotated.len() > before.len());
    let all = rotated + &text(&current);
    let lines = all.strip_prefix(&before).unwrap();
    let messages: Vec<String> = lines
        .lines()
        .map(|line| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            line["msg"].as_str().unwrap().to_owned()
        })
        .collect();
    assert_eq!(messages.first().unwrap(), "Running: ");
    assert_eq!(messages.last().unwrap(), "closed etcd server");
    assert!(messages.iter().any(|message| message == READY));
}

#[test]
fn console_format_and_log_level_apply_to_every_output() {
    let directory = tempfile::tempdir().unwrap();
    let (one, two) = (directory.path().join("one"), directory.path().join("two"));
    let outputs = format!("--log-outputs=stderr,{},{}", one.display(), two.display());
    let level = ["--log-format=console", "--log-level=debug", "--logger=zap"];
    let mut member = Member::single()
        .with_args(&level)
        .with_args(&[&outputs])
        .started();
    member.terminate();
    // One file may be a prefix of the other: a line that a background thread logs while the process
    // exits may reach only some of the outputs.
    let (lines, other_lines) = (text(&one), text(&two));
    assert!(
        lines.starts_with(&other_lines) || other_lines.starts_with(&lines),
        "{lines}\n{other_lines}"
    );
    assert!(other_lines.contains("\tready to serve client requests\n"));
    let ready = lines
        .lines()
        .find(|line| line.ends_with("\tready to serve client requests"))
        .unwrap();
    assert_eq!(ready.split('\t').nth(1), Some("info"), "{ready}");
}

fn make_fifo(directory: &Path) -> String {
    let path = directory.join("fifo").display().to_string();
    let status = Command::new("mkfifo").arg(&path).status();
    assert!(status.unwrap().success());
    path
}

/// Makes the member log more text than fits in a pipe's buffer plus the member's own queue of log
/// lines, and checks that it dropped lines.
async fn overflow_log(member: &Member) {
    enable_auth(member.channel()).await;
    let mut auth = member.auth();
    // Each failed login logs the user name, so a long name produces a long line.
    let login = authenticate(&"x".repeat(100_000), "");
    for _ in 0..40 {
        auth.authenticate(login.clone()).await.unwrap_err();
    }
    assert!(Metrics::of(member).value("quorate_log_dropped_lines_total") > 0.0);
}

#[tokio::test]
async fn a_stalled_stderr_blocks_neither_requests_nor_other_outputs_nor_shutdown() {
    let directory = tempfile::tempdir().unwrap();
    // The test captures only the process's stderr, but needs to see its stdout. Redirect stdout to
    // the captured descriptor. Then redirect stderr to a FIFO that is never read.
    let setup = format!("exec 1>&2 2<>{}", make_fifo(directory.path()));
    let member = Member::single().with_shell_setup(&setup);
    let mut member = member
        .with_args(&["--log-outputs=stderr,/dev/stdout"])
        .started();
    overflow_log(&member).await;
    member.terminate();
}

#[tokio::test]
async fn late_fifo_reader_receives_a_dropped_lines_notice() {
    let directory = tempfile::tempdir().unwrap();
    let fifo = make_fifo(directory.path());
    let outputs = format!("--log-outputs=stderr,file://{fifo}");
    let member = Member::single().with_args(&[&outputs]).started();
    overflow_log(&member).await;
    let mut lines = BufReader::new(std::fs::File::open(&fifo).unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("dropped-lines")));
}

#[test]
fn a_fatal_error_exits_with_1_if_stderr_is_stalled_closed_or_full() {
    let directory = tempfile::tempdir().unwrap();
    let fifo = make_fifo(directory.path());
    let fill = format!("dd if=/dev/zero of={fifo} oflag=nonblock 2>/dev/null || true");
    let setups = [
        format!("exec 2<>{fifo}; {fill}"),
        format!("exec 3<>{fifo} 2>{fifo} 3<&-"),
        "exec 2>/dev/full".to_owned(),
    ];
    for setup in setups {
        let commands = [
            &["--name=a", "--initial-cluster=?"][..],
            &["gateway", "start", "--listen-addr=?"],
        ];
        let children =
            commands.map(|arguments| quorate_with_shell_setup(&setup).args(arguments).spawn());
        for child in children {
            assert_eq!(child.unwrap().wait().unwrap().code(), Some(1), "{setup}");
        }
    }
}

#[test]
fn an_ineffective_security_setting_is_logged_as_an_error() {
    let member = Member::single()
        .with_args(&["--client-crl-file=crl.pem"])
        .started();
    let log = member.log().text();
    let line = log
        .lines()
        .find(|it| it.contains("a security setting has no effect"));
    assert!(
        line.is_some_and(|it| it.contains(r#""level":"error""#)),
        "{log}"
    );
}
