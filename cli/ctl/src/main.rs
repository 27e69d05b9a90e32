//! quoratectl: a command-line client with the same arguments, output and exit codes as etcdctl
//! 3.7.5.
//!
//! `cli` parses the arguments and runs one of the `commands`. The command opens a
//! `globals::Session`, sends its requests through the session's `quorate_net` client, and passes
//! the responses to `output`, which prints them in the format chosen by `--write-out`.
//!
//! This crate builds requests and formats responses; the client library manages connections. An
//! unsupported etcdctl feature is rejected with an error, never silently ignored.
#![forbid(unsafe_code)]

mod cli;
mod commands;
mod conditional;
mod console;
mod failure;
mod globals;
mod health;
mod json;
mod leased;
mod output;
mod password;
mod prefixes;
mod range;
mod words;

use std::process::ExitCode;

fn main() -> ExitCode {
    match cli::run(std::env::args_os().skip(1).collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
