//! quorateutl: what is done to files while no server works on them, equal to etcdutl 3.7.4 in arguments, output and exit
//! codes.
//!
//! ```text
//!   arguments ─► PROGRAM ─► status, hashkv, restore, backup, defrag, migrate, recover, … ─► core::offline ─► MmapDisk
//!                                └─► output: simple, fields, json, table
//! ```
//!
//! A file that is only looked at is never changed, and nothing is left behind by a command that is refused; etcdutl is
//! less strict with both. What it logs stands in the same form on stderr.
#![forbid(unsafe_code)]

mod backup;
mod defrag;
mod destination;
mod failure;
mod files;
mod hashkv;
mod log;
mod migrate;
mod output;
mod progress;
mod recover;
mod restore;
mod sizing;
mod skip_entry;
mod status;
mod wal_replay;

use std::process::ExitCode;

use quorate_etcd_cli::cobra::completion::SHELLS;
use quorate_etcd_cli::cobra::{Arguments, Command, Flag, Kind, Parsed, Program, Take};
use quorate_proto::ETCD_VERSION;

use crate::failure::{Exit, Failure};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The binary's name, in usage and errors.
const NAME: &str = "quorateutl";

/// What carries out a command.
type Run = fn(&Arguments) -> Result<(), Failure>;

static PROGRAM: Program<Run> = Program {
    root: Command::group(
        NAME,
        "",
        &[
            Command::group(
                "backup",
                "Lists, verifies and restores automatic backups (not in etcdutl)",
                &[
                    Command::<Run>::new(
                        "list",
                        " <directory | s3://bucket/prefix> [flags]",
                        "Lists the ranges of times and revisions that can be restored",
                        backup::list::run,
                    )
                    .taking(Take::One)
                    .with(backup::list::FLAGS),
                    Command::<Run>::new(
                        "restore",
                        " <directory | s3://bucket/prefix> --data-dir {output dir} [flags]",
                        "Restores a revision or a point in time to a new data directory",
                        backup::restore::run,
                    )
                    .taking(Take::One)
                    .with(backup::restore::FLAGS),
                    Command::<Run>::new(
                        "verify",
                        " <directory | s3://bucket/prefix> [flags]",
                        "Verifies a backup by restoring it to a temporary directory",
                        backup::verify::run,
                    )
                    .taking(Take::One)
                    .with(backup::verify::FLAGS),
                ],
            ),
            Command::<Run>::new(
                "completion",
                " [bash|zsh|fish|powershell]",
                "Generate completion script",
                completion,
            )
            .taking(Take::OneOf(SHELLS)),
            Command::<Run>::new(
                "defrag",
                " [flags]",
                "Defragments the storage of the etcd",
                defrag::run,
            )
            .with(defrag::FLAGS),
            Command::<Run>::new(
                "hashkv",
                " <filename> [flags]",
                "Prints the KV history hash of a given file",
                hashkv::run,
            )
            .taking(Take::One)
            .with(hashkv::FLAGS),
            Command::<Run>::new(
                "migrate",
                " [flags]",
                "Migrates schema of etcd data dir files to make them compatible with different etcd version",
                migrate::run,
            )
            .with(migrate::FLAGS),
            Command::<Run>::new(
                "recover",
                " --data-dir {data dir} [flags]",
                "Creates a new single-member cluster after permanent quorum loss (not in etcdutl)",
                recover::run,
            )
            .with(recover::FLAGS),
            Command::<Run>::new(
                "sizing",
                " --nodes {number} | --from {snapshot} [flags]",
                "Estimates the memory, disk space and quota that a member needs (not in etcdutl)",
                sizing::run,
            )
            .with(sizing::FLAGS),
            Command::<Run>::new(
                "skip-entry",
                " --data-dir {data dir} --index {index} [flags]",
                "Replaces a Raft log entry that this version cannot apply with a no-op (not in \
                 etcdutl)",
                skip_entry::run,
            )
            .with(skip_entry::FLAGS),
            Command::group(
                "snapshot",
                "Manages etcd node snapshots",
                &[
                    Command::<Run>::new(
                        "restore",
                        " <filename> --data-dir {output dir} [options] [flags]",
                        "Restores an etcd member snapshot to an etcd directory",
                        restore::run,
                    )
                    .with(restore::FLAGS),
                    Command::<Run>::new(
                        "status",
                        " <filename> [flags]",
                        "Gets backend snapshot status of a given file",
                        status::run,
                    ),
                ],
            ),
            Command::<Run>::new(
                "version",
                " [flags]",
                "Prints the version of etcdutl",
                version,
            ),
        ],
    ),
    global: &[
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

/// Scripts that complete commands and flags in a shell.
fn completion(arguments: &Arguments) -> Result<(), Failure> {
    output::write(&PROGRAM.completion(&arguments.positional[0]));
    Ok(())
}

/// The etcdutl that this one equals, in the lines that tools read.
fn version(_: &Arguments) -> Result<(), Failure> {
    output::write(&format!(
        "etcdutl version: {ETCD_VERSION}\nAPI version: 3.7\n"
    ));
    Ok(())
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args_os()
        .skip(1)
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    match PROGRAM.parse(&words) {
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
            Err(failure) => {
                eprintln!("Error: {}", failure.message);
                ExitCode::from(failure.exit as u8)
            }
        },
    }
}
