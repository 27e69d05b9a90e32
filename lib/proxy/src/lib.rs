//! The sub-commands that stand between clients and members: `quorate gateway start`, `quorate grpc-proxy start`.
//!
//! Owns their command lines and their own processes' lives. Nothing here is part of a member: there is no data
//! directory, no core and no consensus.
//!
//! ```text
//!   clients ─► gateway    (bytes, to any member that takes connections) ─► members
//!   clients ─► grpc-proxy (calls; watches and renewals are shared)      ─► members
//! ```
#![forbid(unsafe_code)]

mod discovery;
mod gateway;
mod grpc;
mod listener;
#[cfg(test)]
#[path = "../../../server/tests/members/name_server.rs"]
#[expect(dead_code, reason = "tests with real processes want more of it")]
mod name_server;

use std::io::Write as _;
use std::process::ExitCode;

use quorate_daemon::log::print_last_message;
use quorate_etcd_cli::cobra::{Arguments, CliSpec, Command, Parsed};

/// Runs until the process is ended; all of its arguments come with those that were read.
type Handler = fn(&Arguments, &[String]) -> Result<(), String>;

static CLI: CliSpec<Handler> = CliSpec {
    root: Command::group(
        "quorate",
        "",
        &[
            Command::group(
                "gateway",
                "gateway related command",
                &[
                    Command::<Handler>::new("start", " [flags]", "start the gateway", gateway::run)
                        .with_flags(gateway::FLAGS),
                ],
            ),
            Command::group(
                "grpc-proxy",
                "grpc-proxy related command",
                &[
                    Command::<Handler>::new("start", " [flags]", "start the grpc proxy", grpc::run)
                        .with_flags(grpc::FLAGS),
                ],
            ),
        ],
    ),
    global: &[],
    takes_beginnings: false,
};

/// Runs the sub-command that the arguments begin with, if there is one of that name.
pub fn run(arguments: &[String]) -> Option<ExitCode> {
    let name = arguments.get(1)?;
    if !CLI.root.has_subcommand(name) {
        return None;
    }
    Some(match CLI.parse(&arguments[1..]) {
        Parsed::Help { about, usage } => {
            // A reader that closes the pipe has read enough.
            let _ = write!(std::io::stdout(), "{about}\n\n{usage}");
            ExitCode::SUCCESS
        }
        Parsed::Misused { message, usage } => {
            print_last_message(format!("Error: {message}\n{usage}\n{message}"));
            ExitCode::FAILURE
        }
        Parsed::Run(run, values) => match run(&values, arguments) {
            Ok(()) => ExitCode::SUCCESS,
            Err(message) => {
                print_last_message(format!("{message}\n"));
                ExitCode::FAILURE
            }
        },
    })
}
