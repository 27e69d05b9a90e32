//! quoratectl: a command-line client with the same arguments, output and exit codes as etcdctl
//! 3.7.4.
//!
//! ```text
//!   arguments ─► cli ─► commands/* ─► Session (globals) ─► net::client ─► a server
//!                          │
//!                          └─► output: simple, fields, json, table, protobuf
//! ```
//!
//! This crate builds requests and formats responses; the client library manages connections. An
//! unsupported etcdctl feature is rejected with an error, never silently ignored.
#![forbid(unsafe_code)]

mod cli;
mod cobra;
mod commands;
mod console;
mod failure;
mod globals;
mod json;
mod output;
mod password;
mod range;
mod words;

use std::process::ExitCode;

fn main() -> ExitCode {
    match cli::run(std::env::args_os().collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
