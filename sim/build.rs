//! Records the commit that the simulator is built from, for a binary that leaves its checkout.

#[path = "src/runtime/version/checkout.rs"]
mod checkout;

use std::path::Path;
use std::time::SystemTime;

fn main() {
    // A change to these rebuilds the simulator anyway. Watching Git would rebuild it after every
    // commit.
    for sources in [
        "src",
        "../core/src",
        "../server/backup/src",
        "../core/proto/src",
    ] {
        if Path::new(sources).exists() {
            println!("cargo::rerun-if-changed={sources}");
        }
    }
    if let Some(commit) = checkout::commit_of(Path::new("."), SystemTime::now()) {
        println!("cargo::rustc-env=QUORATE_SIM_BUILT_AT={commit}");
    }
}
