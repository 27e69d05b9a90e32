//! The proxy subcommands: the TCP gateway (`quorate gateway start`) and the gRPC proxy
//! (`quorate grpc-proxy start`).
//!
//! Each runs as its own process, with its own flags. A proxy is not a cluster member: it stores no
//! keys and takes no part in consensus. This crate is internal to Quorate.
//!
//! ```text
//!   clients ─► gateway    (forwards TCP connections to any reachable member) ─► members
//!   clients ─► grpc-proxy (forwards RPCs; coalesces watches and keep-alives) ─► members
//! ```
//!
//! # Example
//! The `quorate` binary first passes its command line to [`run`]. If the command line is not a
//! proxy subcommand, `run` returns `None`, and the binary starts a member instead:
//!
//! ```
//! use std::process::ExitCode;
//!
//! let run = |line: &str| {
//!     let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
//!     quorate_proxy::run(&arguments)
//! };
//! assert_eq!(run("quorate gateway start --help"), Some(ExitCode::SUCCESS));
//! assert_eq!(run("quorate --name m1"), None);
//! ```
#![forbid(unsafe_code)]

mod discovery;
mod gateway;
mod grpc;
mod listener;

use std::io::Write as _;
use std::process::ExitCode;

use quorate_daemon::log::print_last_message;
use quorate_etcd_cli::cobra::{Arguments, CliSpec, Command, Parsed};

/// The entry point of a subcommand, which runs until the process is terminated. It receives the
/// parsed flags and the raw command line.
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

/// Runs the proxy subcommand named by `arguments[1]`. Returns `None` if that argument is not a
/// proxy subcommand.
pub fn run(arguments: &[String]) -> Option<ExitCode> {
    let name = arguments.get(1)?;
    if !CLI.root.has_subcommand(name) {
        return None;
    }
    Some(match CLI.parse(&arguments[1..]) {
        Parsed::Help { about, usage } => {
            // Ignore write errors, such as a reader closing the pipe early.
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

/// Runs `quorate grpc-proxy start` with `flags` on the current simulated machine.
#[cfg(madsim)]
#[doc(hidden, alias = "unstable")]
pub async fn simulate_grpc_proxy(flags: &[String]) -> Result<(), String> {
    let arguments = [&["grpc-proxy".to_owned(), "start".to_owned()], flags].concat();
    match CLI.parse(&arguments) {
        Parsed::Run(_, values) => grpc::serve(&values, &arguments).await,
        Parsed::Misused { message, .. } => Err(message),
        Parsed::Help { .. } => Ok(()),
    }
}
