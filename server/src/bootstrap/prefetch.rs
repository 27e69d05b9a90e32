//! Prefetches the checkpoint (the `db` file) at startup. Three tasks dominate startup time, so they
//! run in parallel: loading the checkpoint, verifying its checksum, and opening the WAL.

use std::thread::{self, JoinHandle};

use quorate_core::lease;
use quorate_core::replica::{self, PreloadedCheckpoint};

use crate::host::SharedDisk;

/// Starts loading and verifying the checkpoint in the background.
pub(super) fn spawn<D: SharedDisk>(
    mut disk: D,
    lease: lease::Config,
) -> JoinHandle<Option<PreloadedCheckpoint>> {
    thread::spawn(move || {
        replica::preload_checkpoint(&mut disk, lease, |check, load| {
            thread::scope(|scope| {
                scope.spawn(check);
                load();
            });
        })
    })
}
