//! `quorateutl`: offline tools for data directories, snapshots and backups. Its arguments, output
//! and exit codes match etcdutl 3.7.5.
//!
//! [`cli`] defines the subcommands, most of which have their own module. They read and write data
//! directories through `quorate_core::maintenance::offline`, and print their results through [`output`].
//!
//! Unlike etcdutl, `quorateutl` never modifies a file that it only inspects, and a rejected command
//! leaves no files behind. Log lines go to stderr in etcdutl's format.
#![forbid(unsafe_code)]

mod backup;
mod bump;
mod changes;
mod cli;
mod defrag;
mod destination;
mod digest;
mod failure;
mod files;
mod hashkv;
mod history;
mod key_argument;
mod log;
mod migrate;
mod output;
mod progress;
mod recover;
mod restore;
mod runtime;
mod salvage;
mod sizing;
mod skip_entry;
mod snapshot_file;
mod status;
mod wal_replay;

use std::ffi::OsString;
use std::process::ExitCode;

use quorate_etcd_cli::cobra::{self, Arguments, Parsed};

use crate::failure::{Exit, Failure};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
quorate_server::define_allocator_hooks!();

fn report(failure: &Failure) -> ExitCode {
    eprintln!("Error: {}", failure.message);
    ExitCode::from(failure.exit as u8)
}

fn main() -> ExitCode {
    if let Err(error) = quorate_daemon::signals::install() {
        return report(&Failure::general(error));
    }
    let words: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let Some(word) = words.iter().find(|word| word.to_str().is_none()) {
        return report(&Failure::arguments(format!(
            "{word:?} is not UTF-8; use --quoted for a key, or a symbolic link for a path"
        )));
    }
    match cobra::parse(cli::definition(), words) {
        Parsed::Help(text) => {
            output::write(&text);
            ExitCode::SUCCESS
        }
        Parsed::UnknownCommand(message) => report(&Failure::general(message)),
        Parsed::Misused { message, usage } => {
            eprint!("Error: {message}\n{usage}\nError: {message}\n");
            ExitCode::from(Exit::General as u8)
        }
        Parsed::Run { path, matches } => match cli::run(&path, &Arguments::new(matches)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(failure) => report(&failure),
        },
    }
}
