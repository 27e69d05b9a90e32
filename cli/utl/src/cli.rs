//! The table of subcommands, and clap's definition of the command line.

use clap::Command;
use quorate_etcd_cli::cobra::{self, Arguments, Flag, Kind, error_messages};
use quorate_proto::ETCD_VERSION;

use crate::failure::Failure;
use crate::{
    backup, defrag, hashkv, history, migrate, output, recover, restore, salvage, sizing,
    skip_entry, status,
};

const NAME: &str = "quorateutl";

struct Subcommand {
    /// The command's name, after that of its group if it has one.
    path: &'static str,
    /// The rest of the usage line.
    usage: &'static str,
    about: &'static str,
    flags: &'static [Flag],
    /// Whether the command needs exactly one positional argument. Other commands check their own.
    takes_one_argument: bool,
    run: fn(&Arguments) -> Result<(), Failure>,
}

/// The name and description of each group of subcommands.
const GROUPS: [(&str, &str); 2] = [
    (
        "backup",
        "Lists, verifies and restores automatic backups (not in etcdutl)",
    ),
    ("snapshot", "Manages etcd node snapshots"),
];

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand {
        path: "backup export",
        usage: "<directory | s3://bucket/prefix | snapshot> <key> [flags]",
        about: "Writes keys as of a revision or time to a pipe, for `quoratectl undo`",
        flags: backup::export::FLAGS,
        takes_one_argument: false,
        run: backup::export::run,
    },
    Subcommand {
        path: "backup list",
        usage: "<directory | s3://bucket/prefix> [flags]",
        about: "Lists the ranges of times and revisions that can be restored",
        flags: backup::list::FLAGS,
        takes_one_argument: true,
        run: backup::list::run,
    },
    Subcommand {
        path: "backup restore",
        usage: "<directory | s3://bucket/prefix | snapshot> --data-dir {output dir} [flags]",
        about: "Restores a revision or a point in time to a new data directory",
        flags: backup::restore::FLAGS,
        takes_one_argument: true,
        run: backup::restore::run,
    },
    Subcommand {
        path: "backup verify",
        usage: "<directory | s3://bucket/prefix | snapshot> [flags]",
        about: "Verifies a backup by restoring it to a temporary directory",
        flags: backup::verify::FLAGS,
        takes_one_argument: true,
        run: backup::verify::run,
    },
    Subcommand {
        path: "completion",
        usage: "[bash|zsh|fish|powershell]",
        about: "Generate completion script",
        flags: &[],
        takes_one_argument: false,
        run: completion,
    },
    Subcommand {
        path: "defrag",
        usage: "[flags]",
        about: "Defragments the storage of the etcd",
        flags: defrag::FLAGS,
        takes_one_argument: false,
        run: defrag::run,
    },
    Subcommand {
        path: "hashkv",
        usage: "<filename> [flags]",
        about: "Prints the KV history hash of a given file",
        flags: hashkv::FLAGS,
        takes_one_argument: true,
        run: hashkv::run,
    },
    Subcommand {
        path: "history",
        usage: "<backup target | snapshot | data dir> <key> [flags]",
        about: "Lists who changed a key or prefix, and when (not in etcdutl)",
        flags: history::FLAGS,
        takes_one_argument: false,
        run: history::run,
    },
    Subcommand {
        path: "migrate",
        usage: "[flags]",
        about: "Migrates schema of etcd data dir files to make them compatible with different etcd version",
        flags: migrate::FLAGS,
        takes_one_argument: false,
        run: migrate::run,
    },
    Subcommand {
        path: "recover",
        usage: "--data-dir {data dir} [flags]",
        about: "Creates a new single-member cluster after permanent quorum loss (not in etcdutl)",
        flags: recover::FLAGS,
        takes_one_argument: false,
        run: recover::run,
    },
    Subcommand {
        path: "salvage",
        usage: "<data dir>... --output {snapshot} [flags]",
        about: "Writes a snapshot from damaged data directories (not in etcdutl)",
        flags: salvage::FLAGS,
        takes_one_argument: false,
        run: salvage::run,
    },
    Subcommand {
        path: "sizing",
        usage: "--nodes {number} | --from {snapshot} [flags]",
        about: "Estimates the memory, disk space and quota that a member needs (not in etcdutl)",
        flags: sizing::FLAGS,
        takes_one_argument: false,
        run: sizing::run,
    },
    Subcommand {
        path: "skip-entry",
        usage: "--data-dir {data dir} --index {index} [flags]",
        about: "Replaces a Raft log entry that this version cannot apply with a no-op (not in \
                etcdutl)",
        flags: skip_entry::FLAGS,
        takes_one_argument: false,
        run: skip_entry::run,
    },
    Subcommand {
        path: "snapshot restore",
        usage: "<filename> --data-dir {output dir} [options] [flags]",
        about: "Restores an etcd member snapshot to an etcd directory",
        flags: restore::FLAGS,
        takes_one_argument: false,
        run: restore::run,
    },
    Subcommand {
        path: "snapshot status",
        usage: "<filename> [flags]",
        about: "Gets backend snapshot status of a given file",
        flags: status::FLAGS,
        takes_one_argument: false,
        run: status::run,
    },
    Subcommand {
        path: "version",
        usage: "[flags]",
        about: "Prints the version of etcdutl",
        flags: &[],
        takes_one_argument: false,
        run: version,
    },
];

const TIMEOUT: Flag = Flag::new(
    "timeout",
    Kind::Duration,
    "10s",
    "time to wait to obtain a file lock on db file, 0 to block indefinitely",
);

const WRITE_OUT: Flag = Flag::new(
    "write-out",
    Kind::Text,
    "simple",
    "set the output format (fields, json, protobuf, simple, table)",
);

/// Returns clap's definition of all commands and flags.
pub(crate) fn definition() -> Command {
    let global_flags = [
        backup::encryption::ALLOW_UNENCRYPTED.definition(),
        backup::encryption::KEY_FILE.definition(),
        TIMEOUT.definition(),
        WRITE_OUT.definition().short('w'),
    ];
    let mut root = Command::new(NAME)
        .args_override_self(true)
        .args(global_flags.map(|flag| flag.global(true).help_heading("Global flags")))
        .subcommands(GROUPS.map(|(name, about)| Command::new(name).about(about)));
    for subcommand in SUBCOMMANDS {
        root = match subcommand.path.split_once(' ') {
            Some((group, name)) => {
                root.mut_subcommand(group, |it| it.subcommand(subcommand.definition(name)))
            }
            None => root.subcommand(subcommand.definition(subcommand.path)),
        };
    }
    // Clap sorts the commands of equal display order by name.
    root.mut_subcommands(|command| command.display_order(0))
}

/// Runs the subcommand at `path`.
pub(crate) fn run(path: &str, arguments: &Arguments) -> Result<(), Failure> {
    let subcommand = SUBCOMMANDS.iter().find(|it| it.path == path);
    let subcommand = subcommand.expect("the parser selects only commands of the table");
    let given = arguments.positional.len();
    if subcommand.takes_one_argument && given != 1 {
        let (message, usage) = (
            error_messages::not_one_argument(given),
            subcommand.usage_line(),
        );
        return Err(Failure::general(format!("{message}\nUsage: {usage}")));
    }
    (subcommand.run)(arguments)
}

impl Subcommand {
    fn definition(&self, name: &'static str) -> Command {
        cobra::command_with_flags(name, self.about, self.flags).override_usage(self.usage_line())
    }

    fn usage_line(&self) -> String {
        format!("{NAME} {} {}", self.path, self.usage)
    }
}

/// Prints the completion script for the given shell.
fn completion(arguments: &Arguments) -> Result<(), Failure> {
    let script = cobra::completion::script(definition(), &arguments.positional);
    output::write(&script.map_err(Failure::general)?);
    Ok(())
}

/// Prints the emulated etcdutl version, in the format that scripts parse.
fn version(_: &Arguments) -> Result<(), Failure> {
    output::write(&format!(
        "etcdutl version: {ETCD_VERSION}\nAPI version: 3.7\n"
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn clap_definition_is_valid() {
        super::cobra::adapt_flags(super::definition()).debug_assert();
    }
}
