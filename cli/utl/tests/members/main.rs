//! Integration tests that run `quorateutl` on the files of real members, and then start members
//! from the files that it writes. The tests need the `quorate` binary in the same Cargo target
//! directory. `cargo test --workspace` builds that binary.

mod automatic;
mod backup;
mod copied_database;
mod directories;
mod history;
mod live_directories;
mod recover;
mod repair;
mod runbooks;
mod skip_entry;
mod undo;

use std::path::Path;
use std::process::{Command, Output};

use quorate_testkit::{Member, initial_cluster};

/// Runs `quorateutl` in a directory.
fn quorateutl(directory: impl AsRef<Path>, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorateutl"));
    command.current_dir(directory).args(arguments);
    command.output().unwrap()
}

/// Runs `quorateutl`, asserts that it succeeds, and returns its stdout.
fn run_ok(directory: impl AsRef<Path>, arguments: &[&str]) -> String {
    let output = quorateutl(directory, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `quorateutl`, asserts that it exits with `code`, and returns its error message.
fn run_failing(directory: impl AsRef<Path>, arguments: &[&str], code: i32) -> String {
    let output = quorateutl(directory, arguments);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let stderr = String::from_utf8(output.stderr).unwrap();
    let start = stderr.find("Error: ").unwrap();
    stderr[start..].trim_end().to_owned()
}

/// Runs the restore `command` for `cluster[index]`. Asserts that it succeeds, and returns its
/// stdout and stderr.
fn restore_member(command: &[&str], cluster: &[Member], index: usize) -> (String, String) {
    let member = &cluster[index];
    let flags = [
        ["--data-dir", member.data_dir.to_str().unwrap()],
        ["--name", &member.name],
        ["--initial-cluster", &initial_cluster(cluster)],
        ["--initial-advertise-peer-urls", &member.peer_url],
    ];
    let output = quorateutl(".", &[command, flags.as_flattened()].concat());
    assert!(output.status.success(), "{output:?}");
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr))
}
