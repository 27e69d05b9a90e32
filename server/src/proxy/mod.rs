//! The proxy subcommands: the TCP gateway (`quorate gateway start`) and the gRPC proxy
//! (`quorate grpc-proxy start`).
//!
//! Each runs as its own process, with its own flags. A proxy is not a cluster member: it stores no
//! keys and takes no part in consensus.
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
//!     quorate_server::proxy::run(&arguments)
//! };
//! assert_eq!(run("quorate gateway start --help"), Some(ExitCode::SUCCESS));
//! assert_eq!(run("quorate --name m1"), None);
//! ```

mod discovery;
mod gateway;
mod grpc;
mod listener;

use std::io::Write as _;
use std::process::ExitCode;

use clap::Command;
use quorate_daemon::log::print_last_message;
use quorate_etcd_cli::cobra::{self, Arguments, Parsed};

/// Runs the proxy subcommand named by `arguments[1]`. Returns `None` if that argument is not a
/// proxy subcommand.
pub fn run(arguments: &[String]) -> Option<ExitCode> {
    let run = match arguments.get(1)?.as_str() {
        "gateway" => gateway::run,
        "grpc-proxy" => grpc::run,
        _ => return None,
    };
    let result = match parse(&arguments[1..]) {
        Parsed::Help(text) => {
            // Ignore write errors, such as a reader closing the pipe early.
            let _ = write!(std::io::stdout(), "{text}");
            Ok(())
        }
        Parsed::UnknownCommand(message) => Err(message),
        Parsed::Misused { message, usage } => Err(format!("Error: {message}\n{usage}\n{message}")),
        Parsed::Run { matches, .. } => run(&Arguments::new(matches), arguments),
    };
    Some(match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            print_last_message(format!("{message}\n"));
            ExitCode::FAILURE
        }
    })
}

/// Runs `quorate grpc-proxy start` with `flags` on the current simulated machine.
#[cfg(madsim)]
pub async fn simulate_grpc_proxy(flags: &[String]) -> Result<(), String> {
    let arguments = [&["grpc-proxy".to_owned(), "start".to_owned()], flags].concat();
    match parse(&arguments) {
        Parsed::Run { matches, .. } => grpc::serve(&Arguments::new(matches), &arguments).await,
        Parsed::UnknownCommand(message) | Parsed::Misused { message, .. } => Err(message),
        Parsed::Help(_) => Ok(()),
    }
}

/// Parses the words that follow the binary's name.
fn parse(words: &[String]) -> Parsed {
    let start = |about, flags| cobra::command_with_flags("start", about, flags);
    let definition = Command::new("quorate").subcommands([
        Command::new("gateway")
            .about("gateway related command")
            .subcommand(start("start the gateway", gateway::FLAGS)),
        Command::new("grpc-proxy")
            .about("grpc-proxy related command")
            .subcommand(start("start the grpc proxy", grpc::FLAGS)),
    ]);
    cobra::parse(definition, words.iter().map(Into::into).collect())
}
