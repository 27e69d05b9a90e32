//! Reading the image while the log is opened, and checking its seal beside both: these are the most of a start.

use std::thread::{self, JoinHandle};

use quorate_core::lease;
use quorate_core::replica::{self, PreloadedCheckpoint};

use crate::host::SharedDisk;

/// Begins to read the image.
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
