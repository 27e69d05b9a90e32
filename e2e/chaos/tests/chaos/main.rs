//! Tests of the `quorate-sim-chaos` binary with real members. They need the workspace's other
//! binaries, which `cargo test-slow` builds.

mod command;
mod faults;

use std::ffi::OsStr;
use std::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_quorate-sim-chaos");

/// Returns a command that keeps all of its files, including temporary ones, in `directory`.
fn command_in(directory: &tempfile::TempDir, binary: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(binary);
    command
        .current_dir(directory)
        .env("TMPDIR", directory.path());
    command
}

fn chaos(directory: &tempfile::TempDir, arguments: &[&str]) -> Command {
    let mut command = command_in(directory, BINARY);
    command.args(arguments);
    command
}
