//! Finds `quorateutl`, which reads snapshots and backups on behalf of this binary.

use std::io;
use std::path::PathBuf;
use std::process::Command;

use quorate_etcd_cli::go::os_error;

use crate::failure::NAME;

const QUORATEUTL: &str = "quorateutl";

/// Calls `start` with a command for the `quorateutl` in the directory of this binary, or else for
/// the one on `PATH`. `feature` names the part of the command line that needs the tool.
pub(super) fn launch<T>(
    feature: &str,
    mut start: impl FnMut(Command) -> io::Result<T>,
) -> Result<T, String> {
    let sibling = std::env::current_exe().map(|binary| binary.with_file_name(QUORATEUTL));
    for tool in sibling.into_iter().chain([PathBuf::from(QUORATEUTL)]) {
        match start(Command::new(&tool)) {
            Ok(started) => return Ok(started),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let cause = os_error(&error);
                return Err(format!("could not run {}: {cause}", tool.display()));
            }
        }
    }
    Err(format!(
        "{feature} requires {QUORATEUTL}; install it in the same directory as {NAME} or on the PATH"
    ))
}
