//! Prefetches the checkpoint (the `db` file) at startup. Three tasks dominate startup time, so they
//! run in parallel: loading the checkpoint, verifying its checksum, and opening the WAL.

use std::sync::mpsc::{Receiver, channel};
use std::thread;

use quorate_core::machine::replica::{self, PreloadedCheckpoint};
use quorate_core::store::lease;

use crate::host::{self, SharedDisk};

/// Starts loading and verifying the checkpoint in the background. If that fails, the channel closes
/// without a value, and the caller loads the checkpoint itself.
pub(super) fn spawn<D: SharedDisk>(
    mut disk: D,
    lease: lease::Config,
) -> Receiver<PreloadedCheckpoint> {
    let (sender, receiver) = channel();
    let _ = host::start_thread("prefetch", move || {
        let loaded = replica::preload_checkpoint(&mut disk, lease, |check, load| {
            thread::scope(|scope| {
                scope.spawn(check);
                load();
            });
        });
        if let Some(loaded) = loaded {
            let _ = sender.send(loaded);
        }
    });
    receiver
}
