//! Prefetches the checkpoint at startup. Loading it, verifying its checksum and opening the WAL
//! dominate startup time, so the three run in parallel.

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
