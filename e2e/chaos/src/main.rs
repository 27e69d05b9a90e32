//! The binary behind `quorate-sim chaos`: runs any program that uses etcd against a real cluster
//! under faults, and judges how the program behaves. `README.md` is the reference.
//!
//! ```text
//!   program ──► proxy ──► member ◄──► peer proxies ◄──► other members
//!                │  ▲        │
//!                │  injector ┤ (schedule: which message starts which fault)
//!                ▼           ▼
//!              trace ◄── recorder          trace ──► verdicts ──► shrinking, reports
//! ```
//!
//! `plan`, `schedule`, `trace`, `verdict` and `shrink` make all decisions, and do no I/O.
#![forbid(unsafe_code)]

mod api;
mod cli;
mod cluster;
mod command;
mod injector;
mod outcome;
mod plan;
mod port;
mod program;
mod proxy;
mod reaper;
mod report;
mod run;
mod schedule;
mod search;
mod shrink;
mod state;
mod trace;
mod verdict;

use std::process::ExitCode;

use clap::Parser as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

fn main() -> ExitCode {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|it| it == reaper::ARGUMENT)
    {
        reaper::main();
        return ExitCode::SUCCESS;
    }
    let arguments = cli::Arguments::try_parse().unwrap_or_else(|mut error| {
        let is_stray = matches!(
            error.kind(),
            ErrorKind::UnknownArgument | ErrorKind::ArgumentConflict | ErrorKind::InvalidSubcommand
        );
        if is_stray && !std::env::args_os().any(|it| it == "--") {
            let tip = "to test a command, put it after `--`";
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![tip.into()]),
            );
        }
        error.exit()
    });
    let result = match arguments {
        cli::Arguments {
            serve: Some(cli::Serve::Serve { console, options }),
            ..
        } => search::serve(&options, console),
        arguments => search::search(&arguments),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}
