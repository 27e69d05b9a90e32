//! The `judge` subcommand: checks a client history from a file for linearizability.

use std::path::PathBuf;
use std::process::ExitCode;

use crate::check_history::check_history;

#[derive(Debug, clap::Args)]
pub(super) struct Judge {
    /// History file with one operation per line, as `history` writes it, or - for stdin.
    file: PathBuf,
}

impl Judge {
    pub(super) fn run(&self) -> ExitCode {
        check_history(&self.file)
    }
}
