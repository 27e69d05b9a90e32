//! The `completion` command, which generates shell completion scripts.

use std::ffi::OsString;

use clap::Args;
use quorate_etcd_cli::cobra::completion;

use crate::failure::Failure;

/// Arguments of `completion`.
#[derive(Debug, Args)]
pub(crate) struct Completion {
    /// bash, zsh, fish or powershell
    args: Vec<OsString>,
}

impl Completion {
    /// Prints the completion script for the requested shell.
    pub(super) fn run(self, definition: clap::Command) -> Result<(), Failure> {
        let script = completion::script(definition, &self.args).map_err(Failure::general)?;
        crate::output::write(script)
    }
}
