//! `chaos`: tests a client program against a real cluster under faults. The work is delegated to a
//! separate binary, because this crate must not use sockets.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::CommandResult;
use super::real::sibling_binary;

const RUNNER: &str = "quorate-sim-chaos";

/// Replaces this process with the runner, so that signals reach the runner directly.
pub(super) fn run(mut arguments: Vec<OsString>) -> CommandResult {
    // clap drops a leading `--`, which the runner needs to tell the command from a subcommand.
    let preceding = std::env::args_os().rev().nth(arguments.len());
    if preceding.is_some_and(|argument| argument == "--") {
        arguments.insert(0, "--".into());
    }
    let runner = sibling_binary(RUNNER, RUNNER)?;
    let error = Command::new(&runner).args(arguments).exec();
    Err(format!("cannot run {}: {error}", runner.display()).into())
}
