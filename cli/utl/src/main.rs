//! `quorateutl`: offline tools for data directories, snapshots and backups. Its arguments, output
//! and exit codes match etcdutl 3.7.5.
//!
//! [`CLI`] defines the subcommands, most of which have their own module. They read and write data
//! directories through `quorate_core::offline`, and print their results through [`output`].
//!
//! Unlike etcdutl, `quorateutl` never modifies a file that it only inspects, and a rejected command
//! leaves no files behind. Log lines go to stderr in etcdutl's format.
#![forbid(unsafe_code)]

mod backup;
mod bump;
mod changes;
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

use std::process::ExitCode;

use quorate_etcd_cli::cobra::completion::SHELLS;
use quorate_etcd_cli::cobra::lookup::find_command_word;
use quorate_etcd_cli::cobra::{Arguments, CliSpec, Command, Flag, Kind, Parsed, PositionalArgs};
use quorate_proto::ETCD_VERSION;

use crate::failure::{Exit, Failure};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
quorate_server::define_allocator_hooks!();

/// The binary's name, as shown in usage and error messages.
const NAME: &str = "quorateutl";

/// The function that implements a subcommand.
type Handler = fn(&Arguments) -> Result<(), Failure>;

static CLI: CliSpec<Handler> = CliSpec {
    root: Command::group(
        NAME,
        "",
        &[
            Command::group(
                "backup",
                "Lists, verifies and restores automatic backups (not in etcdutl)",
                &[
                    Command::<Handler>::new(
                        "export",
                        " <directory | s3://bucket/prefix | snapshot> <key> [flags]",
                        "Writes keys as of a revision or time to a pipe, for `quoratectl undo`",
                        backup::export::run,
                    )
                    .with_flags(backup::export::FLAGS),
                    Command::<Handler>::new(
                        "list",
                        " <directory | s3://bucket/prefix> [flags]",
                        "Lists the ranges of times and revisions that can be restored",
                        backup::list::run,
                    )
                    .with_positional(PositionalArgs::One)
                    .with_flags(backup::list::FLAGS),
                    Command::<Handler>::new(
                        "restore",
                        " <directory | s3://bucket/prefix | snapshot> --data-dir {output dir} [flags]",
                        "Restores a revision or a point in time to a new data directory",
                        backup::restore::run,
                    )
                    .with_positional(PositionalArgs::One)
                    .with_flags(backup::restore::FLAGS),
                    Command::<Handler>::new(
                        "verify",
                        " <directory | s3://bucket/prefix | snapshot> [flags]",
                        "Verifies a backup by restoring it to a temporary directory",
                        backup::verify::run,
                    )
                    .with_positional(PositionalArgs::One)
                    .with_flags(backup::verify::FLAGS),
                ],
            ),
            Command::<Handler>::new(
                "completion",
                " [bash|zsh|fish|powershell]",
                "Generate completion script",
                completion,
            )
            .with_positional(PositionalArgs::OneOf(SHELLS)),
            Command::<Handler>::new(
                "defrag",
                " [flags]",
                "Defragments the storage of the etcd",
                defrag::run,
            )
            .with_flags(defrag::FLAGS),
            Command::<Handler>::new(
                "hashkv",
                " <filename> [flags]",
                "Prints the KV history hash of a given file",
                hashkv::run,
            )
            .with_positional(PositionalArgs::One)
            .with_flags(hashkv::FLAGS),
            Command::<Handler>::new(
                "history",
                " <backup target | snapshot | data dir> <key> [flags]",
                "Lists who changed a key or prefix, and when (not in etcdutl)",
                history::run,
            )
            .with_flags(history::FLAGS),
            Command::<Handler>::new(
                "migrate",
                " [flags]",
                "Migrates schema of etcd data dir files to make them compatible with different etcd version",
                migrate::run,
            )
            .with_flags(migrate::FLAGS),
            Command::<Handler>::new(
                "recover",
                " --data-dir {data dir} [flags]",
                "Creates a new single-member cluster after permanent quorum loss (not in etcdutl)",
                recover::run,
            )
            .with_flags(recover::FLAGS),
            Command::<Handler>::new(
                "salvage",
                " <data dir>... --output {snapshot} [flags]",
                "Writes a snapshot from damaged data directories (not in etcdutl)",
                salvage::run,
            )
            .with_flags(salvage::FLAGS),
            Command::<Handler>::new(
                "sizing",
                " --nodes {number} | --from {snapshot} [flags]",
                "Estimates the memory, disk space and quota that a member needs (not in etcdutl)",
                sizing::run,
            )
            .with_flags(sizing::FLAGS),
            Command::<Handler>::new(
                "skip-entry",
                " --data-dir {data dir} --index {index} [flags]",
                "Replaces a Raft log entry that this version cannot apply with a no-op (not in \
                 etcdutl)",
                skip_entry::run,
            )
            .with_flags(skip_entry::FLAGS),
            Command::group(
                "snapshot",
                "Manages etcd node snapshots",
                &[
                    Command::<Handler>::new(
                        "restore",
                        " <filename> --data-dir {output dir} [options] [flags]",
                        "Restores an etcd member snapshot to an etcd directory",
                        restore::run,
                    )
                    .with_flags(restore::FLAGS),
                    Command::<Handler>::new(
                        "status",
                        " <filename> [flags]",
                        "Gets backend snapshot status of a given file",
                        status::run,
                    )
                    .with_flags(status::FLAGS),
                ],
            ),
            Command::<Handler>::new(
                "version",
                " [flags]",
                "Prints the version of etcdutl",
                version,
            ),
        ],
    ),
    global: &[
        backup::encryption::ALLOW_UNENCRYPTED,
        backup::encryption::KEY_FILE,
        Flag::new(
            "timeout",
            Kind::Duration,
            "10s",
            "time to wait to obtain a file lock on db file, 0 to block indefinitely",
        ),
        Flag::new(
            "write-out",
            Kind::Text,
            "simple",
            "set the output format (fields, json, protobuf, simple, table)",
        )
        .short('w'),
    ],
    takes_beginnings: true,
};

/// Prints the completion script for the given shell.
fn completion(arguments: &Arguments) -> Result<(), Failure> {
    output::write(&CLI.completion(&arguments.positional[0]));
    Ok(())
}

/// Prints the emulated etcdutl version, in the format that scripts parse.
fn version(_: &Arguments) -> Result<(), Failure> {
    output::write(&format!(
        "etcdutl version: {ETCD_VERSION}\nAPI version: 3.7\n"
    ));
    Ok(())
}

/// Returns the arguments. Converting one lossily would name another directory or key.
fn utf8_arguments() -> Result<Vec<String>, String> {
    let decode = |word: std::ffi::OsString| {
        word.into_string().map_err(|word| {
            format!("{word:?} is not UTF-8; use --quoted for a key, or a symbolic link for a path")
        })
    };
    std::env::args_os().skip(1).map(decode).collect()
}

fn report(failure: &Failure) -> ExitCode {
    eprintln!("Error: {}", failure.message);
    ExitCode::from(failure.exit as u8)
}

fn main() -> ExitCode {
    if let Err(error) = quorate_daemon::internal::install_signal_handlers() {
        return report(&Failure::general(error));
    }
    let mut raw_arguments = match utf8_arguments() {
        Ok(arguments) => arguments,
        Err(message) => return report(&Failure::arguments(message)),
    };
    // Released versions accept `h` for `hashkv`, although `history` starts with it too.
    if let Some(at) = find_command_word(&raw_arguments, &[])
        && raw_arguments[at] == "h"
    {
        raw_arguments[at] = "hashkv".to_owned();
    }
    match CLI.parse(&raw_arguments) {
        Parsed::Help { usage, .. } => {
            output::write(&usage);
            ExitCode::SUCCESS
        }
        Parsed::Misused { message, usage } => {
            eprint!("Error: {message}\n{usage}\nError: {message}\n");
            ExitCode::from(Exit::General as u8)
        }
        Parsed::Run(run, arguments) => match run(&arguments) {
            Ok(()) => ExitCode::SUCCESS,
            Err(failure) => report(&failure),
        },
    }
}
