//! Integration tests that run `quorateutl` on the files of real members, and start members on its
//! output. They need the `quorate` binary in the same target directory, which
//! `cargo test --workspace` builds.

mod automatic;
mod backup;
#[path = "../../../server/tests/members/cluster.rs"]
mod cluster;
mod copied_database;
mod directories;
#[path = "../../../server/tests/members/log_entries.rs"]
mod log_entries;
#[path = "../../../server/tests/members/ports.rs"]
mod ports;
#[path = "../../../server/tests/members/process.rs"]
mod process;
mod recover;
mod skip_entry;
#[path = "../../../server/tests/members/support.rs"]
#[expect(
    dead_code,
    reason = "shared with the server's tests, which use more of it"
)]
mod support;

use std::path::Path;
use std::process::{Command, Output};

/// Runs `quorateutl` in a directory.
fn quorateutl(directory: &Path, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorateutl"))
        .current_dir(directory)
        .args(arguments)
        .output()
        .unwrap()
}
